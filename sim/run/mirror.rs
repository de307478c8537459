//! Runs a source cluster, a copy and the mirrors between them at once, in one network.
//!
//! For the time of the plan, faults strike while `writers` work in both clusters, and an operator
//! may cut over (`commands`). Then the writers of the source die, perhaps within a transaction, and
//! `ending` demands what a healed mirror must achieve. `check/mirror` watches throughout.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use ottla_admin::mirror::run::Mirror;
use ottla_base::env::erased::DynEnv;
use ottla_client::{Client, ClientOptions};
use ottla_protocol::api::ApiKey;
use ottla_sim_check::mirror::MirrorChecker;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::mirror::{Harm, HostFault, MirrorPlan, Side};
use ottla_sim_plan::{BROKER_PORT, Plan};
use ottla_sim_world::fields::next_frame;
use ottla_sim_world::net::link::LinkFault;
use ottla_sim_world::net::{Watcher, host_of};
use ottla_sim_world::world::{Hardware, Kill, Running, World};

use crate::broker;

mod commands;
mod ending;
mod writers;

const REQUEST_TIMEOUT_MS: u64 = 3000;
const CLIENT_HARDWARE: Hardware = Hardware { drift_ppm: 0, wall_offset_ms: 0, disk_bytes: 1 << 20 };

/// All that the mirror and its commands may ask the source.
const READS: [ApiKey; 12] = [
    ApiKey::ApiVersions,
    ApiKey::Metadata,
    ApiKey::DescribeCluster,
    ApiKey::DescribeConfigs,
    ApiKey::ListOffsets,
    ApiKey::Fetch,
    ApiKey::ListGroups,
    ApiKey::OffsetFetch,
    ApiKey::DescribeAcls,
    ApiKey::DescribeShareGroupOffsets,
    ApiKey::ListConfigResources,
    ApiKey::ListTransactions,
];

/// What all hosts of the run share.
struct Scene {
    world: World,
    plan: Arc<Plan>,
    planned: MirrorPlan,
    checker: Arc<MirrorChecker>,
    /// The process that runs on each host of a mirror.
    mirrors: Mutex<BTreeMap<usize, Weak<Mirror>>>,
}

/// Sees the requests of one connection from a mirror or the operator.
struct RequestWatcher {
    /// `None` for a connection of another host.
    to: Option<Side>,
    unread: Vec<u8>,
}

/// A violation ends the run from wherever it is found.
pub async fn run(world: &World, plan: &Arc<Plan>, checker: &Arc<MirrorChecker>) {
    let planned = plan.mirror.clone().expect("it is called for a plan with a mirror");
    let scene = Arc::new(Scene {
        world: world.clone(),
        plan: plan.clone(),
        planned,
        checker: checker.clone(),
        mirrors: Mutex::default(),
    });

    scene.start_nodes();
    let stopped_later = scene.start_clients();
    let administrator = scene.add_client("administrator", writers::administer);
    world.start(administrator);
    for (id, fault) in (1..).zip(&scene.planned.faults) {
        scene.schedule(id, fault.clone(), administrator);
    }

    world.sleep(Duration::from_millis(plan.lasts_ms + 1)).await;
    stopped_later.into_iter().for_each(|host| world.kill(host, Kill::Process));
    world.start(plan.mirror_hosts().start);

    let ending =
        scene.add_client("ending", move |scene, env| ending::run(scene, env, administrator));
    world.start(ending);
    while world.is_running(ending) {
        world.sleep(Duration::from_millis(100)).await;
    }
    checker.cluster(Side::Copy).finish(world);
}

impl Scene {
    fn start_nodes(&self) {
        let Scene { world, plan, .. } = self;
        let checker = self.checker.clone();
        world.set_observer(Arc::new(move |_, node, event| checker.observe(node, event)));
        world.set_exit_hook(Arc::new(|world, node, exit| {
            let evidence = format!("{} has stopped by itself: {exit:?}", world.name(node));
            Violation::new(Invariant::NoFailureWithoutCause, evidence).raise();
        }));

        for (node, planned) in plan.nodes.iter().enumerate() {
            let side = self.planned.side_of(node);
            let name = format!("{side:?}").to_lowercase();
            let mut own = plan.of_side(side);
            own.options.insert(broker::CLUSTER_ID_FLAG.to_owned(), name.clone());

            let program = move |env| -> Running {
                let own = own.clone();
                Box::pin(async move { broker::run(env, &own, node, false).await })
            };
            world.add_node(&format!("{name}-{node}"), &planned.hardware, Arc::new(program));
            world.disk(node).set_latency(planned.latency.clone());
            self.watch_requests(node);
            world.start(node);
        }
    }

    fn watch_requests(&self, node: usize) {
        let side = self.planned.side_of(node);
        let hosts = self.plan.mirror_hosts().start..=self.plan.operator_host();
        self.world.watch_connections(
            node,
            Arc::new(move |socket| {
                let peer = host_of(socket.peer().ip(), node).filter(|peer| hosts.contains(peer));
                let to = peer.map(|_| side);
                Arc::new(Mutex::new(RequestWatcher { to, unread: Vec::new() }))
            }),
        );
    }

