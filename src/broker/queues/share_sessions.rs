//! Share sessions: which partitions a member of a share group fetches from this broker.
//!
//! A member has one session on each broker, bound to the connection that opened it. ShareFetch and ShareAcknowledge
//! count its epoch together. No session is evicted, because its member would lose its locks.

use std::collections::BTreeMap;

use ottla_base::types::{Instant, TopicIdPartition};
use ottla_protocol::wire::Text;
use tokio::sync::oneshot;

/// The epochs of the first and of the last request.
pub(crate) const OPEN: i32 = 0;
pub(crate) const CLOSE: i32 = -1;

/// In one session, and in all. A session also keeps partitions that this broker does not know yet.
const PARTITIONS_MAX: usize = 50_000;
const ALL_PARTITIONS_MAX: usize = 2_000_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Member {
    pub group: Text,
    pub id: Text,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConnectionId(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ShareSessionError {
    #[error("the member has no share session on this broker")]
    NotFound,
    #[error("the share session has another epoch")]
    InvalidEpoch,
    #[error("the broker has as many share sessions, or partitions in them, as it may have")]
    LimitReached,
}

#[derive(Default)]
pub(crate) struct ShareSessions {
    by_member: BTreeMap<Member, Session>,
    partition_count: usize,
    last_connection: ConnectionId,
}

struct Session {
    connection: ConnectionId,
    next_epoch: i32,
    /// The epoch that the second request may have in place of 1.
    first_epoch: Option<i32>,
    /// With whether the last response had an error for it.
    partitions: BTreeMap<TopicIdPartition, bool>,
    fetches: usize,
    /// When it has waited for the debt of its quota, and gets records once.
    turn: Option<Instant>,
    /// Dropping it ends the fetch that waits.
    waiting: Option<oneshot::Sender<()>>,
}

/// What a fetch gets from its session.
pub(crate) struct SessionFetch {
    /// Each fetch begins with another one, so that none starves.
    pub partitions: Vec<TopicIdPartition>,
    /// Those that the request has added to the session.
    pub added: Vec<TopicIdPartition>,
    /// Those whose last error the response must replace.
    pub failed: Vec<TopicIdPartition>,
    /// Ready when the session has ended, or has another fetch.
    pub superseded: oneshot::Receiver<()>,
}

impl SessionFetch {
    pub fn is_superseded(&mut self) -> bool {
        self.superseded.try_recv() != Err(oneshot::error::TryRecvError::Empty)
    }
}

impl ShareSessions {
    pub fn count(&self) -> usize {
        self.by_member.len()
    }

    pub fn partition_count(&self) -> usize {
        self.partition_count
    }

    pub fn contains(&self, member: &Member) -> bool {
        self.by_member.contains_key(member)
    }

    pub fn has_group(&self, group: &Text) -> bool {
        let first = Member { group: group.clone(), id: Text::default() };
        self.by_member.range(first..).next().is_some_and(|(it, _)| it.group == *group)
    }

    pub fn new_connection(&mut self) -> ConnectionId {
        self.last_connection.0 += 1;
        self.last_connection
    }

    /// Replaces the session that the member has.
    pub fn open(
        &mut self,
        member: &Member,
        connection: ConnectionId,
        sessions_max: usize,
    ) -> Result<(), ShareSessionError> {
        self.close(member);
        if self.count() >= sessions_max {
            return Err(ShareSessionError::LimitReached);
        }
        // Members that come together begin with different partitions.
        let (partitions, fetches) = (BTreeMap::new(), self.count());
        let session = Session {
            connection,
            next_epoch: 1,
            first_epoch: None,
            partitions,
            fetches,
            turn: None,
            waiting: None,
        };
        self.by_member.insert(member.clone(), session);
        Ok(())
    }

    /// Lets the second request of a session that was just opened have `epoch`, unless that is 0.
    pub fn allow_first_epoch(&mut self, member: &Member, epoch: i32) {
        if let Some(session) = self.by_member.get_mut(member) {
            session.first_epoch = (epoch > 0).then_some(epoch);
        }
    }

    /// Checks and counts the epoch of a request that opens no session.
    pub fn on_request(&mut self, member: &Member, epoch: i32) -> Result<(), ShareSessionError> {
        match self.by_member.get_mut(member) {
            None if epoch != OPEN => Err(ShareSessionError::NotFound),
            Some(_) if epoch == CLOSE => Ok(()),
            Some(session) if epoch == session.next_epoch || Some(epoch) == session.first_epoch => {
                session.first_epoch = None;
                session.next_epoch = epoch.checked_add(1).unwrap_or(1);
                Ok(())
            }
            _ => Err(ShareSessionError::InvalidEpoch),
        }
    }

    /// A session that would grow too large is closed.
    pub fn begin_fetch(
        &mut self,
        member: &Member,
        named: &[TopicIdPartition],
        forgotten: &[TopicIdPartition],
    ) -> Result<SessionFetch, ShareSessionError> {
        let session = self.by_member.get_mut(member).ok_or(ShareSessionError::NotFound)?;
        let (known, mut added) = (&mut session.partitions, Vec::<TopicIdPartition>::new());
        let others = self.partition_count - known.len();
        let is_bounded = named.len().max(forgotten.len()) <= PARTITIONS_MAX;
        if is_bounded {
            added.extend(named.iter().filter(|id| !known.contains_key(*id)));
            known.extend(added.iter().map(|id| (*id, false)));
            for id in forgotten {
                known.remove(id);
            }
            added.retain(|id| known.contains_key(id));
            self.partition_count = others + known.len();
        }
        if !is_bounded || known.len() > PARTITIONS_MAX.min(ALL_PARTITIONS_MAX - others) {
            self.close(member);
            return Err(ShareSessionError::LimitReached);
        }
        let mut partitions = Vec::from_iter(known.keys().copied());
        partitions.rotate_left(session.fetches % known.len().max(1));
        let failed = known.iter_mut().filter_map(|(id, it)| std::mem::take(it).then_some(*id));
        let (failed, (waiting, superseded)) = (failed.collect(), oneshot::channel());
        (session.fetches, session.waiting) = (session.fetches + 1, Some(waiting));
        Ok(SessionFetch { partitions, added, failed, superseded })
    }

    pub fn on_failed(&mut self, member: &Member, id: TopicIdPartition) {
        if let Some(session) = self.by_member.get_mut(member) {
            session.partitions.entry(id).and_modify(|has_failed| *has_failed = true);
        }
    }

    /// When the member may have records, if its quota is in debt until `debt_end`. What others use while it waits does
    /// not put that off, so every member makes progress.
    pub fn turn(&mut self, member: &Member, debt_end: Instant) -> Instant {
        let Some(session) = self.by_member.get_mut(member) else { return debt_end };
        let turn = session.turn.map_or(debt_end, |turn| turn.min(debt_end));
        *session.turn.insert(turn)
    }

    pub fn end_turn(&mut self, member: &Member) {
        if let Some(session) = self.by_member.get_mut(member) {
            session.turn = None;
        }
    }

    pub fn close(&mut self, member: &Member) {
        self.partition_count -= self.by_member.remove(member).map_or(0, |it| it.partitions.len());
    }

    /// Returns the members whose sessions have ended. A session that another connection has replaced goes on.
    pub fn on_connection_closed(&mut self, connection: ConnectionId) -> Vec<Member> {
        let bound = self.by_member.iter().filter(|(_, it)| it.connection == connection);
        let members = Vec::from_iter(bound.map(|(member, _)| member.clone()));
        members.iter().for_each(|member| self.close(member));
        members
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;

    use super::ShareSessionError::*;
    use super::*;

    fn member(id: &str) -> Member {
        Member { group: "g".into(), id: Text::new(id) }
    }

    #[test]
    fn the_close_of_an_old_connection_does_not_end_the_session_that_replaced_its_own() {
        let (sessions, a) = (&mut ShareSessions::default(), &member("a"));
        let [old, new] = [(); 2].map(|()| sessions.new_connection());
        sessions.open(a, old, 1).unwrap();
        let mut waiting = sessions.begin_fetch(a, &[], &[]).unwrap();
        sessions.open(a, new, 1).unwrap();
        assert!(waiting.is_superseded());
        assert_eq!(sessions.on_connection_closed(old), []);
        let results = [1, 1, 2].map(|epoch| sessions.on_request(a, epoch));
        assert_eq!(results, [Ok(()), Err(InvalidEpoch), Ok(())]);
        assert_eq!(sessions.on_connection_closed(new), [member("a")]);
        assert_eq!(sessions.on_request(a, 3), Err(NotFound));
    }

    #[test]
    fn sessions_and_their_partitions_are_bounded() {
        let (sessions, a) = (&mut ShareSessions::default(), &member("a"));
        sessions.open(a, ConnectionId(1), 1).unwrap();
        assert_eq!(sessions.open(&member("b"), ConnectionId(1), 1), Err(LimitReached));
        let named = Vec::from_iter((0..=PARTITIONS_MAX as i32).map(|it| (TopicId::ZERO, it)));
        assert!(sessions.begin_fetch(a, &named[1..], &[]).is_ok());
        assert_eq!(sessions.begin_fetch(a, &named[..1], &[]).err(), Some(LimitReached));
        assert_eq!((sessions.count(), sessions.partition_count()), (0, 0));
    }
}
