//! The sessions of brokers with the active controller (KIP-631). Pure.
//!
//! A broker that sends no heartbeat for `broker.session.timeout.ms` is fenced. At the beginning of a term,
//! all sessions begin again. The session of the broker in the controller's own process does not time out,
//! because the two can only fail together.
//!
//! In the image a broker is active until it is fenced, even if the whole cluster has lost its power. So
//! elections use the sessions to find out which brokers are really alive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::{BrokerEpoch, Instant, NodeId, Offset};
use ottla_metadata::image::{BrokerRegistration, MetadataImage};

use crate::reports::BrokerReport;

/// A sign that a broker is alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub broker: NodeId,
    pub epoch: BrokerEpoch,
    /// The last record that it has applied.
    pub metadata_offset: i64,
    /// How many of its online log directories take no new partitions.
    pub cordoned_directories: usize,
    pub report: Arc<BrokerReport>,
}

/// Whether a broker can serve now, or soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The broker serves, and has sent a heartbeat recently.
    Present,
    /// The broker may serve soon: it has just registered, or this controller has no recent heartbeat of it.
    Expected,
    /// The broker has stopped, or its session has ended.
    Absent,
}

#[derive(Clone)]
pub struct Sessions {
    local: NodeId,
    timeout: Duration,
    brokers: BTreeMap<NodeId, Session>,
}

#[derive(Clone)]
struct Session {
    /// Of its last heartbeat.
    report: Option<Arc<BrokerReport>>,
    epoch: BrokerEpoch,
    /// The last heartbeat while it served; before the first one, the beginning of the session.
    heard: Instant,
    was_heard: bool,
    has_ended: bool,
    is_fenced: bool,
    /// The connection of its heartbeats is open, or it runs in the controller's process.
    is_connected: bool,
    /// When it was last unfenced; if that was before this term, the beginning of the term.
    unfenced_at: Instant,
    /// Set if it registered with this controller.
    registered: Option<Instant>,
    /// Set in controlled shutdown: the end offset of the record that says so.
    leaves_at: Option<Offset>,
    cordoned_directories: usize,
    metadata_offset: i64,
    /// Records that no heartbeat has confirmed yet. Later ones count when these are confirmed.
    unapplied: Option<Unapplied>,
}

#[derive(Clone, Copy)]
struct Unapplied {
    end: Offset,
    written_at: Instant,
}

impl Sessions {
    pub fn new(local: NodeId, timeout: Duration, image: &MetadataImage, now: Instant) -> Sessions {
        let mut sessions = Sessions { local, timeout, brokers: BTreeMap::new() };
        sessions.follow(image, now);
        sessions.brokers.values_mut().for_each(|session| session.registered = None);
        sessions
    }

    /// Follows the image: a session begins when a broker registers, and ends when it is fenced.
    pub fn follow(&mut self, image: &MetadataImage, now: Instant) {
        self.brokers.retain(|id, _| image.broker(*id).is_some());
        for broker in image.brokers.values() {
            let known = self.brokers.get(&broker.id).filter(|it| it.epoch == broker.epoch);
            let mut session = known.cloned().unwrap_or_else(|| Session::new(broker, now));
            match (session.is_fenced, broker.fenced) {
                (false, true) => session.has_ended = true,
                (true, false) => {
                    session.unfenced_at = now;
                    session.on_heard(now);
                }
                _ => {}
            }
            session.is_fenced = broker.fenced;
            let leaves_at = session.leaves_at.unwrap_or(image.provenance.end);
            session.leaves_at = broker.in_controlled_shutdown.then_some(leaves_at);
            let end = image.provenance.end;
            if session.metadata_offset < end.0 - 1 {
                session.unapplied.get_or_insert(Unapplied { end, written_at: now });
            }
            self.brokers.insert(broker.id, session);
        }
    }

    /// Takes a heartbeat. It does not extend the session of a fenced broker, whose replicas are missing
    /// anyway.
    pub fn on_heartbeat(&mut self, heartbeat: &Heartbeat, now: Instant) {
        let session = self.brokers.get_mut(&heartbeat.broker);
        if let Some(session) = session.filter(|session| session.epoch == heartbeat.epoch) {
            session.metadata_offset = heartbeat.metadata_offset;
            session.unapplied.take_if(|records| heartbeat.metadata_offset >= records.end.0 - 1);
            session.cordoned_directories = heartbeat.cordoned_directories;
            session.report = Some(heartbeat.report.clone());
            if !session.is_fenced {
                session.on_heard(now);
            }
        }
    }

    pub(crate) fn follow_connections(
        &mut self,
        is_connected: impl Fn((NodeId, BrokerEpoch)) -> bool,
    ) {
        for (&id, session) in &mut self.brokers {
            session.is_connected = is_connected((id, session.epoch));
        }
    }

    pub(crate) fn cordoned_directories(&self, id: NodeId) -> usize {
        self.brokers.get(&id).map_or(0, |session| session.cordoned_directories)
    }

    pub(crate) fn report(&self, id: NodeId) -> Option<&BrokerReport> {
        self.brokers.get(&id)?.report.as_deref()
    }

