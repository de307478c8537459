//! `ottla cluster`: its brokers, its controllers and how far each of them is, its features; and the removal of a broker.

use clap::{Args, Subcommand};
use ottla::protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla::protocol::messages::api_versions_response::ApiVersionsResponse;
use ottla::protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla::protocol::messages::describe_cluster_response::DescribeClusterResponse;
use ottla::protocol::messages::describe_quorum_request::{
    DescribeQuorumRequest, PartitionData, TopicData,
};
use ottla::protocol::messages::describe_quorum_response::{
    PartitionData as PartitionDescription, ReplicaState,
};
use ottla::protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use ottla::protocol::wire::Text;
use ottla::types::NodeId;
use ottla::types::address::format_address;
use serde::Serialize;

use super::failure::Failure;
use super::position::now_ms;
use super::refusal::{CONFLICT, NOT_FOUND, error_of, failed, refused};
use super::session::{Flags, Session};

const METADATA_TOPIC: &str = "__cluster_metadata";
const FENCED: &str = "fenced";

const EXAMPLES: &str = "\
Examples:
  ottla cluster describe
  ottla cluster unregister 3";

const UNREGISTER_EXAMPLES: &str = "\
Examples:
  ottla cluster unregister 3 --yes

Partitions stop waiting for the replicas of this broker, so records that only it has may be lost. Its replicas
are not reassigned, and a controller stays a voter of the quorum.";

const DESCRIBE_EXAMPLES: &str = "\
Examples:
  ottla cluster describe
  ottla cluster describe --json | jq '.controllers[] | select(.lag > 0)'";

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Clone, Debug, Subcommand)]
enum Command {
    /// Show the brokers, the controller quorum with its lag, and the feature levels
    #[command(after_help = DESCRIBE_EXAMPLES)]
    Describe,
    /// Unregister a fenced broker that will not come back
    #[command(after_help = UNREGISTER_EXAMPLES)]
    Unregister {
        /// The node id of the broker
        #[arg(value_name = "NODE")]
        node: i32,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Serialize)]
struct Description {
    cluster_id: String,
    quorum_leader: Option<i32>,
    quorum_epoch: i32,
    high_watermark: i64,
    brokers: Vec<Broker>,
    controllers: Vec<Controller>,
    features: Vec<Feature>,
}

#[derive(Serialize)]
struct Broker {
    broker: i32,
    address: String,
    rack: Option<String>,
    state: &'static str,
}

#[derive(Serialize)]
struct Controller {
    controller: i32,
    role: &'static str,
    log_end: i64,
    /// Records that the leader has and this one lacks.
    lag: i64,
    /// The time since its last fetch. `None` for the leader, and if it is unknown.
    fetched_ms_ago: Option<i64>,
}

#[derive(Serialize)]
struct Feature {
    feature: String,
    level: i16,
    level_min: i16,
    level_max: i16,
}

pub async fn run(session: Session, arguments: Arguments) -> Result<(), Failure> {
    match arguments.command {
        Command::Describe => describe(session).await,
        Command::Unregister { node, yes } => unregister(session, node, yes).await,
    }
}

async fn unregister(mut session: Session, node: i32, yes: bool) -> Result<(), Failure> {
    let what = format!("broker {node} not unregistered");
    let mut broker = fenced_broker(&mut session, node, &what).await?;
    if !yes {
        let question = format!("Unregister broker {node}, and lose the records that only it has?");
        session.confirm(&question, yes)?;
        // It may have come back while the question was open.
        broker = fenced_broker(&mut session, node, &what).await?;
    }
    let request = UnregisterBrokerRequest { broker_id: node };
    let response = session.client.call(None, &request).await.map_err(failed(&what))?;
    if let Some(code) = error_of(response.error_code) {
        return Err(refused(&what, code, response.error_message.as_ref()));
    }
    let row = Broker { state: "unregistered", ..broker };
    session.output.rows(&["broker", "address", "state"], &[row])
}

/// The controller would also unregister a broker that is serving, so that is checked here.
async fn fenced_broker(session: &mut Session, node: i32, what: &str) -> Result<Broker, Failure> {
    let cluster = describe_cluster(session, what).await?;
    let (code, why) = match brokers(&cluster).into_iter().find(|broker| broker.broker == node) {
        Some(broker) if broker.state == FENCED => return Ok(broker),
        Some(_) => (CONFLICT, "it is active. Stop it, and wait until it is fenced"),
        None => (NOT_FOUND, "it is not registered. `ottla cluster describe` shows the brokers"),
    };
    Err(Failure::Request { code, line: format!("{what}: {why}") })
}

async fn describe(mut session: Session) -> Result<(), Failure> {
    let what = "the cluster cannot be described";
    // This may wait for a failover, so the brokers are described after it.
    let quorum = quorum(&mut session, what).await?;
    let cluster = describe_cluster(&mut session, what).await?;
    let request = ApiVersionsRequest {
        client_software_name: Text::from("ottla"),
        client_software_version: Text::from(env!("CARGO_PKG_VERSION")),
        ..ApiVersionsRequest::default()
    };
    let versions = session.client.retry(async |client| client.call(None, &request).await).await;
    let versions = versions.map_err(failed(what))?;
    let description = Description {
        cluster_id: cluster.cluster_id.as_str().to_owned(),
        quorum_leader: (quorum.leader_id >= 0).then_some(quorum.leader_id),
        quorum_epoch: quorum.leader_epoch,
        high_watermark: quorum.high_watermark,
        brokers: brokers(&cluster),
        controllers: controllers(&quorum),
        features: features(&versions),
    };
    print(session, &description)
}

