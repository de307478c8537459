use ottla_base::types::Instant;
use ottla_storage::log::txn_marker::TxnMarker;

use super::*;
use crate::delivery::stored::{ACKNOWLEDGED, Outcome};
use crate::runtime::{InTransaction, Journal, Moment, Shard};

const CONFIG: ShareStateConfig = ShareStateConfig { updates_per_snapshot: 3, prune_interval_ms: 1 };
const EPOCHS: Epochs = Epochs { state: 2, leader: 5 };

struct Log(Vec<Record>);

impl Journal for Log {
    fn append(&mut self, new: Vec<Record>, _: Option<InTransaction>) -> Result<Offset, WriteError> {
        self.0.extend(new);
        Ok(Offset(self.0.len() as i64))
    }

    fn append_marker(&mut self, _: &TxnMarker) -> Result<Offset, WriteError> {
        Err(WriteError::NotInTransaction)
    }
}

fn key() -> ShareKey {
    ShareKey { group: "a:b".into(), topic: TopicId([7; 16]), partition: 3 }
}

/// Runs `test` on a state that a leader has read. The log from the returned offset on must give the same state.
fn check(test: impl FnOnce(&mut ShareStates, &ShareKey, &mut ShareContext<'_>) -> Offset) {
    let (mut shard, mut log) = (Shard::new(ShareStates::default(), CONFIG), Log(Vec::new()));
    let moment = Moment { now: Instant::default(), wall_ms: 0 };
    let decided = shard.on_event(moment, &mut log, |states, ctx| {
        states.initialize(&key(), (EPOCHS.state, 0), ctx).unwrap();
        states.read(&key(), EPOCHS.leader, ctx).unwrap();
        test(states, &key(), ctx)
    });
    let mut replayed = ShareStates::default();
    for record in log.0.drain(decided.output.0 as usize..) {
        replayed.replay(Offset(0), record).unwrap();
    }
    let view = |states: &ShareStates| states.get(&key()).map(|it| (it.epochs, it.stored.clone()));
    assert_eq!(view(&replayed), view(shard.machine()));
}

fn accepted(start: i64, offsets: impl IntoIterator<Item = i64>) -> StoredState {
    let (mut write, state) = (StoredState::new(start, 1), ACKNOWLEDGED);
    offsets.into_iter().for_each(|at| write.add(at..at + 1, Outcome { delivery_count: 1, state }));
    write
}

#[test]
fn a_key_is_read_as_it_is_written() {
    assert_eq!(ShareKey::parse(&key().to_string()), Some(key()));
    assert_eq!(["", "g", "g:t:0"].map(ShareKey::parse), [None, None, None]);
}

#[test]
fn a_writer_is_fenced_by_its_successor_and_by_a_new_state_with_the_same_epoch() {
    check(|states, key, ctx| {
        let write = &accepted(1, [4]);
        states.read(key, 6, ctx).unwrap();
        assert_eq!(states.write(key, EPOCHS, write, ctx), Err(ErrorCode::FencedLeaderEpoch));
        states.delete(key, ctx).unwrap();
        assert_eq!(states.write(key, EPOCHS, write, ctx), Err(ErrorCode::InvalidRequest));
        states.initialize(key, (EPOCHS.state, 0), ctx).unwrap();
        assert_eq!(states.write(key, EPOCHS, write, ctx), Err(ErrorCode::FencedStateEpoch));
        Offset(0)
    });
}

#[test]
fn a_late_repetition_of_an_initialization_resets_nothing() {
    check(|states, key, ctx| {
        (1..9).for_each(|at| states.write(key, EPOCHS, &accepted(at, []), ctx).unwrap());
        for (requested, start) in [((2, 0), 8), ((2, UNSET), 8), ((2, 4), 4), ((3, 0), 0)] {
            states.initialize(key, requested, ctx).unwrap();
            assert_eq!(states.summary(key).start_offset, start);
        }
        assert_eq!(states.initialize(key, (2, 0), ctx), Err(ErrorCode::FencedStateEpoch));
        Offset(0)
    });
}

#[test]
fn pruning_leaves_one_snapshot_of_an_idle_state_and_none_of_a_deleted_topic() {
    for exists in [true, false] {
        check(|states, key, ctx| {
            states.write(key, EPOCHS, &accepted(1, [4, 6]), ctx).unwrap();
            let starts = [(); 3].map(|()| {
                states.on_timer((), ctx);
                states.prune(|_| exists, ctx).unwrap()
            });
            assert_eq!((starts[0], starts[1]), (Offset(0), starts[2]));
            assert_eq!(ctx.log_end().0 - starts[2].0, i64::from(exists));
            starts[2]
        });
    }
}

#[test]
fn a_state_does_not_outgrow_its_snapshot() {
    check(|states, key, ctx| {
        let write = accepted(0, (0..=RANGES_MAX as i64).map(|at| 2 * at));
        assert_eq!(states.write(key, EPOCHS, &write, ctx), Err(ErrorCode::InvalidRequest));
        Offset(0)
    });
}
