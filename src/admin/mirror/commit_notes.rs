//! The notes by which a failover knows whether the copy has only whole transactions (MI9).
//!
//! Before a mirror appends commits, it notes where they end in each partition. The notes are the
//! offsets of a group of their own. The copy is whole if it has reached all notes, and none of them
//! says that its commits were forced. A failover joins that group, so that the coordinator refuses
//! further notes, and no mirror begins to append other commits.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_client::fetch::LATEST;
use ottla_client::offsets::Isolation;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use ottla_protocol::wire::Text;

use super::groups::{self, COMMITS_GROUP, Commit, Commits, GroupReader};
use super::layout::{Place, Topics};
use super::requests::{self, all_of};
use super::rounds::not_yet;
use super::trouble::{Failed, Step};
use super::{Patterns, retry};
use crate::cluster::PartitionId;
use crate::coordinators::Coordinators;
use crate::groups::Kind;
use crate::words::examples;
use crate::{Admin, check};

/// A failover waits for so long for each of its checks, because the cluster may be in trouble, too.
const FAILOVER_PATIENCE: Duration = Duration::from_secs(5);
/// A failover that is repeated takes the place of the interrupted one.
const FAILOVER_MEMBER: &str = "failover";
const JOINS: i32 = 0;
const LEAVES: i32 = -1;

/// The metadata of a note with a `forced_end` begins so. That of any other note is empty.
const FORCED: &str = "forced ";

/// Says that the mirror has begun to append commits up to `end`. With the end 0 it says only that
/// the mirror makes notes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CommitNote {
    pub end: i64,
    /// The other partitions may lack parts of the transactions whose commits lie before this offset.
    pub forced_end: Option<i64>,
}

pub(super) type CommitNotes = BTreeMap<PartitionId, CommitNote>;

/// Is called with a sentence if a failover may tear transactions, before it does so.
pub type OnDoubt<'a> = &'a (dyn Fn(&str) + Sync);

/// Keeps the mirrors from appending commits while some topics fail over.
pub(super) struct Fence<'a> {
    copy: Admin,
    topics: Patterns,
    on_doubt: OnDoubt<'a>,
    /// Whether the failover may be a member of the group of the notes.
    has_joined: bool,
    /// The notes that the copy had reached. `None` after a doubt.
    reached: Option<CommitNotes>,
}

pub(super) async fn read(copy: &Admin, topics: &Patterns) -> Result<CommitNotes, Failed> {
    let commits = GroupReader::of_copy(copy, topics).read_one(COMMITS_GROUP, Kind::Classic).await?;
    let note = |commit: Commit| {
        let forced_end = commit.metadata.strip_prefix(FORCED);
        let forced_end = forced_end.map(|end| end.parse().unwrap_or(commit.offset));
        CommitNote { end: commit.offset, forced_end }
    };
    Ok(commits.into_iter().map(|(id, commit)| (id, note(commit))).collect())
}

pub(super) async fn write(copy: &Admin, notes: &CommitNotes) -> Result<(), Failed> {
    let commit = |note: &CommitNote| Commit {
        offset: note.end,
        metadata: note.forced_end.map(|end| format!("{FORCED}{end}")).unwrap_or_default().into(),
    };
    let commits: Commits = notes.iter().map(|(id, note)| (id.clone(), commit(note))).collect();
    groups::commit(copy, COMMITS_GROUP, &commits).await.map_err(|failed| {
        let is_fenced = failed.error.is(ErrorCode::UnknownMemberId);
        if is_fenced { not_yet("a failover is under way".to_owned()) } else { failed }
    })
}

/// A sentence on the partitions whose commits were forced, if there are any.
pub(super) fn forced(notes: &CommitNotes) -> Option<String> {
    let forced = notes.iter().filter(|(_, note)| note.forced_end.is_some());
    let partitions = examples(forced.map(|((topic, index), _)| format!("{topic}-{index}")));
    (!partitions.is_empty()).then(|| {
        format!(
            "the mirror was far behind, or could not copy every partition, so {partitions} may have \
             commits whose transactions are not whole in the copy"
        )
    })
}

