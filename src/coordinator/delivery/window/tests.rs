use ottla_protocol::acknowledge::AcknowledgeType::*;

use super::acquire::{Demand, LogBatch};
use super::*;
use crate::delivery::acknowledgement::AcknowledgeError::*;

const RULES: Rules = Rules {
    delivery_limit: 5,
    locks_max: 100,
    lock_duration: Duration::from_secs(30),
    may_renew: true,
    has_dead_letters: false,
    backoff: None,
};

struct Queue {
    window: Window,
    stored: StoredState,
    log: Vec<LogBatch>,
    rules: Rules,
    is_exact: bool,
    now: Instant,
}

impl Queue {
    fn new(batches: i64, size: i64) -> Queue {
        let batch = |at| LogBatch { offsets: at * size..(at + 1) * size, is_skipped: false };
        let (stored, log) = (StoredState::new(0, 0), (0..batches).map(batch).collect());
        let window = Window::load(&stored, &RULES, Instant::default());
        Queue { window, stored, log, rules: RULES, is_exact: false, now: Instant::default() }
    }

    fn fetch(&mut self, member: &str, records_max: i64) -> Vec<(Range<i64>, i16)> {
        let Some(wanted) = self.window.wanted(records_max, &self.rules) else { return vec![] };
        let read = &self.log[self.log.partition_point(|it| it.offsets.end <= wanted.start)..];
        let (member, is_exact) = (Text::new(member), self.is_exact);
        let demand =
            Demand { member, records_max, is_exact, range_records: 500, has_others: false };
        let got = self.window.acquire(&demand, (wanted.start, read), &self.rules, self.now);
        got.into_iter().map(|it| (it.offsets, it.delivery_count)).collect()
    }

    fn ack(
        &mut self,
        member: &str,
        all: &[(Range<i64>, AcknowledgeType)],
    ) -> Result<WriteId, AcknowledgeError> {
        let all = Vec::from_iter(all.iter().map(|it| Acknowledgement::new(it.0.clone(), it.1)));
        Acknowledgement::check_all(&all, true)?;
        self.window.acknowledge(&Text::new(member), &all, &self.rules, self.now)
    }

    fn write(&mut self) {
        self.stored.merge(&self.window.begin_write().unwrap());
        self.window.on_written();
    }

    fn wait(&mut self, seconds: u64) {
        self.now = self.now.after(Duration::from_secs(seconds));
        self.window.on_time(&self.rules, self.now);
    }
}

#[test]
fn a_fetch_is_rounded_up_to_its_batch_unless_it_is_exact() {
    let mut queue = Queue::new(3, 10);
    assert_eq!(queue.fetch("a", 5), [(0..10, 1)]);
    queue.is_exact = true;
    assert_eq!([queue.fetch("a", 5), queue.fetch("b", 7)], [[(10..15, 1)], [(15..22, 1)]]);
    assert_eq!(Queue::new(1, 1 << 30).fetch("a", 1), [(0..20_100, 1)]);
}

#[test]
fn the_window_moves_only_when_its_first_record_is_complete_and_stored() {
    let mut queue = Queue::new(20, 10);
    assert_eq!(queue.fetch("a", 500), [(0..100, 1)]);
    queue.ack("a", &[(1..100, Accept)]).unwrap();
    queue.write();
    assert_eq!((queue.fetch("b", 10), queue.stored.complete_count()), (vec![], 99));
    queue.wait(30);
    assert_eq!(queue.fetch("b", 10), [(0..1, 2)]);
    queue.ack("b", &[(0..1, Accept)]).unwrap();
    let repeated = queue.ack("b", &[(0..1, Accept)]).unwrap();
    assert!(queue.fetch("b", 10).is_empty() && queue.window.written() < repeated);
    queue.write();
    assert!(queue.window.written() == repeated && queue.window.is_idle(&RULES));
    assert_eq!(queue.fetch("b", 10), [(100..110, 1)]);
}

#[test]
fn a_refused_acknowledgement_changes_nothing() {
    let mut queue = Queue::new(3, 10);
    queue.fetch("a", 10);
    queue.fetch("b", 10);
    queue.rules.may_renew = false;
    let before = queue.window.clone();
    for (second, error) in [
        ((5..11, Accept), NotHeld(10)),
        ((2..4, Accept), NotHeld(2)),
        ((1..4, Accept), Malformed),
        ((5..i64::MAX, Accept), BeyondWindow(i64::MAX - 1)),
        ((5..6, Renew), RenewalDisabled),
    ] {
        assert_eq!(queue.ack("a", &[(0..3, Accept), second]), Err(error));
        assert_eq!(queue.window, before);
    }
}

#[test]
fn a_renewal_gives_a_whole_new_lock_and_needs_no_write() {
    let mut queue = Queue::new(1, 10);
    queue.fetch("a", 10);
    queue.wait(29);
    let write = queue.ack("a", &[(0..4, Renew)]).unwrap();
    assert_eq!(queue.window.written(), write);
    queue.wait(29);
    assert_eq!(queue.fetch("b", 10), [(4..10, 2)]);
    queue.wait(1);
    assert_eq!(queue.fetch("b", 10), [(0..4, 2)]);
}

#[test]
fn a_record_that_always_fails_takes_no_other_to_the_limit() {
    for (batches, size) in [(1, 16), (16, 1)] {
        let (mut queue, mut sizes) = (Queue::new(batches, size), Vec::new());
        while let [(offsets, _)] = &queue.fetch("a", 100)[..] {
            sizes.push(length(offsets));
            let kind = if offsets.contains(&3) { Release } else { Accept };
            queue.ack("a", &[(offsets.clone(), kind)]).unwrap();
        }
        assert_eq!(sizes[..6], [16, 16, 16, 8, 1, 1]);
        assert_eq!((queue.window.start(), queue.window.take_counts().dropped.records), (16, 1));
    }
}

