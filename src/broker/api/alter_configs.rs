//! AlterConfigs (key 33) and IncrementalAlterConfigs (key 44): the part that only the addressed node can do. It sets
//! the levels of its log, and checks its own options against its directories and its stores. The controller decides
//! the rest (`controller/configs`).

use ottla_base::env::Env;
use ottla_base::types::NodeId;
use ottla_config::tables::tls::is_tls_key;
use ottla_config::values::cordon::{self, CORDONED_LOG_DIRS};
use ottla_controller::request::ControllerRequest;
use ottla_metadata::authorizer::refusal_message;
use ottla_metadata::image::ConfigResource;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_configs_request::AlterConfigsRequest;
use ottla_protocol::messages::alter_configs_response as replaced;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::{ReceivedRequest, RequestContext, Response, Stage, broker_loggers};

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;

type Outcome = Result<(), (ErrorCode, String)>;

/// What both requests have in common, in the types of the incremental one.
trait Alteration: ControllerRequest {
    /// Whether the options that a resource does not name are removed.
    const REPLACES: bool;

    fn resources(&self) -> Vec<AlterConfigsResource>;
    fn is_validation(&self) -> bool;
    fn remove(&mut self, at: usize);
    fn insert(response: &mut Self::Response, at: usize, result: AlterConfigsResourceResponse);
}

pub(super) fn handle(request: ReceivedRequest) -> Stage {
    Stage::Submitted(Box::pin(serve::<AlterConfigsRequest>(request)))
}

pub(super) fn handle_incremental(request: ReceivedRequest) -> Stage {
    Stage::Submitted(Box::pin(serve::<IncrementalAlterConfigsRequest>(request)))
}

async fn serve<Q: Alteration>(received: ReceivedRequest) -> Response
where
    Q::Response: Default,
{
    let (ctx, mut request, mut encoder) = match received.decode::<Q>() {
        Ok(decoded) => decoded,
        Err(error) => return Response::Close(error),
    };
    let resources = if ctx.forwarded_for.is_none() { request.resources() } else { Vec::new() };
    let (mut answered, mut stores) = (Vec::new(), Vec::new());
    for (at, resource) in resources.iter().enumerate() {
        match answer_own(&ctx, &request, resource, &resources).await {
            Some(outcome) => answered.push((at, result(resource, outcome))),
            None if is_own(&ctx, resource) && !request.is_validation() => {
                stores = store_keys(resource)
            }
            None => {}
        }
    }
    answered.iter().rev().for_each(|(at, _)| request.remove(*at));
    let mut response = match answered.len() == resources.len() && !answered.is_empty() {
        true => Q::Response::default(),
        false => match ctx.decide(request, &mut encoder).await {
            Ok(response) => response,
            Err(error) => return Response::Close(error),
        },
    };
    if !stores.is_empty() {
        // The same path again changes no metadata, and still asks for the file to be read.
        ctx.broker.tls().follow(ctx.broker.env(), &ctx.broker.settings().layers, &stores).await;
    }
    answered.into_iter().for_each(|(at, result)| Q::insert(&mut response, at, result));
    encoder.encode(&response, Vec::new())
}

fn is_own(ctx: &RequestContext, resource: &AlterConfigsResource) -> bool {
    matches!(resource.resource_type, ConfigResource::BROKER | ConfigResource::BROKER_LOGGER)
        && resource.resource_name.parse() == Ok(ctx.broker.node().0)
}

fn store_keys(resource: &AlterConfigsResource) -> Vec<String> {
    let keys = resource.configs.iter().map(|config| config.name.to_string());
    keys.filter(|key| key.starts_with("listener.name.") && is_tls_key(key)).collect()
}