    /// Returns the hosts whose processes end with the faults.
    fn start_clients(self: &Arc<Self>) -> Vec<usize> {
        let Scene { world, plan, planned, .. } = &**self;
        let latency = Duration::from_millis(planned.distance_ms);
        for (number, host) in plan.mirror_hosts().enumerate() {
            self.add_client(&format!("mirror-{number}"), move |scene, env| {
                commands::run_mirror(scene, env, host)
            });
            for node in 0..planned.source_nodes {
                let far = LinkFault::Slow { latency, bytes_per_second: u64::MAX };
                world.network.with_links(|links| links.add_fault(0, host, node, far));
            }
            if let Some(at_ms) = planned.starts_ms.get(number) {
                self.at(*at_ms, move |world| world.start(host));
            }
        }

        let mut stopped_later = vec![self.add_client("operator", commands::operate)];
        world.start(plan.operator_host());
        for (number, writer) in planned.writers.iter().enumerate() {
            let host = self.add_client(&format!("writer-{number}"), move |scene, env| {
                writers::write(scene, env, number)
            });
            world.start(host);
            stopped_later.extend((writer.side == Side::Source).then_some(host));
        }
        stopped_later
    }

    fn add_client<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        name: &str,
        client: impl Fn(Arc<Scene>, DynEnv) -> F + Send + Sync + 'static,
    ) -> usize {
        // Unlike in `client_program`, a panic in the library counts as one of the product.
        let scene = self.clone();
        let program = move |env| -> Running {
            let running = Box::pin(client(scene.clone(), DynEnv::new(env)));
            Box::pin(async move {
                running.await;
                Ok(())
            })
        };

        let host = self.world.add_node(name, &CLIENT_HARDWARE, Arc::new(program));
        self.world.set_watched(host, false);
        host
    }

    /// Whatever is planned for a later time happens at the end of the faults.
    fn at(&self, at_ms: u64, act: impl FnOnce(&World) + Send + 'static) {
        let world = self.world.clone();
        let at = Duration::from_millis(at_ms.min(self.plan.lasts_ms));
        self.world.scheduler.run_at(at, move || act(&world));
    }

    /// Faults strike only the hosts below `hosts_end`.
    fn schedule(&self, id: u64, fault: HostFault, hosts_end: usize) {
        let HostFault { at_ms, host, for_ms, harm } = fault;
        if host >= hosts_end || at_ms >= self.plan.lasts_ms {
            return;
        }

        let others = if harm == Harm::CutFromAll { hosts_end } else { self.plan.nodes.len() };
        let port = (harm == Harm::CutFromReplicas).then_some(BROKER_PORT);
        self.at(at_ms, move |world| {
            let name = world.name(host);
            world.record("nemesis", format!("#{id} {harm:?} of {name} for {for_ms} ms"));
            match harm {
                Harm::Kill(how) => world.kill(host, how),
                Harm::Pause => world.pause(host),
                _ => world.network.with_links(|links| {
                    for other in 0..others {
                        links.add_fault(id, host, other, LinkFault::Cut { port });
                        links.add_fault(id, other, host, LinkFault::Cut { port });
                    }
                }),
            }
        });
        self.at(at_ms + for_ms, move |world| match harm {
            Harm::Kill(_) => world.start(host),
            Harm::Pause => world.resume(host),
            _ => world.network.with_links(|links| links.remove_fault(id)),
        });
    }

    fn client(&self, env: &DynEnv, side: Side, versions_max: &[(ApiKey, i16)]) -> Client<DynEnv> {
        let options = ClientOptions {
            bootstrap: broker::addresses(&self.plan.of_side(side)),
            request_timeout_ms: REQUEST_TIMEOUT_MS,
            versions_max: versions_max.iter().copied().collect(),
            ..ClientOptions::default()
        };
        Client::new(env.clone(), options).with_failover()
    }

    async fn sleep_until(&self, at_ms: u64) {
        self.world.scheduler.sleep_until(Duration::from_millis(at_ms)).await;
    }
}

impl Watcher for RequestWatcher {
    fn on_read(&mut self, data: &[u8]) {
        let Some(to) = self.to else { return };
        self.unread.extend_from_slice(data);

        while let Some(frame) = next_frame(&mut self.unread) {
            // The key of the API follows the length.
            let api = ApiKey::from_code(i16::from_be_bytes([frame[4], frame[5]]));
            let is_allowed = match to {
                Side::Source => api.is_some_and(|api| READS.contains(&api)),
                Side::Copy => api != Some(ApiKey::DeleteTopics),
            };
            if !is_allowed {
                let evidence = format!("the mirror sends {api:?} to the {to:?}");
                Violation::new(Invariant::MirrorDestroysNothing, evidence).raise();
            }
        }
    }

    fn on_written(&mut self, _data: &[u8]) {}
}