impl<'a> Fence<'a> {
    /// Returns when the mirrors have appended the commits that they had begun with.
    pub(super) async fn raise(
        copy: &Admin,
        mirrors: &[String],
        on_doubt: OnDoubt<'a>,
    ) -> Fence<'a> {
        let mut fence = Fence {
            copy: copy.within(FAILOVER_PATIENCE),
            topics: Patterns(mirrors.to_vec()),
            on_doubt,
            has_joined: false,
            reached: None,
        };
        if !mirrors.is_empty() {
            let reached = fence.wait_for_commits().await;
            fence.reached = reached.inspect_err(|why| on_doubt(why)).ok();
        }
        fence
    }

    /// To be called when the topics are no mirrors any more, or the attempt has failed.
    pub(super) async fn lower(self) {
        // A mirror passes the fence if joining has failed, or if the topics had no commit before.
        if let Some(reached) = self.reached.as_ref().filter(|_| self.has_joined) {
            self.check_unchanged(reached).await;
        } else if self.reached.is_some()
            && read(&self.copy, &self.topics)
                .await
                .is_ok_and(|notes| of_commits(&notes).next().is_some())
        {
            (self.on_doubt)("a mirror has copied the first commits during the failover");
        }

        if self.has_joined {
            // Otherwise the member's session ends by itself.
            let _ = self.heartbeat(LEAVES).await;
        }
    }

    async fn check_unchanged(&self, reached: &CommitNotes) {
        match read(&self.copy, &self.topics).await {
            Ok(notes) if of_commits(&notes).eq(of_commits(reached)) => {}
            Ok(_) => (self.on_doubt)("a mirror has copied commits during the failover"),
            Err(failed) => (self.on_doubt)(&unreadable(&failed)),
        }
    }

    /// Returns the notes, or the reason why the copy may not be whole.
    async fn wait_for_commits(&mut self) -> Result<CommitNotes, String> {
        match read(&self.copy, &self.topics).await {
            Ok(notes) if !notes.is_empty() => {}
            Ok(_) => {
                let why = "the mirror has left no notes on its commits, as that of 0.5.0 does";
                return self.without_notes(why.to_owned()).await;
            }
            Err(failed) => return self.without_notes(unreadable(&failed)).await,
        }

        // Without the fence the failover goes on all the same, and `lower` sees what has passed.
        self.has_joined = true;
        let _ = self.heartbeat(JOINS).await;

        let notes = read(&self.copy, &self.topics).await.map_err(|failed| unreadable(&failed))?;
        forced(&notes).map_or(Ok(()), Err)?;
        let reached = retry(&self.copy, || self.check_reached(&notes)).await;
        reached.map(|()| notes).map_err(|failed| failed.to_string())
    }

    /// A copy without notes is known to be whole only if it has no markers.
    async fn without_notes(&self, why: String) -> Result<CommitNotes, String> {
        let has_markers = || async {
            let topics = Topics::read(&self.copy, Step::ReadCopy, &self.topics).await?;
            let places = topics.places();
            let producers = all_of(&places, requests::producers(&self.copy, &places).await)?;
            Ok(producers.iter().flatten().any(|producer| producer.coordinator_epoch >= 0))
        };
        match retry(&self.copy, has_markers).await {
            Ok(false) => Ok(CommitNotes::new()),
            Ok(true) | Err(_) => Err(why),
        }
    }

    async fn check_reached(&self, notes: &CommitNotes) -> Result<(), Failed> {
        let topics = Topics::read(&self.copy, Step::ReadCopy, &self.topics).await?;
        let mut places: Vec<&Place> = topics.places();
        places.retain(|place| notes.contains_key(&place.id()));
        if places.len() < notes.len() {
            return Err(not_yet("the broker does not know all partitions of the copy".to_owned()));
        }

        let all = Isolation::ReadUncommitted;
        let ends = requests::offsets(&self.copy, Step::ReadCopy, &places, LATEST, all).await;
        let ends = places.iter().zip(all_of(&places, ends)?);
        let lacking = ends.filter(|(place, end)| *end < notes[&place.id()].end);
        match examples(lacking.map(|(place, _)| place.to_string())) {
            partitions if partitions.is_empty() => Ok(()),
            partitions => Err(not_yet(format!(
                "the mirror was interrupted while it appended commits, and {partitions} lack theirs"
            ))),
        }
    }

    async fn heartbeat(&self, member_epoch: i32) -> Result<(), crate::Error> {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: Text::new(COMMITS_GROUP),
            member_id: Text::new(FAILOVER_MEMBER),
            member_epoch,
            rebalance_timeout_ms: self.copy.timeout_ms(),
            subscribed_topic_names: Some(Vec::new()),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        let answered =
            Coordinators::Groups.submit(&self.copy, COMMITS_GROUP, &request, |response| {
                check(response.error_code, None)
            });
        answered.await
    }
}

fn of_commits(notes: &CommitNotes) -> impl Iterator<Item = (&PartitionId, &CommitNote)> {
    notes.iter().filter(|(_, note)| note.end > 0)
}

fn unreadable(failed: &Failed) -> String {
    format!("the mirror's notes on its commits cannot be read: {failed}")
}
