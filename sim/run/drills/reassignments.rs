//! An operator balances, drains and decommissions with the code of the command line, and is interrupted at any step.
//!
//! Nodes are killed meanwhile. At every moment each partition keeps its replication factor, no copy runs without its
//! throttle, and no broker is drained without its cordon. In the end the goal is reached, and nothing is left behind.

use std::collections::BTreeSet;

use ottla_admin::cluster::{Partition, PartitionId};
use ottla_admin::reassignment::file::Assignment;
use ottla_admin::reassignment::layout::{Balanced, Layout};
use ottla_admin::reassignment::running::Running;
use ottla_admin::reassignment::throttle::Rates;
use ottla_admin::reassignment::{self, Plan, Report, removal};
use ottla_admin::{Admin, Error};
use ottla_base::types::NodeId;
use ottla_base::types::cold::ColdCollect;
use ottla_client::fetch::LATEST;
use ottla_metadata::image::ConfigResource;
use ottla_protocol::error::ErrorCode;
use ottla_sim_check::state::log_dir;
use ottla_sim_plan::SECOND_DIR;
use ottla_sim_world::world::{Kill, id_of, node_of};

use super::{Boxed, Drills, Outcome, PATIENCE_MS, batch, expect, expect_code, text};

const PARTITIONS: i32 = 6;
const REPLICATION_FACTOR: usize = 2;
const RECORDS: i64 = 3;
/// A move then takes some seconds.
const BYTES_PER_SECOND: i64 = 2000;
const INTERRUPTIONS: usize = 4;
/// After this, no request of an interrupted command is on its way any more.
const CALM_MS: u64 = 5000;
const CORDON: &str = "cordoned.log.dirs";

#[derive(Clone, Copy, Debug)]
enum Goal {
    Balance,
    Drain(NodeId),
    SecondDisk(NodeId),
}

/// What the operator does about the moves of the last command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Recovery {
    Wait,
    Cancel,
}

/// When a command ends, or a node is killed: whichever comes first.
#[derive(Clone, Copy)]
struct Moment {
    after_ms: u64,
    after_metadata_changes: u64,
}

impl Drills {
    pub(super) async fn interrupted_reassignments(&mut self) -> Outcome {
        // A topic with a replica on every broker cannot be drained.
        self.delete_all_topics().await?;
        let [leaving, staying] = self.two_brokers();
        self.create_partitions(PARTITIONS, &[leaving, staying], &[("retention.ms", "-1")]).await?;
        for index in (0..PARTITIONS).cycle().take(PARTITIONS as usize * RECORDS as usize) {
            let response =
                self.send(leaving, index, batch(None, self.now_ms() as i64, 500)).await?;
            expect_code("Produce", response.error_code, ErrorCode::None)?;
        }

        self.reach(Goal::Balance).await?;
        if self.plan.has_second_dir() {
            self.reach(Goal::SecondDisk(id_of(staying))).await?;
        }
        self.reach(Goal::Drain(id_of(leaving))).await?;

        self.decommission_and_return(leaving, staying).await?;
        self.reach(Goal::Balance).await?;

        let mut client = self.client(staying);
        let topic = client.topic(&self.topic).await.map_err(text)?;
        let ends = client.list_offsets(&topic, None, LATEST).await.map_err(text)?;
        expect(
            "ends",
            Vec::from_iter(ends.values().map(|end| end.0)),
            vec![RECORDS; PARTITIONS as usize],
        )
    }

