//! What befell each node of a cluster, and when. A rule asks here whether the node that responded has an excuse.
//!
//! It knows only the entries of the history, so a saved history is judged as its run was. That of a single node or
//! of real processes has none of these entries. All times are nanoseconds of the history.
//!
//! An excuse lets a run pass although a promise was broken. Each one belongs to a row of the fault
//! model in `docs/durability.md`, whose first words the list below quotes. `tests/repository/fault_model.rs`
//! fails if there is no such row.
//!
//! In a simulated cluster the history names the `node` of each response. It also has the commits of
//! the metadata, the elections, and when each node started and published. Only such a cause excuses
//! a response, except where the list says "in the run".
//!
//! - **A node has not yet heard**. Excused: An old end, OFFSET_OUT_OF_RANGE, a search by time that
//!   finds nothing; old offsets, a missing group, a second owner, a fenced instance. Cause: This
//!   node had not heard of the partition's latest election, or has restarted meanwhile.
//! - **A node has not yet heard**. Excused: A lower high watermark in a fetch, a lower start,
//!   deleted records. Cause: This node follows, or the higher one is of another term: another
//!   leader epoch or process.
//! - **A node has not yet heard**. Excused: An old description, a deleted topic that is served.
//!   Cause: This node had not published that change.
//! - **A node has not yet heard**. Excused: A response during the pause of a quota. Cause: This
//!   node had not published the latest change of quotas when the pause began.
//! - **A node has not yet heard**. Excused: A search of the console that misses a record. Cause:
//!   The record came after an election that a former leader had not heard of.
//! - **A node has not yet heard**. Excused: A replica that misses a tombstone. Cause: It is new, or
//!   a node has compacted without knowing that it is out of sync.
//! - **An administrator's request is retried**. Excused: A change that takes effect twice, or finds
//!   itself. Cause: Meanwhile this node lost a connection, or the controller changed.
//! - **`acks=0`, or `acks=1`**. Excused: A lost batch with acks=1 that nobody saw committed. Cause:
//!   A leader with relaxed syncs or too few replicas has answered early in the run. And a term
//!   ended, or a node of the cluster lost its power or a sync in the run.
//! - **`flush.messages` above 1**. Excused: A lost batch that was not synced. Cause: A power loss
//!   or a failed sync in the run.
//! - **`flush.messages` above 1**. Excused: A last copy that is removed. Cause: The same, and the
//!   topic has that option, or the node that removes the copy.
//! - **A clock jumps, or the leader changes**. Excused: A LogAppendTime that falls. Cause: A clock
//!   jumped in the run, or a term ended.
//! - **A tiered log's leader restarts**. Excused: A lower start than it has named. Cause: The
//!   manifest did not have the higher one.
//! - **Several replicas of a partition, or its only one**. Excused: What a damaged log lacks.
//!   Cause: The budget has permitted the fault.
//! - **A reassignment leaves only damaged replicas**. Excused: The last copy on a removed replica.
//!   Cause: An unfenced replica that stayed had written those records.
//! - **After a crash, a batch above**. Excused: A last copy behind a torn end. Cause: No checkpoint
//!   had reached the damage.
//! - **A replica loses its end**. Excused: A last copy that a follower truncates. Cause: Its leader
//!   had lost those records without a trace.
//! - **A segment vanishes with its indexes**. Excused: A last copy below a follower's new start.
//!   Cause: The leader's first segment had vanished.
//! - **`log-start-offset-checkpoint` is missing**. Excused: The answers after that start, in the
//!   sweep. Cause: The file was removed or emptied.
//!
//! The checks of the broker's inside have these further excuses. They cost a user nothing that the
//! fault model promises, so they have no row there.
//!
//! - `run/operator.rs`. Excused: A stop without the mark of a clean one. Cause: A call of this disk
//!   has failed, its files are damaged, or the clocks have leaped during the stop.
//! - `run/error_lines.rs`. Excused: An ERROR line. Cause: The node has met the `cause` that
//!   the line names, or a file was damaged in the run.
//! - `check/strays.rs`. Excused: A stray log that stays. Cause: The metadata log has lost its
//!   removal, the partition had no leader or an unclean election, or an earlier process renamed it.
//! - `check/state/expired_fetches.rs`. Excused: A fetch that is woken late. Cause: It was reading a
//!   large file, its disk was slow, or its process was paused.
//! - `check/state/deleted_records.rs`. Excused: A follower below a deleted offset. Cause: It is
//!   outside the ISR, has had that start, and has begun again at the first offset of a batch.
//! - `check/progress.rs`. Excused: A party that waits or is set back. Cause: A timer that the faults
//!   have left behind still runs.
//! - `workload/monitor.rs`, `workload/schemas.rs`. Excused: An HTTP request without a response.
//!   Cause: The faults have not ended.
//! - `explore/replicas.rs`. Excused: A complete replica that lacks committed records. Cause: Its
//!   disk may lose records, it waits for a peer before it leads, and another one has them.
//!
//! A mirror has these, in `check/mirror.rs`:
//!
//! - A difference is not found once the source has deleted or compacted the last copied batch.
//! - The source's end does not bind a round or a promotion while one of its running nodes has not
//!   heard of the partition's leader: that node may answer with an older end.
//! - Nor does that end bind them if the source has lost committed records, or the whole topic.
//! - The copy follows a deletion that the source's next leader may never hear of. `verify` then
//!   rightly reports records that only the source has.
//! - MI9 does not bind a transaction in those partitions, or in one that has got another leader
//!   since the commit: the deposed leader may go on answering without the marker.
//! - Nor does MI9 bind a batch that the source may have deleted or compacted before it was copied.
//! - MI6 and MI7 do not bind a topic that the mirror has told the operator it goes on without.
//!
//! Four things are no excuses, because Kafka's protocol specifies them:
//!
//! - A client may have to retry after a retriable error. Even without faults, each node of a
//!   cluster learns of a new topic at its own time, and the restarted leader of a relaxed tiered
//!   topic first reads the manifest.
//! - A static member is fenced if its instance had an earlier process, or a join without a response
//!   (KIP-345).
//! - A coordinator that loads its groups answers each Heartbeat with a success. So a restarted
//!   node need not refuse the copy of a stale one (`run/nemesis/copies.rs`).
//! - A write that has failed may be in the log. So after a disk error, a coordinator is compared
//!   with its log only when all of that is committed.
//!
//! `cargo sim run` prints how many cases each rule has judged and excused in clusters with faults
//! (`invariants/cases.rs`). A batch of 300 seeds or more fails if one has judged none.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ottla_sim_world::history::{Entry, HistoryEvent, topic_name};

