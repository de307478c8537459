//! The table of growth: what each request, background task and event costs three nodes, against
//! each size of their cluster. `log/tests/growth` has the sizes of a single log.
//!
//! A cluster is measured without a size, with it, and with ten times as much of it. The first
//! figure is the fixed cost, which would otherwise hide a growth that is faster than linear. One
//! cluster has several sizes at once, so that a product of two takes a hundred times the work.

use std::pin::Pin;
use std::sync::LazyLock;

use super::meter::{Cost, DISK_CALLS_AT, MEASURES, STEPS_AT};
use super::scene::Size::{
    Acls, Brokers, Connections, Groups, Moves, Partitions, Producers, Segments,
};
use super::scene::{Scene, Size, Task};
use super::*;

/// All requests are sent so many times in turn, and the cheapest of each kind counts. A heartbeat
/// or a burst of timers may fall into one pass, but not into the same request of each.
const PASSES: usize = 4;
/// What a request leaves to do after its response is done by then.
const REQUEST_PAUSE: Duration = Duration::from_millis(17);

/// A vector that doubles its capacity may take twice as much for each element.
const LINEAR_FACTOR: u64 = 2;

/// The steps allow for lookups by name, which take more comparisons in larger maps.
const REQUEST_SLACK: Cost = [2, 512, 5, 512, 2, 50];
const PERIOD_SLACK: Cost = [20, 4096, 300, 32 << 10, 10, 100];

type Operation = for<'a> fn(&'a mut Scene) -> Pin<Box<dyn Future<Output = ()> + 'a>>;

#[derive(Clone, Copy)]
enum Work {
    Request(Operation),
    Background(Task),
    /// It happens once, and takes seconds.
    Event(Operation),
}

/// A name, the work, and the sizes with which its job grows. No other size may change its cost.
type Row = (&'static str, Work, &'static [Size]);

macro_rules! request {
    ($method:ident) => {
        Work::Request(|scene| Box::pin(scene.$method()))
    };
}

macro_rules! event {
    ($method:ident) => {
        Work::Event(|scene| Box::pin(scene.$method()))
    };
}

const STORED: &[Size] = &[Partitions, Groups, Producers, Segments, Brokers, Acls, Moves];

/// The rows happen in this order.
#[rustfmt::skip]
const TABLE: &[Row] = &[
    ("a connection", request!(connect), &[]),
    ("a write", request!(produce), &[]),
    ("a fetch", request!(fetch), &[]),
    ("a new fetch session", request!(open_fetch_session), &[]),
    ("a search by time", request!(search_by_time), &[]),
    ("a transaction", request!(run_transaction), &[]),
    ("a record through a share group", request!(pass_through_queue), &[]),
    ("a commit", request!(commit), &[]),
    ("the offsets of a group", request!(fetch_offsets), &[]),
    ("a member that comes and goes", request!(join_and_leave), &[]),
    ("the metadata of a topic", request!(describe_topic), &[]),
    ("a page of all partitions", request!(describe_first_partition), &[]),
    ("the size of a partition", request!(describe_log), &[]),
    ("the options of a topic", request!(describe_options), &[]),
    ("a change of an option", request!(alter_option), &[]),
    ("the metadata of all topics", request!(list_topics), &[Partitions]),
    ("the sizes of all partitions", request!(describe_all_logs), &[Partitions]),
    ("the list of groups", request!(list_groups), &[Groups]),
    ("the list of transactions", request!(list_transactions), &[Producers]),
    ("the list of brokers", request!(list_brokers), &[Brokers]),
    ("the list of ACLs", request!(list_acls), &[Acls]),
    ("the list of moves", request!(list_moves), &[Partitions, Moves]),
    ("the producers of a partition", request!(describe_producers), &[Producers]),
    ("a scrape", request!(scrape), &[Partitions, Groups]),
    (NOT_CONSTANT, request!(list_topics), &[]),
    (NOT_LINEAR, request!(list_topics_for_each_topic), &[Partitions]),
    // A checkpoint file names all partitions, so each change of one writes that much.
    ("a topic that comes and goes", request!(create_and_delete_topic), &[Partitions]),
    ("a checkpoint", Work::Background(Task::Checkpoint), STORED),
    ("retention", Work::Background(Task::Retention), &[Partitions, Segments]),
    ("compaction", Work::Background(Task::Compaction), &[Partitions, Segments]),
    ("the scrubber", Work::Background(Task::Scrubber), STORED),
    ("the expiry of groups and transactions", Work::Background(Task::Expiry), &[Groups, Producers]),
    ("the check of followers", Work::Background(Task::FollowerCheck), &[Partitions]),
    ("rest", Work::Background(Task::None), &[]),
    ("a stop", event!(stop), &[Partitions, Groups, Producers, Segments, Connections]),
    ("a start", event!(start), STORED),
    ("a failover", event!(kill), STORED),
    ("a start after a crash", event!(start), STORED),
    ("an outage", event!(lose_quorum), STORED),
    ("a rolling restart", event!(restart_in_turn), STORED),
    ("a reassignment of all idle partitions", event!(move_away_and_back), STORED),
];

