//! A client that is alone with its topics, and so knows what every answer must be. It keeps a model
//! of them, asks in every version, and compares answers field by field.
//!
//! After an error nobody knows what became of a change: then the client leaves the topic and
//! begins another one. What was only read, or answered before, must be as it was.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::TopicId;
use ottla_protocol::wire::Text;
use ottla_sim_invariants::Invariant;
use ottla_sim_plan::Plan;
use ottla_sim_plan::clients::{ModelAction, ModelStep, RecordShape};
use ottla_sim_world::history::HistoryEvent;
use ottla_sim_world::net::link::Link;
use ottla_sim_world::prng::{Prng, Subsystem};

use self::call::{Caller, Failure};
use self::log::Log;
use self::session::Session;
use self::write::Sequences;
use super::record::RecordWriter;
use super::{RETRY, Workload};

mod batch;
mod call;
mod configs;
mod log;
mod read;
mod session;
mod topic;
mod unknown;
mod write;

/// The only broker.
const NODE: i32 = 1;

/// Streams of its choices are told from others by their number.
const CHOICES: u64 = 1 << 33;

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    workload.wait_for_topics(env).await;
    let mut client = ModelClient::new(env, workload, name, index);
    for ModelStep { after_ms, number, action } in &workload.plan.models[index].steps {
        env.clock().sleep(Duration::from_millis(*after_ms)).await;
        if workload.is_healed() {
            break;
        }
        let node = CHOICES + index as u64;
        let prng = Prng::stream(workload.plan.seed, Subsystem::Workload, node, *number);
        let asked = client.ask(*action, prng).await;
        if asked.is_ok() {
            workload.add(name, HistoryEvent::Compared { action: action.name().to_string() });
        }
        if client.is_over(asked).await {
            return;
        }
    }
    while !workload.is_healed() {
        env.clock().sleep(RETRY).await;
    }
    // Nothing is broken any more: all that was acknowledged is there.
    while client.topic.is_some() {
        let compared = client.read_everything().await;
        if compared.is_ok() || client.is_over(compared).await {
            return;
        }
        env.clock().sleep(RETRY).await;
    }
}

pub fn is_calm(plan: &Plan) -> bool {
    let Link { loss_ppm, tiny_window_ppm, bytes_per_second, .. } = plan.link;
    plan.faults.is_empty() && loss_ppm + tiny_window_ppm == 0 && bytes_per_second > 1 << 20
}

struct ModelClient<'a, E: Env> {
    env: &'a E,
    workload: &'a Workload,
    name: &'a str,
    caller: Caller<E>,
    /// Asks while the other waits.
    observer: Caller<E>,
    writer: RecordWriter,
    topic: Option<Topic>,
    topics_created: u32,
    session: Option<Session>,
    sequences: Sequences,
    /// A change is under way: without an answer nobody knows what became of it.
    is_changing: bool,
    /// The leader may be another, or the same in a later epoch.
    is_leader_known: bool,
    cluster_id: Option<Text>,
    /// Nothing is broken in this run, and no link is slow.
    is_calm: bool,
}

struct Topic {
    name: String,
    id: TopicId,
    /// What the topic itself has set.
    configs: BTreeMap<String, String>,
    logs: Vec<Log>,
}

impl<'a, E: Env> ModelClient<'a, E> {
    fn new(env: &'a E, workload: &'a Workload, name: &'a str, index: usize) -> ModelClient<'a, E> {
        let (seed, shape) = (workload.plan.seed, RecordShape::Full);
        let writer = RecordWriter {
            name: name.to_string(),
            index: CHOICES as usize + index,
            seed,
            shape,
            records: 0,
        };
        ModelClient {
            env,
            workload,
            name,
            caller: Caller::new(env),
            observer: Caller::new(env),
            writer,
            topic: None,
            topics_created: 0,
            session: None,
            sequences: Sequences::default(),
            is_changing: false,
            is_leader_known: true,
            cluster_id: None,
            is_calm: is_calm(&workload.plan),
        }
    }

    async fn ask(&mut self, action: ModelAction, mut prng: Prng) -> Result<(), Failure> {
        if self.topic.is_none() {
            return self.create_topic(&mut prng).await;
        }
        if !self.is_leader_known {
            self.learn_leader_epochs().await?;
        }
        let prng = &mut prng;
        match action {
            ModelAction::Produce => self.produce(prng).await,
            ModelAction::Fetch => self.fetch(prng).await,
            ModelAction::FetchInSession => self.fetch_in_session(prng).await,
            ModelAction::ListOffsets => self.list_offsets(prng).await,
            ModelAction::OffsetForLeaderEpoch => self.ends_of_epochs(prng).await,
            ModelAction::DeleteRecords => self.delete_records(prng).await,
            ModelAction::Metadata => self.metadata(prng).await,
            ModelAction::Configure => self.configure(prng).await,
            ModelAction::CreatePartitions => self.create_partitions(prng).await,
            ModelAction::Recreate => self.recreate(prng).await,
            ModelAction::Unknown => self.ask_for_unknown(prng).await,
        }
    }

    /// True when an answer was wrong, so that the model is of no more use.
    async fn is_over(&mut self, asked: Result<(), Failure>) -> bool {
        let (text, mut is_lost) = match &asked {
            Ok(()) => return false,
            Err(Failure::Lost(text)) => (text.clone(), true),
            Err(Failure::Wrong(evidence)) => (evidence.clone(), false),
        };
        self.session = None;
        if !is_lost {
            // A leader may begin a new epoch without a word to anybody.
            is_lost = match self.has_new_leader_epochs().await {
                Ok(has_new) => has_new,
                Err(failure) => matches!(failure, Failure::Lost(_)),
            };
            self.is_changing |= is_lost;
        }
        if !is_lost {
            let evidence = format!("{}: {text}", self.name);
            self.workload.broken(Invariant::AnswersMatchModel, evidence);
            return true;
        }
        self.workload.note(self.name, format!("is told: {text}"));
        self.workload.add(self.name, HistoryEvent::Trouble { text });
        let may_lose = self.topic.as_ref().is_some_and(Topic::may_lose_records);
        if std::mem::take(&mut self.is_changing) || may_lose {
            self.topic = None;
            self.sequences = Sequences::default();
        }
        self.is_leader_known = false;
        false
    }

    fn topic(&self) -> &Topic {
        self.topic.as_ref().expect("a topic is created first")
    }

    fn log(&mut self, partition: i32) -> &mut Log {
        let topic = self.topic.as_mut().expect("a topic is created first");
        &mut topic.logs[partition as usize]
    }

    /// Some partitions, in any order, and sometimes one that is not there.
    fn some_partitions(&self, prng: &mut Prng) -> Vec<i32> {
        let count = self.topic().logs.len() as u64;
        let mut partitions: Vec<i32> = (0..count as i32).collect();
        partitions.rotate_left(prng.between(0..count) as usize);
        partitions.truncate(prng.between(1..count + 1) as usize);
        if prng.happens(0.05) {
            partitions.push(count as i32 + 3);
        }
        partitions
    }
}

impl Topic {
    fn config(&self, name: &str) -> Option<&str> {
        self.configs.get(name).map(String::as_str)
    }

    /// With the power: nobody waits for its syncs.
    fn may_lose_records(&self) -> bool {
        self.config("flush.messages").is_some_and(|messages| messages != "1")
    }

    fn log(&self, partition: i32) -> Option<&Log> {
        self.logs.get(partition as usize)
    }
}