/// A partition of an incarnation.
pub type LogName<'a> = (&'a str, u32);

#[derive(Default)]
pub struct Causes {
    commits: Vec<MetadataEnd>,
    elections: BTreeMap<String, BTreeMap<u32, Vec<Election>>>,
    controller_elections: Vec<u64>,
    nodes: BTreeMap<i32, Node>,
}

#[derive(Default)]
struct Node {
    published: Vec<MetadataEnd>,
    starts: Vec<u64>,
    disconnections: Vec<u64>,
}

#[derive(Clone, Copy)]
struct MetadataEnd {
    at: u64,
    end: i64,
}

struct Election {
    committed: MetadataEnd,
    leader: Option<i32>,
}

/// What a node was for a partition, from a request to its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Its term is one leader epoch in one process, and is named by its start.
    Leader {
        term: u64,
    },
    Follower,
    /// It had not heard of the latest election, or it has restarted meanwhile.
    Outdated,
    /// The history does not say.
    Unknown,
}

impl Causes {
    pub fn observe(&mut self, entry: &Entry) {
        let at = entry.at;
        match (&entry.what, entry.node) {
            (&HistoryEvent::Committed { end }, _) => self.commits.push(MetadataEnd { at, end }),
            (HistoryEvent::Elected { topic, partition, end }, leader) => {
                let of_topic = self.elections.entry(topic.clone()).or_default();
                let election = Election { committed: MetadataEnd { at, end: *end }, leader };
                of_topic.entry(*partition).or_default().push(election);
            }
            (HistoryEvent::ControllerElected, _) => self.controller_elections.push(at),
            (&HistoryEvent::Published { end }, Some(node)) => {
                self.node(node).published.push(MetadataEnd { at, end });
            }
            (HistoryEvent::Started, Some(node)) => self.node(node).starts.push(at),
            (HistoryEvent::Disconnected, Some(node)) => self.node(node).disconnections.push(at),
            _ => {}
        }
    }