/// The rows that also take one pass over a size, which shows only in their steps. A new session adds
/// up the others, whose number is bounded. Every five seconds a broker adds up its topics' traffic.
const SINGLE_PASSES: &[(&str, Size)] = &[
    ("a new fetch session", Connections),
    ("the expiry of groups and transactions", Partitions),
    ("rest", Partitions),
];

/// These two rows claim too little, and show that the table can fail.
const NOT_CONSTANT: &str = "linear work that claims to be constant";
const NOT_LINEAR: &str = "quadratic work that claims to be linear";

static FIXED_COSTS: LazyLock<Vec<Cost>> = LazyLock::new(|| measure_table(&[], 0));

fn measure_table(sizes: &[Size], scale: usize) -> Vec<Cost> {
    let mut costs = vec![[u64::MAX; MEASURES.len()]; TABLE.len()];
    run(async {
        let mut scene = Scene::new(sizes, scale).await;
        for pass in 1..=PASSES {
            for (&(_, work, _), least) in TABLE.iter().zip(&mut costs) {
                if matches!(work, Work::Request(_)) || pass == PASSES {
                    let cost = measure(&mut scene, work).await;
                    *least = std::array::from_fn(|at| least[at].min(cost[at]));
                }
            }
        }
    });
    costs
}

async fn measure(scene: &mut Scene, work: Work) -> Cost {
    match work {
        Work::Request(operation) => {
            sleep(REQUEST_PAUSE).await;
            scene.meter.take();
            operation(scene).await;
            scene.meter.take()
        }
        Work::Background(task) => {
            let cost = scene.measure_task(task).await;
            assert_eq!(
                cost[DISK_CALLS_AT] > 0,
                task.uses_disk(),
                "{task:?} has its time to itself"
            );
            cost
        }
        Work::Event(operation) => {
            scene.wait_for_preferred_leaders().await;
            scene.meter.take();
            operation(scene).await;
            scene.meter.take()
        }
    }
}

/// The names of the rows that grow too fast, each with its figures.
fn failures(grown: &[Size]) -> Vec<(&'static str, String)> {
    let costs = [measure_table(grown, 1), measure_table(grown, 10)];

    let mut failures = Vec::new();
    for (row, &(name, work, sizes)) in TABLE.iter().enumerate() {
        for (at, measure) in MEASURES.iter().enumerate() {
            let fixed = FIXED_COSTS[row][at];
            let once = costs[0][row][at];
            let tenfold = costs[1][row][at];

            // The order of the tasks differs between the clusters, and with it the count of
            // heartbeats, retries and flushes.
            let slack = match work {
                Work::Request(_) if FIXED_COSTS[row][DISK_CALLS_AT] == 0 => REQUEST_SLACK[at],
                Work::Request(_) => REQUEST_SLACK[at] + fixed / 5,
                Work::Background(_) => PERIOD_SLACK[at] + fixed / 4,
                Work::Event(_) => PERIOD_SLACK[at] + fixed / 2,
            };
            let may_grow_with = |size: &Size| {
                sizes.contains(size) || (at == STEPS_AT && SINGLE_PASSES.contains(&(name, *size)))
            };
            let growth = match grown.iter().any(may_grow_with) {
                true => 9 * LINEAR_FACTOR * once.saturating_sub(fixed) + slack,
                false => 0,
            };
            if tenfold > fixed.max(once) + growth + slack {
                failures.push((name, format!("{measure}: {fixed}, {once}, then {tenfold}")));
            }
        }
    }
    failures
}

fn assert_no_failure(size: Size) {
    assert_eq!(failures(&[size]), [], "by {size:?}");
}

fn assert_only_false_claims_fail(grown: &[Size]) {
    let failures = failures(grown);

    let mut names: Vec<&str> = failures.iter().map(|(name, _)| *name).collect();
    names.dedup();
    assert_eq!(names, [NOT_CONSTANT, NOT_LINEAR], "{failures:#?}");
}

#[test]
fn only_the_rows_that_claim_too_little_outgrow_their_job_with_the_partitions() {
    assert_only_false_claims_fail(&[Partitions]);
}

#[test]
fn only_the_rows_that_claim_too_little_outgrow_their_job_with_the_moves() {
    assert_only_false_claims_fail(&[Partitions, Moves]);
}

#[test]
fn only_the_rows_that_claim_too_little_outgrow_their_job_with_several_sizes_at_once() {
    assert_only_false_claims_fail(&[Partitions, Groups, Brokers, Acls, Moves]);
}

#[test]
fn no_work_outgrows_its_job_with_the_brokers() {
    assert_no_failure(Brokers);
}

#[test]
fn no_work_outgrows_its_job_with_the_acls() {
    assert_no_failure(Acls);
}

#[test]
fn no_work_outgrows_its_job_with_the_groups() {
    assert_no_failure(Groups);
}

#[test]
fn no_work_outgrows_its_job_with_the_connections() {
    assert_no_failure(Connections);
}

#[test]
fn no_work_outgrows_its_job_with_the_producers() {
    assert_no_failure(Producers);
}

#[test]
fn no_work_outgrows_its_job_with_the_segments() {
    assert_no_failure(Segments);
}