async fn describe_cluster(
    session: &mut Session,
    what: &str,
) -> Result<DescribeClusterResponse, Failure> {
    let request = DescribeClusterRequest {
        include_fenced_brokers: true,
        ..DescribeClusterRequest::default()
    };
    let cluster = session.client.retry(async |client| client.call(None, &request).await).await;
    let cluster = cluster.map_err(failed(what))?;
    if let Some(code) = error_of(cluster.error_code) {
        return Err(refused(what, code, cluster.error_message.as_ref()));
    }
    Ok(cluster)
}

/// Only the leader knows how far the others are. It is asked itself when it is a broker, too.
async fn quorum(session: &mut Session, what: &str) -> Result<PartitionDescription, Failure> {
    let topic = TopicData {
        topic_name: Text::from(METADATA_TOPIC),
        partitions: vec![PartitionData { partition_index: 0 }],
    };
    let request = DescribeQuorumRequest { topics: vec![topic] };
    let found = session.client.retry(async |client| {
        client.describe_topics(Some(&[])).await?;
        let first = client.call(None, &request).await?;
        let partition = first.topics.first().and_then(|topic| topic.partitions.first());
        let leader = NodeId(partition.map_or(-1, |partition| partition.leader_id));
        match client.brokers().contains_key(&leader) {
            true => client.call(Some(leader), &request).await,
            false => Ok(first),
        }
    });
    let found = found.await.map_err(failed(what))?;
    let partition = found.topics.into_iter().next().and_then(|it| it.partitions.into_iter().next());
    // An error says that no controller leads. That is worth knowing, and so are the brokers.
    let known = partition.filter(|partition| partition.error_code == 0);
    let nobody = PartitionDescription { leader_id: -1, ..PartitionDescription::default() };
    Ok(known.unwrap_or(nobody))
}

fn brokers(cluster: &DescribeClusterResponse) -> Vec<Broker> {
    let mut brokers: Vec<Broker> = cluster
        .brokers
        .iter()
        .map(|broker| Broker {
            broker: broker.broker_id,
            address: format_address(&broker.host, broker.port),
            rack: broker.rack.as_ref().map(|rack| rack.as_str().to_owned()),
            state: if broker.is_fenced { FENCED } else { "active" },
        })
        .collect();
    brokers.sort_by_key(|broker| broker.broker);
    brokers
}

fn controllers(quorum: &PartitionDescription) -> Vec<Controller> {
    let all = || quorum.current_voters.iter().chain(&quorum.observers);
    let leader = all().find(|replica| replica.replica_id == quorum.leader_id);
    let end = leader.map_or(0, |leader| leader.log_end_offset);
    let controller = |replica: &ReplicaState, role: &'static str| Controller {
        controller: replica.replica_id,
        role: if replica.replica_id == quorum.leader_id { "leader" } else { role },
        log_end: replica.log_end_offset,
        lag: (end - replica.log_end_offset.max(0)).max(0),
        fetched_ms_ago: (replica.last_fetch_timestamp >= 0
            && replica.replica_id != quorum.leader_id)
            .then(|| (now_ms() - replica.last_fetch_timestamp).max(0)),
    };
    let voters = quorum.current_voters.iter().map(|replica| controller(replica, "follower"));
    let observers = quorum.observers.iter().map(|replica| controller(replica, "observer"));
    voters.chain(observers).collect()
}

fn features(versions: &ApiVersionsResponse) -> Vec<Feature> {
    let finalized =
        |name: &Text| versions.finalized_features.iter().find(|feature| feature.name == *name);
    let feature = versions.supported_features.iter().map(|supported| Feature {
        feature: supported.name.as_str().to_owned(),
        level: finalized(&supported.name).map_or(0, |feature| feature.max_version_level),
        level_min: supported.min_version,
        level_max: supported.max_version,
    });
    feature.collect()
}

fn print(mut session: Session, cluster: &Description) -> Result<(), Failure> {
    let output = &mut session.output;
    if output.json {
        return output.object(cluster);
    }
    let Description { cluster_id, quorum_epoch, high_watermark, .. } = cluster;
    let leader = cluster.quorum_leader.map_or("none".to_owned(), |leader| leader.to_string());
    output.text(&format!(
        "cluster {cluster_id}  active controller {leader}  epoch {quorum_epoch}  \
         high watermark {high_watermark}\n"
    ))?;
    output.rows(&["broker", "address", "rack", "state"], &cluster.brokers)?;
    output.text("")?;
    output
        .rows(&["controller", "role", "log_end", "lag", "fetched_ms_ago"], &cluster.controllers)?;
    output.text("")?;
    output.rows(&["feature", "level", "level_min", "level_max"], &cluster.features)
}
