//! What clients do in a run: one file for each kind of client. Each client is a process and records
//! the answers that it gets in the history.
//!
//! Everything here is generic over `Env` and [`Harness`], so that the same clients can also record
//! a history of a real broker.
//!
//! Start at [`Role`] and [`run_client`], then read `produce` and `consume`. [`Workload`] is what
//! the clients of a run share. They judge responses by the models of `sim/invariants`, and learn of
//! the brokers' insides only through [`Harness`]: this crate must not depend on `sim/check`.
//!
//! In many plans the clients repeat and skip steps (`missteps`), and go on after the faults (`calm`).
//!
//! The clients, and what is special about each:
//!
//! - producers: idempotent or not, acks 0, 1 or all, up to five requests on their way, with retries
//!   or without, several partitions in a request, all codecs, records without key or value, batches
//!   that are too large, batches sent once more byte by byte;
//! - consumers: with fetch sessions or without, patient or not, that seek, restart, or follow to
//!   the end;
//! - administrators, several on the same names: create, delete, create again, grow, configure,
//!   delete records, describe;
//! - models: clients that have their topics for themselves, so they know every correct response.
//!   They use every version of the protocol, send invalid batches, and compare whole responses, so
//!   that a wrong field anywhere breaks `AnswersMatchModel`;
//! - in some clusters, one that takes their votes from controllers, while others get an empty disk:
//!   they ask for a vote again by themselves;
//! - tables: clients that write values and tombstones to compacted topics of their own, and must
//!   find the latest value of each key when they read from the start;
//! - members of two groups: in one they share out the partitions, eagerly or cooperatively, in the
//!   other the coordinator does (KIP-848), for members of both protocols. Static ones also restart
//!   with the other protocol. A member with a regular expression stays after the faults until every
//!   topic that matches is assigned;
//! - a committer without membership, who also resets and deletes offsets, and deletes its group. It
//!   commits in transactions, too, and changes the same offset while they are open;
//! - a reuser (`workload/reuse.rs`): it deletes topics and groups or lets them expire, and uses
//!   their names again, also for groups of other kinds and within a transaction;
//! - a Streams application: members in up to three processes, and an operator who deletes its
//!   topics. Plans without share or streams clients begin with the feature levels of Kafka 4.1, as
//!   an upgraded cluster has them;
//! - a queue: members of a share group accept, release, reject and renew, and make mistakes, while
//!   an operator writes, aborts, deletes and resets. `invariants/queues` follows each offset, by
//!   the probes of the leaders and the responses to the members;
//! - beside most queues, the library's own consumers (`workload/library.rs`): a plain one, a group,
//!   and two share groups under a quota, with the queue's tiers. They finish each record at once,
//!   cancel polls, and are replaced. Some records reach them by a redrive that is interrupted;
//! - tenants: they log in by SCRAM at a listener of their own, and use one topic while an
//!   administrator changes their passwords, ACLs and quotas. In most of these plans the nodes and
//!   the ordinary clients log in, too, with sessions of 4 to 10 s and the fewest rights
//!   (`workload/accounts.rs`), and the brokers disagree about their listener. One client then
//!   exceeds its quotas of bytes (`workload/metered.rs`). Other clients are super users. TLS is
//!   below `Env`, so only real processes test it;
//! - transactional producers (`workload/transact.rs`): of both transaction versions, some with the
//!   same transactional id, so that they fence each other. They write into several partitions,
//!   commit, abort, restart without knowing what became of a commit, and leave transactions open
//!   until they time out. Others copy what is committed, and commit their offsets with the copies.
//!   They fence each other by their transactional id, or only as members of a group (KIP-447).
//!   Under version 2 a Produce and an EndTxn may arrive once more during the next transaction. The
//!   topics may be compacted, and aborted records then have the keys of committed ones. Two readers
//!   look on, one of committed records and one of all. The transactions may also put and delete
//!   keys in one shared partition that is compacted, has retention, or both, with more keys than
//!   the cleaner's map has room for. Each producer has API versions of its own. In three runs of
//!   ten, these and the idempotent producers begin a few epochs before their last one;
//! - a monitor (`workload/monitor.rs`): it probes readiness, scrapes, loads the console's pages,
//!   searches a topic of its own, and writes to it whenever health names no trouble. A request
//!   without a response is excused: no node can tell a slow link from a broken one. After the
//!   faults, all brokers must respond. In half of these plans the nodes also reload their options;
//! - clients of the schema registry (`workload/schemas.rs`): through HTTP on any broker they change
//!   and read a few subjects at once, look ids up, and write to a topic that validates.
//!   `invariants/subjects.rs` searches for an order of their calls. A restored cluster must repeat
//!   none of their ids;
//! - an auditor (`workload/auditor.rs`): at random moments it has each coordinator describe its
//!   groups, offsets, transactions and share states. A replay of that node's log, as compaction has
//!   left it, must say the same (`CoordinatorMatchesLog`);
//! - misbehaving peers: random bytes, wrong lengths, half a request, a large request that stalls,
//!   idle connections, large responses that are not read, and connections that are half closed
//!   after the last request. Some topics have retention, are stamped by the broker, or recompressed
//!   by it; some brokers forget producers within seconds. In runs with a cleaner, topics also get
//!   options that their `cleanup.policy` must ignore. In one run of seven all topics are relaxed.
//!   Then there is no power loss, and all records must be kept anyway.

