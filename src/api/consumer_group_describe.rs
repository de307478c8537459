//! ConsumerGroupDescribe (key 69), versions 0 to 1: state, members and assignments of consumer groups.
//!
//!    1  which protocol a member speaks

use crate::api::RequestContext;
use crate::api::authorization::ResourceType;
use crate::api::consumer_group_heartbeat::check_feature;
use crate::env::Env;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use crate::protocol::messages::consumer_group_describe_response::{
    ConsumerGroupDescribeResponse, DescribedGroup,
};
use crate::protocol::wire::Text;

pub async fn handle<E: Env>(
    ctx: RequestContext<E>,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let (broker, image) = (&ctx.broker, ctx.broker.image());
    let assignor = broker.groups().options().machine.consumer.default_assignor();
    let mut groups = Vec::with_capacity(request.group_ids.len());
    for id in &request.group_ids {
        let failed = |code: ErrorCode| DescribedGroup {
            error_code: code.code(),
            group_id: id.clone(),
            ..DescribedGroup::default()
        };
        let mut group = if id.is_empty() {
            failed(ErrorCode::InvalidGroupId)
        } else if let Err(error) = check_feature(&image) {
            let error_message = Some(Text::from(error.message));
            DescribedGroup { error_message, ..failed(error.code) }
        } else {
            let described = broker.groups().read(broker.partition_of_group(id), |groups, _| {
                groups.describe_consumer(id, &image, assignor)
            });
            described.unwrap_or_else(|unavailable| failed(ErrorCode::from(&unavailable)))
        };
        if request.include_authorized_operations && group.error_code == 0 {
            group.authorized_operations = ResourceType::Group.authorized_operations();
        }
        groups.push(group);
    }
    ConsumerGroupDescribeResponse { groups, ..ConsumerGroupDescribeResponse::default() }
}
