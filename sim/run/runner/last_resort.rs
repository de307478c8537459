//! The operator's last resort after any faults: an unclean election gives a leader to each partition
//! that has a replica on a running broker, even if that replica is empty (`ServesOnceHealed`).

use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::erased::DynEnv;
use ottla_base::types::NodeId;
use ottla_client::{Client, ClientOptions};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use ottla_protocol::wire::Text;
use ottla_sim_check::state::StateChecker;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::BROKER_PORT;
use ottla_sim_world::net::address_of;
use ottla_sim_world::world::{World, node_of};

/// The type of ElectLeaders.
const UNCLEAN: i8 = 1;

/// A broker that has just stopped is fenced only after its session.
const ATTEMPTS_MAX: usize = 8;
const PAUSE: Duration = Duration::from_millis(500);
const TIMEOUT_MS: i32 = 1000;

/// The program of a client. It raises what it finds.
pub(super) async fn run(env: DynEnv, world: World, checker: Arc<StateChecker>) {
    let image = checker.image();
    for topic in image.topics.values() {
        for (&index, _) in topic.partitions.iter() {
            elect(&env, &world, &checker, &topic.name, index).await;
        }
    }
}

async fn elect(env: &DynEnv, world: &World, checker: &StateChecker, topic: &str, index: i32) {
    let wanted = TopicPartitions { topic: Text::new(topic), partitions: vec![index] };
    let request = ElectLeadersRequest {
        election_type: UNCLEAN,
        topic_partitions: Some(vec![wanted]),
        timeout_ms: TIMEOUT_MS,
    };

    let mut refusals = 0;
    for _ in 0..ATTEMPTS_MAX {
        let Some(candidate) = candidate(&checker.image(), topic, index) else { return };
        let bootstrap = vec![(address_of(node_of(candidate)).to_string(), BROKER_PORT)];
        let request_timeout_ms = 2 * TIMEOUT_MS as u64;
        let options = ClientOptions { bootstrap, request_timeout_ms, ..ClientOptions::default() };

        // A broker with extreme options may answer nothing.
        let Ok(response) = Client::new(env.clone(), options).call(None, &request).await else {
            continue;
        };
        let results = response.replica_election_results.iter();
        let mut results = results.flat_map(|topic| &topic.partition_result);
        refusals += usize::from(results.any(|result| result.error_code != 0));

        if refusals == ATTEMPTS_MAX {
            let evidence = format!(
                "{topic}-{index} has no leader, and a replica on the running broker {}. An unclean \
                 election is refused: {response:?}",
                candidate.0
            );
            Violation::new(Invariant::ServesOnceHealed, evidence).raise();
        }
        world.sleep(PAUSE).await;
    }
}

/// An active broker that has a replica of the partition, if that has no leader.
fn candidate(image: &MetadataImage, topic: &str, index: i32) -> Option<NodeId> {
    let partition = image.topic(topic)?.partition(index)?;
    let active = partition.replicas.iter().copied().find(|id| image.active_epoch(*id).is_some());
    active.filter(|_| partition.leader.is_none())
}