#![cfg(madsim)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{LeaderEpoch, NodeId, Offset, TopicId, TopicIdPartition};
use ottla_client::security::ClientSecurity;
use ottla_client::{CallError, Client, ClientOptions, Topic};
use ottla_metadata::image::MetadataImage;
use ottla_sim_invariants::assignments::AssignmentChecker;
use ottla_sim_invariants::coordinators::ReplicaLog;
use ottla_sim_invariants::expiry::Expiries;
use ottla_sim_invariants::fetch_sessions::LogStarts;
use ottla_sim_invariants::groups::GroupChecker;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::Plan;
use ottla_sim_plan::tenants::LOGIN_PORT;
use ottla_sim_world::history::{Entry, History, HistoryEvent, incarnation};
use ottla_sim_world::prng;

use self::transact::read::Visibility;

mod accounts;
mod admin;
mod auditor;
pub mod calm;
mod committer;
mod consume;
mod consumer_member;
mod excuses;
pub mod expiry;
mod group_member;
mod hostile;
mod http;
mod inspect;
mod last_reader;
mod library;
pub mod member;
mod metered;
mod missteps;
mod model;
mod monitor;
mod mover;
mod operator;
mod prepare;
mod produce;
pub mod queue;
mod record;
mod reuse;
mod schemas;
mod security_admin;
mod streams;
mod table;
mod tenant;
pub mod transact;
pub mod voters;

pub const BROKER_PORT: u16 = ottla_sim_plan::BROKER_PORT;

/// How long a client waits for an answer.
pub const CALL_MS_MAX: u64 = 5_000;
const RETRY: Duration = Duration::from_millis(100);

