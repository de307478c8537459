//! Builds a configuration from all sources.

use std::time::Duration;

use ottla::config::builder::{ConfigBuilder, ExpectedCluster, StartupConfig, StartupConfigError};
use ottla::config::layers::Origin;
use ottla::config::listener::{Endpoint, parse_address};
use ottla::config::unit::duration;

fn load() -> Result<StartupConfig, Vec<StartupConfigError>> {
    let mut builder = ConfigBuilder::default();
    let one = |error| vec![error];
    builder
        .add_properties("a.properties", "node.id=7", &mut |_| Err(String::new()))
        .map_err(one)?;
    builder.add_toml("a.toml", "num.partitions = 2", &mut |_| Err(String::new())).map_err(one)?;
    builder.add_environment([("KAFKA_LOG_DIRS".to_owned(), "/data".to_owned())]);
    builder.add_assignment("num.partitions=3").map_err(one)?;
    builder.set("listeners", "PLAINTEXT://localhost:9092", Origin::CommandLine);
    builder.build("localhost", true)
}

fn describe(origin: Origin) -> String {
    match origin {
        Origin::File { path, line: _ } => path,
        Origin::Environment { variable } => variable,
        Origin::CommandLine => String::new(),
    }
}

#[test]
fn a_configuration_is_built_as_in_release_0_1() {
    let mut start = load().unwrap();
    start.cluster = ExpectedCluster::Exactly("JEXY6aqzQY-32P5TStzaFg".to_owned());
    start.shutdown_grace = duration("5s").unwrap();
    let StartupConfig { layers: _, config, listeners, membership, warnings, .. } = &start;
    assert_eq!((config.node_id, config.num_partitions), (7_i32, 3_i32));
    assert_eq!((config.data_dirs(), config.metadata_dir()), (&["/data".to_owned()][..], "/data"));
    let Endpoint { listener, host, port } = &listeners.clients[0];
    assert_eq!(listener, "PLAINTEXT");
    assert_eq!(parse_address("localhost:9092"), Some((host.as_str(), *port)));
    assert!(membership.is_alone() && warnings.is_empty());
    assert_eq!(start.shutdown_grace, Duration::from_secs(5));
}