    /// The brokers that have gone silent for `reporter`, and that nobody else hears either.
    pub(crate) fn silent_for_all(
        &self,
        reporter: NodeId,
        now: Instant,
    ) -> Vec<(NodeId, BrokerEpoch)> {
        let Some(report) = self.report(reporter) else { return Vec::new() };
        // What a broker has reported before it went silent itself does not count.
        let current =
            || self.brokers.values().filter(|it| now.since(it.heard) < report.silence_timeout);
        let is_heard = |id: NodeId| {
            current().filter_map(|it| it.report.as_ref()).any(|it| it.heard.contains(&id.0))
        };
        let is_overdue = |session: &Session| match &session.report {
            Some(own) => {
                !own.silence_timeout.is_zero() && now.since(session.heard) >= own.silence_timeout
            }
            // Live brokers send a heartbeat as soon as they know of a new controller.
            None => now.since(session.heard) >= report.silence_timeout / 8,
        };
        let named = report.silent.iter().filter_map(|id| self.brokers.get_key_value(&NodeId(*id)));
        let silent = named.filter(|(id, it)| {
            **id != self.local && !it.is_fenced && is_overdue(it) && !is_heard(**id)
        });
        silent.map(|(id, session)| (*id, session.epoch)).collect()
    }

    /// Since when the broker is known to serve, if it does.
    pub(crate) fn serves_since(&self, id: NodeId) -> Option<Instant> {
        self.brokers.get(&id).filter(|it| !it.is_fenced).map(|it| it.unfenced_at)
    }

    pub fn presence(&self, id: NodeId, now: Instant) -> Presence {
        let Some(session) = self.brokers.get(&id) else { return Presence::Absent };
        let was_heard_lately = id == self.local || now.since(session.heard) < self.timeout / 2;
        match session {
            Session { has_ended: true, .. } | Session { leaves_at: Some(_), .. } => {
                Presence::Absent
            }
            Session { is_fenced: true, .. } | Session { was_heard: false, .. } => {
                Presence::Expected
            }
            _ if was_heard_lately => Presence::Present,
            _ => Presence::Expected,
        }
    }

    /// Whether the broker's last heartbeat lacked records that were half a session old by then.
    pub(crate) fn has_stale_metadata(&self, id: NodeId) -> bool {
        let Some(session) = self.brokers.get(&id) else { return false };
        let is_overdue =
            |records: Unapplied| records.written_at.after(self.timeout / 2) <= session.heard;
        session.unapplied.is_some_and(is_overdue)
    }

    pub fn was_heard_since(&self, id: NodeId, since: Instant) -> bool {
        self.brokers.get(&id).is_some_and(|session| session.was_heard && session.heard > since)
    }

    /// Whether the broker serves, and has not started just now.
    pub fn is_settled(&self, id: NodeId, now: Instant) -> bool {
        let registered = self.brokers.get(&id).and_then(|session| session.registered);
        let is_new = registered.is_some_and(|at| now.since(at) < self.timeout / 3);
        !is_new && self.presence(id, now) == Presence::Present
    }

    /// Whether another process may still use this broker id. If a new controller has not heard the broker
    /// after a quarter of a session, the broker is dead: live brokers have sent a heartbeat by then.
    pub fn is_taken(&self, id: NodeId, now: Instant) -> bool {
        let Some(session) = self.brokers.get(&id) else { return false };
        let limit = if session.was_heard { self.timeout } else { self.timeout / 4 };
        let may_live = match id == self.local {
            // Without a heartbeat it is the registration of the process before this one.
            true => session.was_heard,
            false => now.since(session.heard) < limit,
        };
        may_live && !session.has_ended && !session.is_fenced
    }

    /// Whether the process seems to have ended, although its session has not. `has_same_disks`: another process
    /// has locked its log directories, or copies of them.
    pub(crate) fn seems_ended(&self, id: NodeId, has_same_disks: bool, now: Instant) -> bool {
        match self.brokers.get(&id) {
            // A machine that loses its power closes no connection.
            Some(session) if session.is_connected => {
                id != self.local && now.since(session.heard) >= self.timeout / 2
            }
            // It may not have found this controller yet.
            Some(session) if !session.was_heard => has_same_disks,
            _ => true,
        }
    }

    /// Whether all other active brokers have read that this one is in controlled shutdown.
    pub fn all_know_that_it_leaves(&self, id: NodeId) -> bool {
        let Some(end) = self.brokers.get(&id).and_then(|it| it.leaves_at) else { return false };
        let serves = |session: &Session| !session.is_fenced && session.leaves_at.is_none();
        let mut others = self.brokers.iter().filter(|(other, it)| **other != id && serves(it));
        others.all(|(_, session)| session.metadata_offset + 1 >= end.0)
    }

    /// The time when the next session ends, if no heartbeat comes.
    pub fn next_end(&self) -> Option<Instant> {
        let running = self.brokers.iter().filter(|(id, session)| self.can_end(**id, session));
        running.map(|(_, session)| session.heard.after(self.timeout)).min()
    }