/// Who takes part. Each is a process of its own, and its name stands in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Creates the topics that the plan begins with. The others wait for it.
    Preparer,
    Producer(usize),
    Consumer(usize),
    Admin(usize),
    Peer(usize),
    /// Of a group.
    Member(usize),
    /// Commits and deletes offsets of a group without members.
    Committer,
    /// Is alone with its topics, and knows what every answer must be.
    Model(usize),
    /// Takes votes from controllers.
    VoterAdmin,
    /// Moves partitions to other brokers.
    Mover,
    /// Runs the code of the commands, and judges their successes.
    Operator,
    /// Of a group whose coordinator assigns the partitions.
    ConsumerMember(usize),
    /// Keeps a table in a compacted topic.
    Table(usize),
    /// Writes transactions, or copies them.
    Transactor(usize),
    /// Reads the topics of transactions: committed records or all.
    TransactionReader {
        committed: bool,
    },
    /// Logs in, and may do what the ACLs allow.
    Tenant(usize),
    /// Changes the passwords, ACLs and quotas of the tenants.
    SecurityAdmin,
    /// Has a quota that bites.
    Metered,
    /// A member of a streams group, or its operator.
    Streams(usize),
    /// Writes the records of the queue, and changes its group.
    QueueOperator,
    /// Of the share group.
    QueueWorker(usize),
    /// Reads with the library's own consumers.
    Library,
    /// Compares the coordinators with their logs.
    Auditor,
    /// Probes, scrapes, searches and checks the health.
    Monitor,
    /// Changes and reads subjects of the schema registry.
    SchemaClient(usize),
    /// Registers new schemas in a restored cluster.
    RestoredSchemaClient,
    /// Uses a few names for ever new topics, groups and transactional ids.
    Reuser,
    /// Comes when the others are gone.
    LastReader,
    /// Comes after the last reader.
    Inspector,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Role::Preparer => f.write_str("preparer"),
            Role::Producer(index) => write!(f, "producer-{index}"),
            Role::Consumer(index) => write!(f, "consumer-{index}"),
            Role::Admin(index) => write!(f, "admin-{index}"),
            Role::Peer(index) => write!(f, "peer-{index}"),
            Role::Member(index) => write!(f, "member-{index}"),
            Role::Model(index) => write!(f, "model-{index}"),
            Role::VoterAdmin => f.write_str("voter-admin"),
            Role::Committer => f.write_str("committer"),
            Role::Mover => f.write_str("mover"),
            Role::Operator => f.write_str("commands"),
            Role::Metered => f.write_str("metered"),
            Role::ConsumerMember(index) => write!(f, "consumer-member-{index}"),
            Role::Table(index) => write!(f, "table-{index}"),
            Role::Transactor(index) => write!(f, "transactor-{index}"),
            Role::TransactionReader { committed: true } => f.write_str("committed-reader"),
            Role::TransactionReader { committed: false } => f.write_str("uncommitted-reader"),
            Role::Tenant(index) => write!(f, "tenant-{index}"),
            Role::SecurityAdmin => f.write_str("security-admin"),
            Role::Streams(index) => write!(f, "streams-{index}"),
            Role::QueueOperator => f.write_str("queue-operator"),
            Role::QueueWorker(index) => write!(f, "worker-{index}"),
            Role::Library => f.write_str("library"),
            Role::Auditor => f.write_str("auditor"),
            Role::Monitor => f.write_str("monitor"),
            Role::SchemaClient(index) => write!(f, "schema-client-{index}"),
            Role::RestoredSchemaClient => f.write_str("restored-schema-client"),
            Role::Reuser => f.write_str("reuser"),
            Role::LastReader => f.write_str("last-reader"),
            Role::Inspector => f.write_str("inspector"),
        }
    }
}

/// All but the last reader, in the order of their hosts.
pub fn roles(plan: &Plan) -> Vec<Role> {
    let producers = (0..plan.producers.len()).map(Role::Producer);
    let consumers = (0..plan.consumers.len()).map(Role::Consumer);
    let admins = (0..plan.admins.len()).map(Role::Admin);
    let peers = (0..plan.peers.len()).map(Role::Peer);
    let models = (0..plan.models.len()).map(Role::Model);
    let members = (0..plan.members.len()).map(Role::Member);
    let voter_admin = plan.has_dynamic_voters().then_some(Role::VoterAdmin);
    let transactors = (0..plan.transactors.len()).map(Role::Transactor);
    let readers = [true, false].map(|committed| Role::TransactionReader { committed });
    let readers = readers.into_iter().take(plan.transaction_readers());
    let transactional = transactors.chain(readers);
    let others = admins.chain(peers).chain(models).chain(members).chain(transactional);
    let others = others.chain([Role::Preparer]);
    let tables = (0..plan.tables.len()).map(Role::Table);
    let consumer_members = (0..plan.consumer_members.len()).map(Role::ConsumerMember);
    let mover = (!plan.moves.is_empty()).then_some(Role::Mover);
    let committer = (!plan.committer.is_empty()).then_some(Role::Committer);
    let later = tables.chain(consumer_members).chain(voter_admin).chain(mover).chain(committer);
    let security_admin = (!plan.tenants.is_empty()).then_some(Role::SecurityAdmin);
    let later = later.chain((0..plan.tenants.len()).map(Role::Tenant)).chain(security_admin);
    let later = later.chain((0..plan.streams_clients()).map(Role::Streams));
    let queue = [Role::QueueOperator].into_iter().chain((0..).map(Role::QueueWorker));
    let later = later.chain(queue.take(plan.queue_clients()));
    let later = later.chain(plan.library().map(|_| Role::Library));
    let later = later.chain(plan.logins.as_ref().map(|_| Role::Metered));
    let later = later.chain((plan.audits > 0).then_some(Role::Auditor));
    let later = later.chain(plan.monitor.as_ref().map(|_| Role::Monitor));
    let later = later.chain((0..plan.schema_clients()).map(Role::SchemaClient));
    let later = later.chain((!plan.operations.is_empty()).then_some(Role::Operator));
    let later = later.chain(plan.reuses_names().then_some(Role::Reuser));
    producers.chain(consumers).chain(others).chain(later).collect()
}

