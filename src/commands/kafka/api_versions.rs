//! `kafka-broker-api-versions`: the versions that each broker serves. Containers use it as a health check.

use clap::{ArgMatches, Args};
use ottla_admin::{Admin, cluster};
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::api_versions_response::ApiVersion;
use ottla_protocol::wire::Text;

use super::connection::{AdminFlags, Connection};
use super::error::{Error, check, fail};
use super::{arguments, plain, print_line};
use crate::output;

#[derive(Args, Debug)]
#[command(about = "Print the API versions of each broker, with the flags of Kafka's tool.")]
pub struct Arguments {
    #[command(flatten)]
    flags: AdminFlags,
}

pub fn run(matches: &ArgMatches) -> Result<(), Error> {
    let arguments: Arguments = arguments(matches);

    // Unlike the other tools, it does not wait for a broker that is starting.
    let connection = arguments.flags.connection(None)?;
    connection.open(async |client| print_brokers(&Admin::new(&client), &connection).await)
}

async fn print_brokers(admin: &Admin, connection: &Connection) -> Result<(), Error> {
    let brokers = cluster::describe(admin).await?.brokers;
    let request = ApiVersionsRequest {
        client_software_name: Text::new("ottla"),
        client_software_version: Text::new(env!("CARGO_PKG_VERSION")),
        ..ApiVersionsRequest::default()
    };
    let requests = cluster::active(&brokers).map(|node| (node, request.clone())).collect();
    let mut responses = admin.call_each::<ApiVersionsRequest>(requests).await;

    let mut failed = Vec::new();
    for broker in &brokers {
        let Some(response) = responses.remove(&broker.id) else { continue };
        let served = response
            .map_err(Error::from)
            .and_then(|response| check(response.error_code, None).map(|()| response.api_keys));
        let versions = match served {
            Ok(served) => format!("(\n\t{}\n)", lines(&served).join(",\n\t")),
            Err(error) => {
                failed.push(broker);
                format!("ERROR: {}", error.with_class())
            }
        };

        let rack = broker.rack.as_deref().unwrap_or("null");
        let node =
            plain(&format!("{} (id: {} rack: {rack} isFenced: false)", broker.address, broker.id));
        print_line(&format!("{node} -> {versions}"))?;
    }

    for broker in failed {
        let problem = format!("the versions of broker {} are unknown", broker.id);
        if connection.names(&broker.address) {
            return fail(problem);
        }
        // One dead broker must not fail the health checks of the others, and have them restarted.
        // Nor must a container fail whose advertised address is only reachable from outside.
        output::warn(&problem);
    }
    Ok(())
}

/// In the order of the keys.
fn lines(served: &[ApiVersion]) -> Vec<String> {
    let last_key = served.iter().map(|api| api.api_key).max().unwrap_or(0);

    let lines = (0..=last_key).filter_map(|code| {
        let known = ApiKey::from_code(code).filter(|key| !key.is_retired());
        match served.iter().find(|api| api.api_key == code) {
            Some(api) => Some(line(api, known)),
            None => known
                .filter(|key| key.on_broker())
                .map(|key| format!("{}({code}): UNSUPPORTED", key.name())),
        }
    });
    lines.collect()
}

fn line(api: &ApiVersion, known: Option<ApiKey>) -> String {
    let ApiVersion { api_key, min_version, max_version } = *api;
    let range = if min_version == max_version {
        min_version.to_string()
    } else {
        format!("{min_version} to {max_version}")
    };
    let Some(key) = known else { return format!("UNKNOWN({api_key}): {range}") };

    let (oldest, newest) = key.versions().into_inner();
    let usable = match newest.min(max_version) {
        version if version < min_version => "unusable: node too new".to_owned(),
        version if version < oldest => "unusable: node too old".to_owned(),
        version => format!("usable: {version}"),
    };
    format!("{}({api_key}): {range} [{usable}]", key.name())
}