    pub fn take_ended(&mut self, now: Instant) -> Vec<NodeId> {
        let is_over = |(id, session): &(&NodeId, &Session)| {
            self.can_end(**id, session) && session.heard.after(self.timeout) <= now
        };
        let ended: Vec<NodeId> = self.brokers.iter().filter(is_over).map(|(id, _)| *id).collect();
        for id in &ended {
            self.brokers.get_mut(id).expect("it was just found").has_ended = true;
        }
        ended
    }

    /// Extends sessions whose end could not be written.
    pub fn extend(&mut self, ended: &[NodeId], now: Instant) {
        for (_, session) in self.brokers.iter_mut().filter(|(id, _)| ended.contains(id)) {
            (session.has_ended, session.heard) = (false, now);
        }
    }

    fn can_end(&self, id: NodeId, session: &Session) -> bool {
        !session.has_ended && (id != self.local || !session.was_heard)
    }
}

impl Session {
    fn new(broker: &BrokerRegistration, now: Instant) -> Session {
        Session {
            epoch: broker.epoch,
            heard: now,
            was_heard: false,
            has_ended: false,
            is_fenced: broker.fenced,
            is_connected: false,
            unfenced_at: now,
            registered: Some(now),
            report: None,
            leaves_at: None,
            cordoned_directories: 0,
            metadata_offset: -1,
            unapplied: None,
        }
    }

    fn on_heard(&mut self, now: Instant) {
        (self.heard, self.was_heard, self.has_ended) = (now, true, false);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::Presence::*;
    use super::*;
    use crate::testing::broker;

    const TIMEOUT: Duration = Duration::from_secs(9);

    fn at(secs: u64) -> Instant {
        Instant(Duration::from_secs(secs))
    }

    fn heartbeat(id: i32) -> Heartbeat {
        Heartbeat {
            report: Arc::default(),
            broker: NodeId(id),
            epoch: BrokerEpoch(id.into()),
            cordoned_directories: 0,
            metadata_offset: 5,
        }
    }

    /// A controller on node 1 that begins to lead three brokers.
    fn three() -> (MetadataImage, Sessions) {
        let mut image = MetadataImage::default();
        for id in 1..=3 {
            image.brokers.insert(NodeId(id), Arc::new(broker(id)));
        }
        let sessions = Sessions::new(NodeId(1), TIMEOUT, &image, at(0));
        (image, sessions)
    }

    #[test]
    fn who_is_silent_for_too_long_is_named_once() {
        let (mut image, mut sessions) = three();
        sessions.on_heartbeat(&heartbeat(1), at(1));
        sessions.on_heartbeat(&heartbeat(3), at(5));
        assert_eq!(sessions.take_ended(at(8)), []);
        assert_eq!(sessions.take_ended(at(9)), [NodeId(2)], "the local broker stays");
        assert_eq!((sessions.take_ended(at(9)), sessions.next_end()), (vec![], Some(at(14))));

        let fenced = BrokerRegistration { fenced: true, ..broker(3) };
        image.brokers.insert(NodeId(3), Arc::new(fenced));
        image.brokers.remove(&NodeId(2));
        sessions.follow(&image, at(10));
        assert_eq!(sessions.next_end(), None);
    }

    #[test]
    fn nobody_is_here_before_it_was_heard_or_when_it_was_not_heard_lately() {
        let (mut image, mut sessions) = three();
        assert_eq!(sessions.presence(NodeId(2), at(0)), Expected);
        sessions.on_heartbeat(&heartbeat(2), at(1));
        assert_eq!(
            [at(5), at(6)].map(|now| sessions.presence(NodeId(2), now)),
            [Present, Expected]
        );
        sessions.take_ended(at(10));
        assert_eq!(sessions.presence(NodeId(2), at(10)), Absent);

        let again = BrokerRegistration { epoch: BrokerEpoch(9), fenced: true, ..broker(2) };
        image.brokers.insert(NodeId(2), Arc::new(again.clone()));
        sessions.follow(&image, at(11));
        assert_eq!(sessions.presence(NodeId(2), at(11)), Expected, "it registered anew");
        image.brokers.insert(NodeId(2), Arc::new(BrokerRegistration { fenced: false, ..again }));
        sessions.follow(&image, at(12));
        assert_eq!(sessions.presence(NodeId(2), at(12)), Present);
        assert_eq!(sessions.presence(NodeId(4), at(12)), Absent);
    }

    #[test]
    fn an_id_is_taken_while_its_owner_may_live() {
        let (_, mut sessions) = three();
        assert!(sessions.is_taken(NodeId(2), at(2)) && !sessions.is_taken(NodeId(2), at(3)));
        sessions.on_heartbeat(&heartbeat(2), at(2));
        assert!(sessions.is_taken(NodeId(2), at(10)) && !sessions.is_taken(NodeId(2), at(11)));
        assert!(!sessions.is_taken(NodeId(1), at(0)), "this process is the only one of its id");
        sessions.on_heartbeat(&heartbeat(1), at(1));
        assert!(sessions.is_taken(NodeId(1), at(60)), "and no other one takes it");
    }
}