/// Runs a client to its end. [`Workload::on_start`] comes first.
///
/// The future is boxed, or each crate that awaits it would compile all clients again.
#[inline(never)]
pub fn run_client(
    env: DynEnv,
    workload: Arc<Workload>,
    role: Role,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(run_role(env, workload, role))
}

async fn run_role(env: DynEnv, workload: Arc<Workload>, role: Role) {
    let name = role.to_string();
    accounts::assume(&env, &workload, role).await;
    match role {
        Role::Preparer => prepare::run(&env, &workload, &name).await,
        Role::Producer(index) => produce::run(&env, &workload, &name, index).await,
        Role::Consumer(index) => consume::run(&env, &workload, &name, index).await,
        Role::Admin(index) => admin::run(&env, &workload, &name, index).await,
        Role::Peer(index) => hostile::run(&env, &workload, &name, index).await,
        Role::Member(index) => member::run(&env, &workload, &name, index).await,
        Role::Model(index) => model::run(&env, &workload, &name, index).await,
        Role::VoterAdmin => voters::run(&env, &workload, &name).await,
        Role::Committer => committer::run(&env, &workload, &name).await,
        Role::Mover => mover::run(&env, &workload, &name).await,
        Role::ConsumerMember(index) => {
            consumer_member::run(&env, &workload, &name, index).await;
        }
        Role::Table(index) => table::run(&env, &workload, &name, index).await,
        Role::Transactor(index) => transact::run(&env, &workload, &name, index).await,
        Role::TransactionReader { committed } => {
            let visibility = if committed { Visibility::Committed } else { Visibility::All };
            transact::read::run(&env, &workload, &name, visibility).await;
        }
        Role::Tenant(index) => tenant::run(&env, &workload, &name, index).await,
        Role::Metered => Box::pin(metered::run(&env, &workload, &name)).await,
        Role::SecurityAdmin => security_admin::run(&env, &workload, &name).await,
        Role::Streams(index) => streams::run(&env, &workload, &name, index).await,
        Role::QueueOperator => Box::pin(queue::run(&env, &workload, &name)).await,
        Role::QueueWorker(index) => {
            Box::pin(queue::worker::run(&env, &workload, &name, index)).await
        }
        Role::Operator => Box::pin(operator::run(&env, &workload, &name)).await,
        Role::Library => library::run(env, workload.clone()).await,
        Role::Auditor => Box::pin(auditor::run(&env, &workload, &name)).await,
        Role::Monitor => Box::pin(monitor::run(&env, &workload, &name)).await,
        Role::SchemaClient(index) => Box::pin(schemas::run(&env, &workload, &name, index)).await,
        Role::RestoredSchemaClient => {
            Box::pin(schemas::register_anew(&env, &workload, &name)).await
        }
        Role::Reuser => Box::pin(reuse::run(&env, &workload, &name)).await,
        Role::LastReader => last_reader::run(&env, &workload, &name).await,
        Role::Inspector => inspect::run(&env, &workload, &name).await,
    }
    workload.on_end(role);
}