    fn reach(&mut self, goal: Goal) -> Boxed<'_, ()> {
        Box::pin(async move {
            for _ in 0..INTERRUPTIONS {
                self.interrupt(goal).await?;
                within!(self, PATIENCE_MS, self.is_serving_everywhere());
                self.sleep(CALM_MS).await;
            }

            within!(self, PATIENCE_MS, self.is_healthy());
            let node = self.any_broker();
            let admin = Admin::new(&self.client(node));
            let never = Moment { after_ms: PATIENCE_MS, after_metadata_changes: u64::MAX };
            let ended = self.watch(goal, &mut command(&admin, goal, Recovery::Wait), never).await?;
            ended.ok_or(format!("{goal:?} does not end"))??;

            self.sleep(CALM_MS).await;
            let layout = Layout::read(&admin).await.map_err(text)?;
            expect("moves of a second plan", goal.plan(&layout).map_err(text)?.changes.len(), 0)?;
            self.check_reached(goal)
        })
    }

    /// The command may fail in any way.
    async fn interrupt(&mut self, goal: Goal) -> Outcome {
        let node = self.any_broker();
        let admin = Admin::new(&self.client(node));
        let recovery = *self.prng.pick(&[Recovery::Wait, Recovery::Cancel]);
        let mut running = command(&admin, goal, recovery);

        let moment = self.draw_moment();
        let has_ended = self.watch(goal, &mut running, moment).await?.is_some();
        if has_ended || self.prng.happens(0.7) {
            return Ok(());
        }

        let [victim, _] = self.two_brokers();
        self.world.kill(victim, Kill::Process);
        let moment = self.draw_moment();
        self.watch(goal, &mut running, moment).await?;
        self.world.start(victim);
        Ok(())
    }

    fn draw_moment(&mut self) -> Moment {
        Moment {
            after_ms: 1 << self.prng.between(6..14),
            after_metadata_changes: self.prng.between(1..9),
        }
    }

    /// Lets the command run until the moment. Returns its result, if it has ended before.
    async fn watch(
        &self,
        goal: Goal,
        command: &mut Boxed<'_, ()>,
        until: Moment,
    ) -> Outcome<Option<Outcome>> {
        let deadline_ms = self.now_ms() + until.after_ms;
        let mut seen = self.checker.metadata_end();
        let mut changes = 0;

        while changes < until.after_metadata_changes && self.now_ms() < deadline_ms {
            tokio::select! {
                biased;
                result = &mut *command => return Ok(Some(result)),
                () = self.sleep(2) => {}
            }

            if seen != self.checker.metadata_end() {
                seen = self.checker.metadata_end();
                changes += 1;
                self.check_under_way(goal)?;
            }
        }
        Ok(None)
    }

    fn is_serving_everywhere(&self) -> bool {
        self.plan.brokers().all(|node| self.world.is_serving(node) && !self.checker.is_fenced(node))
    }

    fn own_option(&self, broker: NodeId, key: &str) -> Option<String> {
        self.checker
            .image()
            .config(&ConfigResource::broker(broker))
            .get(key)
            .map(|value| value.to_string())
    }

    fn check_under_way(&self, goal: Goal) -> Outcome {
        let image = self.checker.image();
        let throttled = image
            .topic_config(&self.topic, "follower.replication.throttled.replicas")
            .unwrap_or_default();

        for index in self.indexes() {
            let partition = image.partition(self.topic_id()?, index).ok_or("no partition")?;
            let staying = partition.replicas.len() - partition.removing_replicas.len();
            expect("replication factor", staying, REPLICATION_FACTOR)?;

            for &added in &partition.adding_replicas {
                let entry = format!("{index}:{}", added.0);
                expect(
                    &format!("{entry} is in [{throttled}]"),
                    throttled.split(',').any(|listed| listed == entry),
                    true,
                )?;
                let rate = self.own_option(added, "follower.replication.throttled.rate");
                expect("rate during a move", rate, Some(BYTES_PER_SECOND.to_string()))?;

                if let Goal::Drain(drained) = goal {
                    expect(
                        "cordon during a drain",
                        self.own_option(drained, CORDON).as_deref(),
                        Some("*"),
                    )?;
                }
            }
        }
        Ok(())
    }

    fn check_reached(&self, goal: Goal) -> Outcome {
        self.check_under_way(goal)?;
        let image = self.checker.image();
        let brokers: Vec<NodeId> = self.plan.brokers().map(id_of).collect();

        let resources = brokers.iter().copied().map(ConfigResource::broker);
        for resource in resources.chain([ConfigResource::topic(&self.topic)]) {
            let mut keys = image.config(&resource).keys();
            let throttle =
                keys.find(|key| key.contains("throttled") || key.contains("alter.log.dirs"));
            expect("throttle after the moves", throttle, None)?;
        }

        let topic = image.topic(&self.topic).ok_or("no topic")?;
        let partitions: Vec<_> =
            self.indexes().filter_map(|index| topic.partition(index)).collect();
        let held = |broker: &NodeId| {
            partitions.iter().filter(|partition| partition.replicas.contains(broker)).count()
        };
        let led = |broker: &NodeId| {
            partitions.iter().filter(|partition| partition.leader == Some(*broker)).count()
        };

        match goal {
            Goal::Drain(drained) => expect("replicas of the drained broker", held(&drained), 0),
            Goal::Balance => {
                let counts: BTreeSet<usize> = brokers.iter().map(led).cold_collect();
                let share = partitions.len() / brokers.len();
                let is_even = counts.iter().all(|count| (share..=share + 1).contains(count));
                expect(&format!("leaders {counts:?} are even"), is_even, true)
            }
            Goal::SecondDisk(broker) => {
                expect("replicas on the second disk", self.on_second_disk(broker), held(&broker))
            }
        }
    }

    fn on_second_disk(&self, broker: NodeId) -> usize {
        let disk = self.world.disk(node_of(broker));
        let dirs = self.indexes().map(|index| {
            disk.with_volume(|volume| log_dir(volume, &format!("{}-{index}", self.topic)))
        });
        dirs.filter(|dir| dir.starts_with(SECOND_DIR)).count()
    }

    async fn decommission_and_return(&self, node: usize, other: usize) -> Outcome {
        let admin = Admin::new(&self.client(other));
        let id = id_of(node);
        let refused = removal::decommission(&admin, id.0).await;
        expect("a running broker is refused", matches!(refused, Err(Error::Conflict(_))), true)?;

        self.world.kill(node, Kill::Process);
        within!(self, PATIENCE_MS, self.checker.is_fenced(node));
        self.propagate().await?;
        removal::decommission(&admin, id.0).await.map_err(text)?;
        expect("registered", self.checker.image().broker(id).is_some(), false)?;
        expect("cordon after the decommission", self.own_option(id, CORDON), None)?;

        self.world.start(node);
        within!(self, PATIENCE_MS, self.is_healthy());
        Ok(())
    }
}

