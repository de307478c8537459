//! A leader whose tiered log is a prefix of what the store has goes on at the store's end. The store has only committed
//! records, so that saves those which an unclean election or a lost disk would drop.
//!
//! The first append would make the logs diverge. So an unclean leader serves nothing until it has read the manifest.

use std::io;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_base::types::{Instant, LeaderEpoch, Offset};
use ottla_metadata::topic::{LeaderRecoveryState, PartitionRegistration};

use crate::partition::replica::LeadershipError;
use crate::partition::replication::PendingTruncation;
use crate::partition::{Partition, State};

impl State {
    /// To be called before the replica gets the registration.
    pub(super) fn await_store_end(&mut self, registration: &PartitionRegistration, until: Instant) {
        if registration.leader_epoch <= self.replica.leader_epoch() {
            return;
        }

        if let Some(remote) = &mut self.remote {
            remote.awaited_until = None;
        }
        if self.config.is_tiered()
            && registration.leader_recovery_state == LeaderRecoveryState::Recovering
            && !registration.awaits_peer()
        {
            self.remote.get_or_insert_default().awaited_until = Some(until);
        }
    }

    /// Fails while the end of this leader's log may still jump.
    pub(super) fn check_store_end(&self) -> Result<(), LeadershipError> {
        let Some(remote) = self.remote.as_ref().filter(|_| self.replica.is_leader()) else {
            return Ok(());
        };
        let epoch = self.replica.leader_epoch();

        let waits = self.config.is_tiered()
            && self.tier().is_none()
            && remote.awaited_until.is_some_and(|end| {
                self.log.end() == Offset(0) || self.log.env().clock().now() < end
            });
        let skips = self.truncation.as_ref().is_some_and(|pending| pending.leader_epoch == epoch);
        if waits || skips { Err(LeadershipError::NotLeader(epoch)) } else { Ok(()) }
    }
}

impl Partition {
    /// Whether this replica leads in `epoch`, and the end of its log will not jump any more. It is
    /// false while the partition is locked, because its disk may hang.
    pub fn has_recovered(&self, epoch: LeaderEpoch) -> bool {
        self.try_lock().is_some_and(|state| {
            state.check_readable(epoch).is_ok() && state.check_store_end().is_ok()
        })
    }

    /// To be called again and again while the store is known to be ahead of this cluster.
    pub fn await_store(&self) {
        let mut state = self.lock();
        if state.config.is_tiered() {
            state.remote.get_or_insert_default().awaited_until =
                Some(self.env.clock().now().after(self.env.duration(Bound::StoreEndWait)));
        }
    }

    /// Stops all appends, if the log still ends at `end`. The checkpoints must be written before `skip_to`, and
    /// `end_skip` must follow.
    pub(crate) fn begin_skip(self: &Arc<Self>, leader_epoch: LeaderEpoch, end: Offset) -> bool {
        let mut state = self.lock();
        if state.check_readable(leader_epoch).is_err()
            || state.log.end() != end
            || state.truncation.is_some()
        {
            return false;
        }

        state.remote.get_or_insert_default();
        state.truncation = Some(Box::new(PendingTruncation {
            leader_epoch,
            end_min: Offset(0),
            log_start: Some(end),
        }));
        self.mark_changed(&mut state);
        true
    }

    /// Empties the log, and has it go on at `start`. Returns when that is durable.
    pub(crate) async fn skip_to(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        start: Offset,
    ) -> io::Result<()> {
        let Some(_stays) = self.hold_directory() else { return Ok(()) };
        let _alone = self.hold_segments().await;
        self.leave_journal().await?;

        {
            let mut state = self.lock();
            if state.check_readable(epoch).is_err() {
                return Ok(());
            }
            assert!(state.log.end() < start, "the store has all records of the log");

            self.restart_log(&mut state, start, self.env.clock().wall_ms())
                .inspect_err(|error| self.take_offline_if_failed(&state, error))?;
            state.log.begin_epoch(epoch).expect("an empty log takes any epoch");
            state.tier_mut().into_iter().for_each(|tier| tier.on_skipped_to(start));
            self.on_truncated(&mut state);
        }
        self.wait_until_truncation_flushed().await;
        Ok(())
    }

    pub(crate) fn end_skip(self: &Arc<Self>, epoch: LeaderEpoch) {
        let mut state = self.lock();
        state.truncation.take_if(|pending| pending.leader_epoch == epoch);
        self.mark_changed(&mut state);
    }
}