const FORMER_COORDINATOR_MAX: Duration = Duration::from_secs(10);

/// What a client needs from whatever runs it.
pub trait Harness: Send + Sync {
    /// Since the run began, the same for all processes.
    fn now_nanos(&self) -> u64;
    /// How far all clocks have leaped ahead of that time.
    fn leaped(&self) -> Duration {
        Duration::ZERO
    }
    /// Something for the trace.
    fn note(&self, process: &str, what: String);
    /// A client saw for itself that an invariant is broken.
    fn broken(&self, violation: Violation);
    /// Bytes of a node's file system, in all and free; `None` where nobody can look.
    fn disk_bytes(&self, node: usize) -> Option<(i64, i64)>;
    /// A text file in a node's data directory; `None` where nobody can look.
    fn file(&self, _node: usize, _path: &str) -> Option<String> {
        None
    }
    /// Bytes of records in each directory of a log in a node's data directory, by its name.
    fn log_bytes(&self, node: usize) -> BTreeMap<String, i64>;
    /// Whether all records in such a directory survive a power loss; true where nobody can look.
    fn is_synced(&self, log: &str) -> bool;
    /// The node from which the process has had its latest response; `None` where nobody can look.
    fn responder(&self, _process: &str) -> Option<NodeId> {
        None
    }
    /// The leader of the partition that stores this transactional id, and its epoch; `None` where nobody can
    /// look.
    fn transaction_coordinator(&self, _id: &str) -> Option<(Option<NodeId>, LeaderEpoch)> {
        None
    }
    /// The log of a replica, with its batches from an offset on. `None` while its node lacks the latest metadata,
    /// or its files are being replaced.
    fn replica_log(
        &self,
        _node: NodeId,
        _of: TopicIdPartition,
        _from: Offset,
    ) -> Option<ReplicaLog> {
        None
    }
    /// How often the node was started.
    fn incarnation(&self, _node: usize) -> u64 {
        0
    }
    /// The broker on `node` serves the metadata below this offset.
    fn published(&self, _node: usize) -> Offset {
        Offset(0)
    }
    /// The highest high watermark of any replica.
    fn committed_end(&self, _of: TopicIdPartition) -> Offset {
        Offset(0)
    }
    /// Each set of voters that a leader of the quorum has had in force, the oldest first.
    fn voters_of_leaders(&self) -> Vec<BTreeSet<usize>> {
        Vec::new()
    }
    fn committed_image(&self) -> Arc<MetadataImage> {
        Arc::default()
    }
    /// The committed image at `since`, and each later one with other ACLs or credentials.
    fn access_images(&self, _since: Offset) -> Vec<Arc<MetadataImage>> {
        vec![]
    }
    /// The end of the last committed image in which quotas changed.
    fn quotas_changed(&self) -> Offset {
        Offset(0)
    }
    /// The start in the manifest of a tiered log.
    fn stored_start(&self, _of: TopicIdPartition) -> Option<Offset> {
        None
    }
    /// Whether deleted records may come back when the broker is killed.
    fn forgets_log_starts(&self) -> bool {
        false
    }
}

/// What the clients of a run share.
pub struct Workload {
    pub plan: Arc<Plan>,
    pub history: History,
    bootstrap: Vec<(String, u16)>,
    /// Each begins with another broker.
    clients_made: AtomicUsize,
    harness: Box<dyn Harness>,
    prepared: AtomicBool,
    /// All brokers know the rights of the ordinary clients.
    has_accounts: AtomicBool,
    /// By the name of a client.
    logins: Mutex<BTreeMap<String, ClientSecurity>>,
    healed: AtomicBool,
    calm: calm::Calm,
    missteps: Mutex<prng::Prng>,
    copied_offsets: AtomicI64,
    /// Clients that have not finished.
    running: Mutex<Vec<Role>>,
    /// The log start offsets that clients have seen.
    starts: Mutex<LogStarts>,
    group: Mutex<GroupChecker>,
    /// The same of the group whose coordinator assigns the partitions.
    consumer_group: Mutex<GroupChecker>,
    queue: Mutex<queue::QueueState>,
    assignments: Mutex<AssignmentChecker>,
    streams: Mutex<streams::Application>,
    schemas: Mutex<schemas::Knowledge>,
    excuses: Mutex<excuses::Excuses>,
    expiries: Mutex<Expiries>,
}

