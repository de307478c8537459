//! The proxy of `ottla chaos`, between the correct clients and the brokers. If one of its faults were something that
//! Kafka could not do, an invariant would break.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::net::Net;
use ottla_chaos::fault::{Fault, draw_sampled};
use ottla_chaos::history::Event;
use ottla_chaos::ids::Ids;
use ottla_chaos::proxy::Proxy;
use ottla_chaos::relay::{Relay, Route};
use ottla_sim_plan::{BROKER_PORT, Plan};
use ottla_sim_workload::{Role, Workload};
use ottla_sim_world::history::HistoryEvent;
use ottla_sim_world::net::address_of;
use ottla_sim_world::net::network::{Detour, FIRST_PROXY_PORT};
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::world::{Hardware, World, client_program, id_of};

use crate::traffic::Traffic;

const NAME: &str = "proxy";
const ARMED_MAX: usize = 6;
/// The time of faults is short, and should have many.
const LIMIT_MS_MAX: u64 = 1500;
const PAUSE: Duration = Duration::from_millis(100);

/// After the clients were added, and before they run.
pub fn start(world: &World, plan: &Plan, workload: &Arc<Workload>, hardware: &Hardware) {
    let host = plan.hosts();
    let shared = workload.clone();
    let program = client_program(move |env| run(env, shared.clone(), host));
    assert_eq!(world.add_node(NAME, hardware, program), host, "it is the next host");

    // The errors that it makes up must be known to the clients' versions, too.
    world.watch_connections(host, Traffic::default().watchers(world.disk(host).triggers().clone()));
    world.start(host);

    let detour = Detour { proxy: host, nodes: plan.nodes.len(), port: BROKER_PORT };
    for role in ottla_sim_workload::roles(plan).into_iter().filter(is_application) {
        world.network.set_detour(world.find(&role.to_string()).expect("it was added"), detour);
    }
}

fn is_application(role: &Role) -> bool {
    matches!(
        role,
        Role::Producer(_)
            | Role::Consumer(_)
            | Role::Member(_)
            | Role::ConsumerMember(_)
            | Role::Transactor(_)
            | Role::TransactionReader { .. }
            | Role::QueueWorker(_)
            | Role::Streams(_)
    )
}

async fn run(env: DynEnv, workload: Arc<Workload>, host: usize) {
    let mut routes = Vec::new();
    for node in 0..workload.plan.nodes.len() {
        let own = SocketAddr::new(address_of(host), FIRST_PROXY_PORT + node as u16);
        let listener = env.net().listen(own).await.expect("the host is new");
        let to = SocketAddr::new(address_of(node), BROKER_PORT);
        routes.push(Route { listener, node: id_of(node), to });
    }
    let relay = Relay::start(&env, Proxy::new(Ids::default()), routes, Box::new(|_| None));

    let mut prng = Prng::stream(workload.plan.seed, Subsystem::Workload, host as u64, 0);
    // The last fault must be over when the cluster is healed.
    let arming_time = Duration::from_millis(workload.plan.lasts_ms.saturating_sub(LIMIT_MS_MAX));
    let arming_end = env.clock().now().after(arming_time.saturating_sub(PAUSE));
    loop {
        if env.clock().now() < arming_end {
            rearm(&relay, &mut prng);
        } else {
            relay.with(Proxy::disarm);
        }
        env.clock().sleep(PAUSE).await;

        for step in relay.take_news().steps {
            if let Event::Fired { fault, .. } = step.event {
                let action = format!("proxy, {:?}", fault.action).to_lowercase();
                workload.add(NAME, HistoryEvent::Compared { action });
            }
        }
    }
}

/// The nemesis already does what the other actions do to the cluster.
fn rearm(relay: &Relay, prng: &mut Prng) {
    let drawn = std::iter::repeat_with(|| draw_sampled(&mut || prng.next_u64()));
    let faults: Vec<Fault> =
        drawn.filter(|fault| !fault.action.needs_driver()).take(ARMED_MAX).collect();

    relay.with(|proxy| {
        proxy.disarm();
        for fault in faults {
            proxy.arm(0, Fault { limit_ms: fault.limit_ms.min(LIMIT_MS_MAX), ..fault });
        }
    });
}