/// `None` leaves the resource to the controller.
async fn answer_own<Q: Alteration>(
    ctx: &RequestContext,
    request: &Q,
    resource: &AlterConfigsResource,
    all: &[AlterConfigsResource],
) -> Option<Outcome> {
    let (kind, name) = (resource.resource_type, &resource.resource_name);
    let has_stores =
        kind == ConfigResource::BROKER && !name.is_empty() && !store_keys(resource).is_empty();
    if !is_own(ctx, resource) && !has_stores {
        return None;
    }
    // No file is read for a client without the right.
    if let Err(code) = ctx.access(Q::API).check_cluster(Operation::AlterConfigs) {
        return Some(Err((code, refusal_message(code).unwrap_or_default().to_owned())));
    }
    let invalid = |why: String| Some(Err((ErrorCode::InvalidRequest, why)));
    if !is_own(ctx, resource) {
        // A node that cannot start with its stores must get rid of them.
        let is_alive = ctx
            .broker
            .image()
            .brokers_alive()
            .any(|broker| name.parse().map(NodeId) == Ok(broker.id));
        if !is_alive && resource.configs.iter().all(|config| config.config_operation == DELETE) {
            return None;
        }
        return invalid(format!("Only node {name} can check its stores: send the request there."));
    }
    if all
        .iter()
        .filter(|it| it.resource_type == kind && it.resource_name == *name)
        .nth(1)
        .is_some()
    {
        return invalid("Each resource must appear at most once.".to_owned());
    }
    match kind {
        ConfigResource::BROKER => check_own::<Q>(ctx, resource).await.err().and_then(invalid),
        _ if Q::REPLACES => None,
        _ => Some(broker_loggers::alter(
            ctx.broker.env().loggers(),
            &resource.configs,
            request.is_validation(),
        )),
    }
}

async fn check_own<Q: Alteration>(
    ctx: &RequestContext,
    resource: &AlterConfigsResource,
) -> Result<(), String> {
    let settings = ctx.broker.settings();
    let mut own = if Q::REPLACES { Default::default() } else { settings.layers.broker().clone() };
    for AlterableConfig { name, config_operation, value } in &resource.configs {
        match (*config_operation, value.as_deref()) {
            (SET, Some(value)) if *name == CORDONED_LOG_DIRS => {
                cordon::check(value, settings.config.data_dirs())?
            }
            (APPEND, Some(value)) if *name == CORDONED_LOG_DIRS => {
                cordon::check(value.trim_end_matches(','), settings.config.data_dirs())?;
            }
            (SET, Some(value)) => drop(own.insert(name.to_string(), value.to_owned())),
            (DELETE, _) => drop(own.remove(name.as_str())),
            _ => {}
        }
    }
    let mut keys = store_keys(resource);
    keys.extend(settings.layers.broker().keys().filter(|key| !own.contains_key(*key)).cloned());
    let mut layers = settings.layers.clone();
    layers.set_broker(own);
    let checked = ctx.broker.tls().check(ctx.broker.env(), &layers, &keys).await;
    checked.map_err(|error| error.to_string())
}

fn result(resource: &AlterConfigsResource, outcome: Outcome) -> AlterConfigsResourceResponse {
    let error = outcome.err();
    AlterConfigsResourceResponse {
        error_code: error.as_ref().map_or(ErrorCode::None, |(code, _)| *code).code(),
        // The message may quote a name or a value of the greatest length.
        error_message: error
            .map(|(_, message)| Text::from(message.chars().take(1000).collect::<String>())),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name.clone(),
    }
}

impl Alteration for IncrementalAlterConfigsRequest {
    const REPLACES: bool = false;

    fn resources(&self) -> Vec<AlterConfigsResource> {
        self.resources.clone()
    }

    fn is_validation(&self) -> bool {
        self.validate_only
    }

    fn remove(&mut self, at: usize) {
        self.resources.remove(at);
    }

    fn insert(response: &mut Self::Response, at: usize, result: AlterConfigsResourceResponse) {
        response.responses.insert(at.min(response.responses.len()), result);
    }
}

impl Alteration for AlterConfigsRequest {
    const REPLACES: bool = true;

    fn resources(&self) -> Vec<AlterConfigsResource> {
        let resources = self.resources.iter().map(|resource| {
            let configs = resource.configs.iter().map(|it| AlterableConfig {
                name: it.name.clone(),
                config_operation: SET,
                value: it.value.clone(),
            });
            let (resource_type, resource_name) =
                (resource.resource_type, resource.resource_name.clone());
            AlterConfigsResource { resource_type, resource_name, configs: configs.collect() }
        });
        resources.collect()
    }

    fn is_validation(&self) -> bool {
        self.validate_only
    }

    fn remove(&mut self, at: usize) {
        self.resources.remove(at);
    }

    fn insert(response: &mut Self::Response, at: usize, result: AlterConfigsResourceResponse) {
        let AlterConfigsResourceResponse {
            error_code,
            error_message,
            resource_type,
            resource_name,
        } = result;
        let result = replaced::AlterConfigsResourceResponse {
            error_code,
            error_message,
            resource_type,
            resource_name,
        };
        response.responses.insert(at.min(response.responses.len()), result);
    }
}
