//! ConsumerGroupDescribe (key 69), versions 0 to 1: state, members and assignments of consumer groups.
//!
//!    1  which protocol a member speaks

use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use ottla_protocol::messages::consumer_group_describe_response::{
    ConsumerGroupDescribeResponse, DescribedGroup,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::{Operation, ResourceType};

use crate::api::RequestContext;
use crate::api::consumer_group_heartbeat::check_feature;

pub async fn handle(
    ctx: RequestContext,
    request: ConsumerGroupDescribeRequest,
    access: Access,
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
        let mut group = if let Err(code) = access.check_group(Operation::Describe, id) {
            failed(code)
        } else if id.is_empty() {
            failed(ErrorCode::InvalidGroupId)
        } else if let Err(error) = check_feature(&image) {
            let error_message = Some(Text::from(error.message));
            DescribedGroup { error_message, ..failed(error.code) }
        } else {
            let described = broker.groups().read(broker.partition_of_group(id), |groups, _| {
                groups.describe_consumer(id, &image, assignor)
            });
            described.unwrap_or_else(|unavailable| failed(unavailable.to_code()))
        };
        if has_hidden_topic(&group, &access) {
            let message =
                "The group has described topic(s) that the client is not authorized to describe.";
            let error_message = Some(Text::from(message));
            group = DescribedGroup { error_message, ..failed(ErrorCode::TopicAuthorizationFailed) };
        }
        if request.include_authorized_operations && group.error_code == 0 {
            group.authorized_operations = access.authorized_operations(ResourceType::Group, id);
        }
        groups.push(group);
    }
    ConsumerGroupDescribeResponse { groups, ..ConsumerGroupDescribeResponse::default() }
}

fn has_hidden_topic(group: &DescribedGroup, access: &Access) -> bool {
    let assignments = group.members.iter().flat_map(|it| [&it.assignment, &it.target_assignment]);
    let mut topics = assignments.flat_map(|assignment| &assignment.topic_partitions);
    topics.any(|topic| access.check_topic(Operation::Describe, &topic.topic_name).is_err())
}