impl Workload {
    pub fn new(
        plan: Arc<Plan>,
        bootstrap: Vec<(String, u16)>,
        witness: Box<dyn Harness>,
    ) -> Arc<Workload> {
        let workload = Workload {
            missteps: Mutex::new(missteps::stream(plan.seed)),
            plan,
            history: History::default(),
            bootstrap,
            clients_made: AtomicUsize::new(0),
            harness: witness,
            prepared: AtomicBool::new(false),
            has_accounts: AtomicBool::new(false),
            logins: Mutex::default(),
            healed: AtomicBool::new(false),
            calm: calm::Calm::default(),
            copied_offsets: AtomicI64::new(0),
            running: Mutex::default(),
            starts: Mutex::default(),
            group: Mutex::default(),
            consumer_group: Mutex::default(),
            queue: Mutex::default(),
            assignments: Mutex::default(),
            streams: Mutex::default(),
            schemas: Mutex::default(),
            excuses: Mutex::default(),
            expiries: Mutex::default(),
        };
        for (index, topic) in workload.plan.topics.iter().enumerate() {
            let (name, expected) = (topic.name.clone(), workload.plan.expected(index));
            workload.add("plan", HistoryEvent::Expect { name, expected });
        }
        Arc::new(workload)
    }

    /// No fault strikes from now on.
    pub fn heal(&self) {
        self.healed.store(true, Ordering::Relaxed);
    }

    /// For the clients of a restored cluster, which has its topics and no faults.
    pub fn on_restored(&self) {
        self.prepared.store(true, Ordering::Relaxed);
        self.heal();
    }

    fn is_healed(&self) -> bool {
        self.healed.load(Ordering::Relaxed)
    }

    /// Clients that have not finished.
    pub fn running(&self) -> Vec<Role> {
        self.running.lock().expect("nobody panics with it").clone()
    }

    /// The sum of the offsets that a copying client has committed last.
    pub fn copied_offsets(&self) -> i64 {
        self.copied_offsets.load(Ordering::Relaxed)
    }

    /// From now on the run waits for this client.
    pub fn on_start(&self, role: Role) {
        self.running.lock().expect("nobody panics with it").push(role);
    }

    fn on_end(&self, role: Role) {
        self.running.lock().expect("nobody panics with it").retain(|other| *other != role);
    }

    /// Nobody writes any more.
    fn is_quiet(&self) -> bool {
        let writes = |role: &Role| matches!(role, Role::Producer(_) | Role::Admin(_));
        self.is_load_over() && !self.running().iter().any(writes)
    }

    /// The topics of the plan were created.
    pub fn is_prepared(&self) -> bool {
        self.prepared.load(Ordering::Relaxed)
    }

    async fn wait_for_topics<E: Env>(&self, env: &E) {
        while !self.is_prepared() {
            env.clock().sleep(RETRY).await;
        }
    }

    fn now(&self) -> u64 {
        self.harness.now_nanos()
    }

    pub fn add(&self, process: &str, what: HistoryEvent) {
        use HistoryEvent::{Answered, Denied, Listed, OutOfRange, Read};

        // A producer learns the outcomes of several nodes at once.
        let is_response = matches!(
            what,
            Read { .. } | OutOfRange { .. } | Listed { .. } | Answered { .. } | Denied { .. }
        );
        let node = is_response.then(|| self.harness.responder(process)).flatten().map(|id| id.0);
        self.history.push(Entry { at: self.now(), process: process.to_string(), node, what });
    }

    /// Where logs begin, as far as anybody knows.
    fn starts(&self) -> LogStarts {
        // In a cluster a follower hears of it later, and may lead by then.
        if self.plan.nodes.len() > 1 || self.harness.forgets_log_starts() {
            return LogStarts::new();
        }
        self.starts.lock().expect("nobody panics with it").clone()
    }

