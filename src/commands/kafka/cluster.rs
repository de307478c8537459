//! `kafka-cluster cluster-id`, which containers use as a health check.

use clap::{ArgMatches, Args, Subcommand};
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;

use super::connection::{AdminFlags, CONTROLLERS, read};
use super::error::{Error, check};
use super::{arguments, plain, print_line};

#[derive(Args, Debug)]
#[command(about = "Print the id of the cluster, with the flags of Kafka's tool.")]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print the id of the cluster
    #[command(mut_arg("bootstrap_server", |flag| flag.short('b')))]
    #[command(mut_arg("command_config", |flag| flag.short('c').alias("config")))]
    ClusterId(ClusterId),
}

#[derive(Args, Debug)]
struct ClusterId {
    /// The controllers to connect to, instead of brokers
    #[arg(short = 'C', long, value_name = "HOST:PORT,...", conflicts_with = "bootstrap_server")]
    bootstrap_controller: Option<String>,
    #[command(flatten)]
    flags: AdminFlags,
}

pub fn run(matches: &ArgMatches) -> Result<(), Error> {
    let Arguments { command: Command::ClusterId(given) } = arguments(matches);
    let connection = given.flags.connection(given.bootstrap_controller.as_ref())?;

    let mut request = DescribeClusterRequest::default();
    if connection.is_to_controllers {
        request.endpoint_type = CONTROLLERS;
    }

    connection.run(async |client| {
        let described = read(client, None, &request).await?;
        check(described.error_code, described.error_message.as_ref())?;
        print_line(&format!("Cluster ID: {}", plain(&described.cluster_id)))
    })
}
