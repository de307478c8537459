//! DescribeCluster (key 60), versions 0 to 2: the brokers and the controller.
//!
//!    1  asks for brokers (1) or controllers (2); only a controller's listener answers the latter
//!    2  the client may ask for fenced brokers too

use ottla_base::types::NodeId;
use ottla_config::values::listener::ListenerRole;
use ottla_metadata::authorizer::{Access, refusal_message};
use ottla_metadata::image::{Endpoint, MetadataImage};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::messages::describe_cluster_response::{
    DescribeClusterBroker, DescribeClusterResponse,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;

const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

pub async fn handle(
    ctx: RequestContext,
    request: DescribeClusterRequest,
    access: Access,
) -> DescribeClusterResponse {
    let served = match ctx.client.listener.role {
        ListenerRole::Controller => CONTROLLERS,
        ListenerRole::Client | ListenerRole::InterBroker => BROKERS,
    };
    if served == CONTROLLERS
        && let Err(code) = access.check_cluster(Operation::Alter)
    {
        return failed(code, refusal_message(code).unwrap_or_default());
    }
    match request.endpoint_type {
        requested if requested == served => {}
        BROKERS | CONTROLLERS => {
            let message = "brokers list brokers, and controllers list controllers";
            return failed(ErrorCode::MismatchedEndpointType, message);
        }
        other => {
            let message = format!("endpoint type {other} is unknown");
            return failed(ErrorCode::UnsupportedEndpointType, &message);
        }
    }
    let image = ctx.broker.image();
    let (controller_id, brokers) = if served == CONTROLLERS {
        let leader = ctx.broker.quorum().describe().leader;
        (leader.map_or(-1, |leader| leader.0), controllers(&ctx, &image))
    } else {
        (ctx.any_broker(&image), brokers(&ctx, &image, request.include_fenced_brokers))
    };
    let mut response = DescribeClusterResponse {
        endpoint_type: served,
        cluster_id: Text::new(ctx.broker.cluster_id()),
        controller_id,
        brokers,
        ..DescribeClusterResponse::default()
    };
    if let Some((age, is_behind)) = ctx.broker.backup().status() {
        response.backup_age_ms = age.map_or(-1, |it| it.as_millis() as i64);
        response.is_backup_behind = is_behind;
    }
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = access.cluster_operations();
    }
    response
}

fn brokers(
    ctx: &RequestContext,
    image: &MetadataImage,
    include_fenced: bool,
) -> Vec<DescribeClusterBroker> {
    let shown = image.brokers.values().filter(|broker| !broker.fenced || include_fenced);
    let described = shown.filter_map(|broker| {
        let endpoint = broker.endpoint(&ctx.client.listener.name)?;
        Some(DescribeClusterBroker {
            rack: broker.rack.as_deref().map(Text::new),
            is_fenced: broker.fenced,
            ..node(broker.id, endpoint)
        })
    });
    described.collect()
}

fn controllers(ctx: &RequestContext, image: &MetadataImage) -> Vec<DescribeClusterBroker> {
    let listener = &ctx.client.listener.name;
    let described = image.controllers.values().filter_map(|controller| {
        let endpoint = controller.endpoints.iter().find(|endpoint| endpoint.name == *listener)?;
        Some(node(controller.id, endpoint))
    });
    described.collect()
}

fn node(id: NodeId, endpoint: &Endpoint) -> DescribeClusterBroker {
    DescribeClusterBroker {
        broker_id: id.0,
        host: Text::new(&endpoint.host),
        port: i32::from(endpoint.port),
        ..DescribeClusterBroker::default()
    }
}

fn failed(error: ErrorCode, message: &str) -> DescribeClusterResponse {
    DescribeClusterResponse {
        error_code: error.code(),
        error_message: Some(Text::new(message)),
        ..DescribeClusterResponse::default()
    }
}