#[test]
fn a_new_leader_delivers_the_holes_between_the_stored_ranges() {
    let mut queue = Queue::new(3, 10);
    queue.fetch("a", 30);
    queue.ack("a", &[(10..20, Accept), (20..25, Release)]).unwrap();
    queue.write();
    queue.window = Window::load(&queue.stored, &RULES, queue.now);
    assert_eq!(queue.fetch("b", 30), [(0..10, 1), (20..25, 2), (25..30, 1)]);
}

#[test]
fn aborted_and_compacted_records_are_complete_without_a_delivery() {
    let mut queue = Queue::new(4, 10);
    queue.fetch("a", 10);
    queue.window.on_session_ended(&"a".into(), &RULES, queue.now);
    queue.log[2].is_skipped = true;
    queue.log.remove(0);
    assert_eq!(queue.fetch("a", 100), [(10..20, 1), (30..40, 1)]);
    queue.ack("a", &[(10..20, Accept)]).unwrap();
    assert_eq!(queue.window.start(), 30);
}

#[test]
fn a_record_waits_for_its_dead_letter_and_the_letter_for_the_write() {
    let mut queue = Queue::new(1, 2);
    queue.rules.has_dead_letters = true;
    queue.fetch("a", 2);
    queue.ack("a", &[(0..1, Reject), (1..2, Accept)]).unwrap();
    assert_eq!(queue.window.due_letters().count(), 0);
    queue.write();
    queue.window = Window::load(&queue.stored, &queue.rules, queue.now);
    queue.window.skip(0..2, Absence::Deleted);
    let due = queue.window.due_letters().next().unwrap();
    assert_eq!((&due.offsets, due.cause, queue.window.start()), (&(0..1), Cause::Rejected, 0));
    queue.window.on_letters_written(&due);
    assert_eq!(queue.window.start(), 2);
}

#[test]
fn a_lowered_limit_is_not_passed() {
    let mut queue = Queue::new(2, 10);
    for _ in 0..2 {
        queue.fetch("a", 10);
        queue.wait(30);
    }
    queue.rules.delivery_limit = 2;
    assert_eq!(queue.fetch("a", 10), [(10..20, 1)]);
}

#[test]
fn a_record_that_is_given_back_keeps_its_attempt_and_needs_no_write() {
    let mut queue = Queue::new(1, 10);
    for _ in 0..2 * RULES.delivery_limit {
        assert_eq!(queue.fetch("a", 10), [(0..10, 1)]);
        queue.ack("a", &[(0..10, GiveBack)]).unwrap();
        assert!(!queue.window.wants_write());
    }
}

#[test]
fn each_record_that_nobody_will_process_is_counted_once() {
    let mut queue = Queue::new(5, 10);
    queue.fetch("a", 10);
    queue.ack("a", &[(2..4, Reject), (4..9, Accept), (9..10, Release)]).unwrap();
    queue.window.skip(0..20, Absence::Deleted);
    queue.log[3].is_skipped = true;
    queue.log.drain(..3);
    assert_eq!(queue.fetch("a", 10), [(40..50, 1)]);

    let Counts { dropped, deleted, compacted, .. } = queue.window.take_counts();
    assert_eq!([dropped, deleted, compacted], [2..4, 9..20, 20..30].each_ref().map(Loss::of));
}

const BACKOFF: Backoff = Backoff { first: Duration::from_secs(10), max: Duration::from_secs(30) };

#[test]
fn a_delay_doubles_up_to_its_maximum_and_outlasts_the_leader() {
    let mut queue = Queue::new(1, 1);
    queue.rules.backoff = Some(BACKOFF);
    queue.fetch("a", 1);

    for (attempt, seconds) in (2..).zip([10, 20, 30, 30]) {
        queue.ack("a", &[(0..1, Release)]).unwrap();
        queue.write();
        if attempt == 3 {
            queue.window = Window::load(&queue.stored, &queue.rules, queue.now);
        }

        queue.wait(seconds - 1);
        assert_eq!(queue.fetch("a", 1), []);
        queue.wait(1);
        assert!(!queue.window.is_idle(&queue.rules));
        assert_eq!(queue.fetch("a", 1), [(0..1, attempt)]);
    }
}

#[test]
fn records_pass_a_delayed_one_until_too_many_are_delayed() {
    for (answer, reached) in [(Accept, 30_000), (Release, EXEMPT_MAX as i64 + RULES.locks_max)] {
        let mut queue = Queue::new(300, 100);
        queue.rules.backoff = Some(BACKOFF);
        while let [(offsets, _)] = &queue.fetch("a", 100)[..] {
            let answer = if offsets.start == 0 { Release } else { answer };
            queue.ack("a", &[(offsets.clone(), answer)]).unwrap();
            queue.write();
        }
        assert_eq!(queue.window.start()..queue.window.end(), 0..reached);

        queue.rules.backoff = None;
        queue.wait(0);
        assert_eq!(queue.fetch("a", 100), [(0..100, 2)]);
    }
}

#[test]
fn a_pause_extends_only_the_locks_of_its_member() {
    let mut queue = Queue::new(2, 10);
    queue.fetch("a", 10);
    queue.fetch("b", 10);
    queue.window.extend_locks(&"a".into(), Duration::from_secs(5));

    queue.wait(34);
    assert_eq!(queue.fetch("c", 20), [(10..20, 2)]);
    queue.wait(1);
    assert_eq!(queue.fetch("c", 20), [(0..10, 2)]);
}