    /// What members of the group were told.
    fn group(&self) -> MutexGuard<'_, GroupChecker> {
        self.group.lock().expect("nobody panics with it")
    }

    fn consumer_group(&self) -> MutexGuard<'_, GroupChecker> {
        self.consumer_group.lock().expect("nobody panics with it")
    }

    fn queue(&self) -> MutexGuard<'_, queue::QueueState> {
        self.queue.lock().expect("nobody panics with it")
    }

    fn assignments(&self) -> MutexGuard<'_, AssignmentChecker> {
        self.assignments.lock().expect("nobody panics with it")
    }

    /// A leader names a start before the store has it, and the next process goes by the manifest.
    /// In a cluster the checkers know each restart from the history, so they need no lower start.
    fn durable_start(&self, place: TopicIdPartition, named: i64) -> i64 {
        let stored = self.harness.stored_start(place).filter(|_| self.plan.nodes.len() == 1);
        stored.map_or(named, |stored| named.min(stored.0))
    }

    fn on_fetched_start(&self, place: TopicIdPartition, start: i64) {
        if self.plan.nodes.len() == 1 {
            self.on_log_start(place, self.durable_start(place, start));
        }
    }

    fn on_log_start(&self, place: TopicIdPartition, start: i64) {
        let mut starts = self.starts.lock().expect("nobody panics with it");
        let known = starts.entry(place).or_default();
        *known = start.max(*known);
    }

    /// So long a coordinator may answer from what it knew, because it has not heard of its successor. Who finds
    /// something old looks for the coordinator again, as a client does after an error.
    fn former_coordinator_max(&self) -> Duration {
        if self.plan.nodes.len() > 1 { FORMER_COORDINATOR_MAX } else { Duration::ZERO }
    }

    fn note(&self, process: &str, what: String) {
        self.harness.note(process, what);
    }

    fn broken(&self, invariant: Invariant, evidence: String) {
        self.harness.broken(Violation::new(invariant, evidence));
    }

    fn client<E: Env>(&self, env: &E, name: &str) -> Client<E> {
        self.client_with(env, name, ClientOptions::default())
    }

    fn client_with<E: Env>(&self, env: &E, name: &str, options: ClientOptions) -> Client<E> {
        let mut bootstrap = self.bootstrap.clone();
        let first = self.clients_made.fetch_add(1, Ordering::Relaxed) % bootstrap.len();
        bootstrap.rotate_left(first);
        let login = self.logins().get(name).cloned();
        if login.is_some() {
            bootstrap.iter_mut().for_each(|(_, port)| *port = LOGIN_PORT);
        }
        let options = ClientOptions {
            client_id: name.to_string(),
            bootstrap,
            request_timeout_ms: CALL_MS_MAX,
            ..options
        };
        Client::new(env.clone(), options).with_security(login.unwrap_or_default())
    }

    fn logins(&self) -> MutexGuard<'_, BTreeMap<String, ClientSecurity>> {
        self.logins.lock().expect("nobody panics with it")
    }

    /// Records an error that the client ignores, and waits before the next attempt.
    async fn back_off<E: Env>(&self, env: &E, process: &str, error: &CallError) {
        self.note(process, format!("is told: {error}"));
        self.add(process, HistoryEvent::Trouble { text: error.to_string() });
        env.clock().sleep(RETRY).await;
    }
}

/// The incarnations that one process has seen.
#[derive(Default)]
struct SeenTopics(BTreeMap<TopicId, usize>);

impl SeenTopics {
    /// Notes an incarnation when it is new here, or has grown.
    fn note(&mut self, workload: &Workload, process: &str, topic: &Topic) {
        let partitions = topic.leaders.len();
        if self.0.insert(topic.id, partitions) == Some(partitions) {
            return;
        }
        let (name, id, partitions) = (topic.name.clone(), topic.id.to_string(), partitions as u32);
        workload
            .add(process, HistoryEvent::Topic { topic: topic_label(topic), name, id, partitions });
    }
}

/// A topic as the history calls it.
fn topic_label(topic: &Topic) -> String {
    incarnation(&topic.name, topic.id)
}