    /// Whether the history is of a simulated cluster.
    pub fn are_known(&self) -> bool {
        !self.commits.is_empty()
    }

    pub fn standing(
        &self,
        node: Option<i32>,
        log: LogName,
        during: RangeInclusive<u64>,
    ) -> Standing {
        let latest = self.elections(log).iter().rfind(|next| next.committed.at <= *during.end());
        let (Some(node), Some(Election { committed, leader })) = (node, latest) else {
            return Standing::Unknown;
        };

        let started = self.started(node, *during.end());
        if self.published(node, *during.start()) < committed.end || started >= *during.start() {
            Standing::Outdated
        } else if *leader == Some(node) {
            Standing::Leader { term: committed.at.max(started) }
        } else {
            Standing::Follower
        }
    }

    /// Whether a term ended in this time, or had ended without the knowledge of its leader.
    pub fn has_handover(&self, log: LogName, during: RangeInclusive<u64>) -> bool {
        self.first_handover(log, during).is_some()
    }

    /// When the earliest of those terms ended.
    pub fn first_handover(&self, log: LogName, during: RangeInclusive<u64>) -> Option<u64> {
        let (from, to) = during.into_inner();
        let elections = self.elections(log);
        elections.iter().enumerate().find_map(|(index, election)| {
            let leader = election.leader?;
            match elections.get(index + 1).filter(|next| next.committed.at <= to) {
                Some(Election { committed, .. }) => {
                    (self.published(leader, from) < committed.end).then_some(committed.at)
                }
                None => {
                    let started = self.started(leader, to);
                    (started >= from.max(election.committed.at)).then_some(started)
                }
            }
        })
    }

    /// The incarnation of this name that was created last, and the number of its partitions.
    pub fn latest_topic(&self, name: &str) -> Option<(String, usize)> {
        let named = self.elections.iter().filter(|(topic, _)| topic_name(topic) == name);
        let (topic, partitions) =
            named.max_by_key(|(_, partitions)| partitions[&0][0].committed.end)?;
        Some((topic.clone(), partitions.len()))
    }

    /// All nodes that ever led the partition.
    pub fn leaders(&self, log: LogName) -> impl Iterator<Item = i32> {
        self.elections(log).iter().filter_map(|election| election.leader)
    }

    /// The last moment at which the metadata that `node` serves `at` that time was the latest.
    pub fn metadata_as_of(&self, node: i32, at: u64) -> u64 {
        let published = self.published(node, at);
        let known = self.commits.partition_point(|commit| commit.end <= published);
        self.commits.get(known).map_or(at, |missed| missed.at.min(at))
    }

    /// Whether `node` may have forwarded a request twice: it has lost a connection, or the controller has changed.
    pub fn may_forward_again(&self, node: i32, during: RangeInclusive<u64>) -> bool {
        let disconnections =
            self.nodes.get(&node).into_iter().flat_map(|node| &node.disconnections);
        disconnections.chain(&self.controller_elections).any(|at| during.contains(at))
    }

    fn node(&mut self, node: i32) -> &mut Node {
        self.nodes.entry(node).or_default()
    }

    fn elections(&self, (topic, partition): LogName) -> &[Election] {
        let elections = self.elections.get(topic).and_then(|of_topic| of_topic.get(&partition));
        elections.map_or(&[], Vec::as_slice)
    }

    /// The end of the metadata that the node served before this time.
    fn published(&self, node: i32, before: u64) -> i64 {
        let ends = self.nodes.get(&node).map_or(&[][..], |node| &node.published);
        ends[..ends.partition_point(|end| end.at < before)].last().map_or(0, |last| last.end)
    }

    /// When its latest process up to this time was started.
    fn started(&self, node: i32, until: u64) -> u64 {
        let mut starts = self.nodes.get(&node).into_iter().flat_map(|node| &node.starts);
        starts.rfind(|at| **at <= until).copied().unwrap_or(0)
    }
}