impl Goal {
    fn plan(self, layout: &Layout) -> Result<Plan, Error> {
        match self {
            Goal::Balance => {
                let all: BTreeSet<PartitionId> =
                    layout.partitions.iter().map(Partition::id).cold_collect();
                layout.balance(&all, Balanced::ReplicasAndLeaders)
            }
            Goal::Drain(broker) => layout.drain(&[broker.0]),
            Goal::SecondDisk(broker) => {
                let mut assignments = Vec::new();
                for partition in layout
                    .partitions
                    .iter()
                    .filter(|partition| partition.replicas.contains(&broker.0))
                {
                    let mut assignment = Assignment::new(partition, &partition.replicas);
                    assignment.log_dirs.insert(broker.0, SECOND_DIR.to_string());
                    assignments.push(assignment);
                }
                layout.assign(&assignments)
            }
        }
    }
}

/// What the manual says to do after an interruption: `cluster moves`, and then the same command again.
fn command(admin: &Admin, goal: Goal, recovery: Recovery) -> Boxed<'_, ()> {
    Box::pin(async move {
        let mut report = Report::default();
        let running = Running::read(admin).await.map_err(text)?;
        let recovered = match recovery {
            Recovery::Wait => {
                reassignment::finish(admin, &running.changes, None, &mut report).await
            }
            Recovery::Cancel => reassignment::cancel(admin, &running, &mut report).await,
        };
        recovered.map_err(text)?;

        let layout = Layout::read(admin).await.map_err(text)?;
        let plan = goal.plan(&layout).map_err(text)?;
        let rates = Rates::of(&plan.changes, Some(BYTES_PER_SECOND));
        plan.start(admin, rates, &mut report).await.map_err(text)?;
        plan.follow(admin, rates, None, &mut report).await.map_err(text)?;

        report.refusals.first().map_or(Ok(()), |refusal| Err(format!("{refusal:?}")))
    })
}
