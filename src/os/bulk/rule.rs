//! How many bytes of bulk work a device may have under way. Pure.
//!
//! The limit follows one signal, the time of the small syncs that it protects. It falls while they
//! take too long, and rises otherwise. So the rule needs no model of the device, and one whose
//! syncs do not wait for its bulk work is never limited.

use std::time::Duration;

use ottla_base::types::Instant;

const KIB: u64 = 1 << 10;

/// A small sync may always take this long.
const TOLERATED_MIN: Duration = Duration::from_millis(6);
/// On a slower device it may take this many of its syncs without bulk work, because a disk that
/// seeks needs long pieces. If the device was never idle, this many of those at the lowest limit.
const TOLERATED_IDLE_SYNCS: u32 = 5;
const TOLERATED_BUSY_SYNCS: u32 = 2;
/// So many slow syncs in a row, with hardly any bulk work beside them, show a slow device.
const SLOW_SYNCS_MIN: u32 = 4;

/// Bulk work must go on, however much the syncs suffer.
const LIMIT_MIN: u64 = 512 * KIB;
const LIMIT_MAX: u64 = 64 << 20;
/// The limit is set again after syncs have come for this long.
const PERIOD: Duration = Duration::from_millis(100);
/// One period multiplies the limit by at most this.
const GROWTH_MAX: f64 = 1.5;

/// So many pieces fill the limit. The others keep the device busy while one ends.
const PIECES: u64 = 3;
/// A cloud's volume counts operations, too, and a small one costs as much as these bytes.
const COST_MIN: u64 = 32 * KIB;

/// Bulk work goes in pieces until no small sync has come for this long.
const IN_FORCE_FOR: Duration = Duration::from_secs(10);
/// Pieces that let no other begin or end for this long hang, as on a bad sector.
const HANGING: Duration = Duration::from_secs(1);

/// Space is freed this many times as fast as bulk work can fill it.
const FREEING_FACTOR: f64 = 8.0;

#[derive(Debug)]
pub(super) struct BulkRule {
    limit: u64,
    /// The cost of the pieces that have begun and not ended.
    under_way: u64,
    /// When a piece last began or ended.
    changed_at: Instant,

    last_sync_at: Option<Instant>,
    period: Option<Period>,
    /// When the small syncs last took too long.
    delayed_at: Option<Instant>,
    /// The last run that was long enough, until a sync is quick again.
    slowness: Option<SlowRun>,
    current_run: Option<SlowRun>,
}

/// Syncs in a row that took too long, although a lower limit could not have helped them.
#[derive(Clone, Copy, Debug)]
struct SlowRun {
    syncs: u32,
    quickest: Duration,
    was_idle: bool,
}

/// The small syncs since the limit was last set.
#[derive(Debug)]
struct Period {
    begun: Instant,
    /// The most bulk work beside any of them.
    beside: u64,
    /// The sums of their times in seconds, and of the squares of these.
    seconds: f64,
    squares: f64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SmallSync {
    pub begun: Instant,
    pub ended: Instant,
    /// What `under_way` said when the sync began.
    pub beside: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// A piece of so many bytes has begun.
    Piece(u64),
    /// Ask again when a piece or a small sync has ended, and at this time at the latest.
    WaitUntil(Instant),
    /// All the bytes may go, and are not counted.
    Unlimited,
}

impl BulkRule {
    pub fn new() -> BulkRule {
        BulkRule {
            limit: LIMIT_MAX,
            under_way: 0,
            changed_at: Instant(Duration::ZERO),
            last_sync_at: None,
            period: None,
            delayed_at: None,
            slowness: None,
            current_run: None,
        }
    }

    /// Whether bulk work must go in pieces. Otherwise it has the device to itself.
    pub fn is_in_force(&self, now: Instant) -> bool {
        self.last_sync_at.is_some_and(|last| now.since(last) < IN_FORCE_FOR)
    }

    pub fn under_way(&self) -> u64 {
        self.under_way
    }

    pub fn admit(&mut self, wanted: u64, now: Instant) -> Admission {
        assert!(wanted > 0, "a piece has bytes");

        // A lone task gets a longer piece, because nothing else keeps the device busy.
        let shares = if self.under_way == 0 { PIECES - 1 } else { 1 };
        let share = shares * self.limit / PIECES;
        let bytes = wanted.min(share - share % COST_MIN);

        if self.under_way + cost_of(bytes) <= self.limit {
            self.under_way += cost_of(bytes);
            self.changed_at = now;
            return Admission::Piece(bytes);
        }

        let hangs_from = self.changed_at.after(HANGING);
        if now < hangs_from { Admission::WaitUntil(hangs_from) } else { Admission::Unlimited }
    }

    /// To be called once for each piece that has begun.
    pub fn on_piece_ended(&mut self, bytes: u64, now: Instant) {
        assert!(cost_of(bytes) <= self.under_way, "a piece ends once");
        self.under_way -= cost_of(bytes);
        self.changed_at = now;
    }

    pub fn on_small_sync(&mut self, sync: SmallSync) {
        let time = sync.ended.since(sync.begun);
        let beside = sync.beside.max(self.under_way);
        self.last_sync_at = Some(sync.ended);
        self.learn_slowness(time, beside);

        let empty = Period { begun: sync.begun, beside: 0, seconds: 0.0, squares: 0.0 };
        let period = self.period.get_or_insert(empty);
        period.beside = period.beside.max(beside);
        period.seconds += time.as_secs_f64();
        period.squares += time.as_secs_f64().powi(2);

        if let Some(period) = self.period.take_if(|it| sync.ended.since(it.begun) >= PERIOD) {
            self.set_limit(&period, sync.ended);
        }
    }

    fn learn_slowness(&mut self, time: Duration, beside: u64) {
        self.slowness = self.slowness.filter(|_| time > TOLERATED_MIN);
        if let Some(slowness) = &mut self.slowness {
            slowness.quickest = slowness.quickest.min(time);
        }

        // A sync behind a longer queue must not count, or that queue would justify itself.
        let earlier = self.current_run.take();
        if time <= self.tolerated_time() || beside > LIMIT_MIN {
            return;
        }

        let mut run = earlier.unwrap_or(SlowRun { syncs: 0, quickest: time, was_idle: true });
        run.syncs += 1;
        run.quickest = run.quickest.min(time);
        run.was_idle &= beside == 0;

        if run.syncs < SLOW_SYNCS_MIN {
            self.current_run = Some(run);
        } else {
            self.slowness = Some(run);
        }
    }

    fn set_limit(&mut self, period: &Period, now: Instant) {
        let time = period.time_met();
        let tolerated = self.tolerated_time();
        if time > tolerated {
            self.delayed_at = Some(now);
        }

        // Only the part of the limit that was in use has been tried. The root damps each step,
        // because the next syncs still meet pieces of the old limit.
        let tried = self.limit.min(PIECES * period.beside);
        let factor = tolerated.div_duration_f64(time).sqrt().min(GROWTH_MAX);
        let fitting = ((tried as f64 * factor) as u64).clamp(LIMIT_MIN, LIMIT_MAX);

        if time <= tolerated {
            self.limit = self.limit.max(fitting);
        } else if period.beside > 0 {
            self.limit = fitting;
        }
    }

    /// The least pause after `bytes` of a file were freed. A file system may pass that on to the
    /// device later, so freeing cannot go in pieces, and a delayed sync is all that shows its cost.
    pub fn pause_after_freeing(&self, bytes: u64, now: Instant) -> Duration {
        if self.delayed_at.is_none_or(|at| now.since(at) >= IN_FORCE_FOR) {
            return Duration::ZERO;
        }

        // A device that delays its syncs moves about what is under way in the tolerated time.
        let moved = self.under_way.max(LIMIT_MIN);
        TOLERATED_MIN.mul_f64(bytes as f64 / moved as f64 / FREEING_FACTOR)
    }

    fn tolerated_time(&self) -> Duration {
        match self.slowness {
            None => TOLERATED_MIN,
            Some(run) if run.was_idle => TOLERATED_IDLE_SYNCS * run.quickest,
            Some(run) => TOLERATED_BUSY_SYNCS * run.quickest,
        }
    }
}

impl Period {
    /// The mean time of the sync that a write meets, so each sync weighs as much as it lasts. A
    /// throttled volume lets many syncs pass at once, and then holds one back for long.
    fn time_met(&self) -> Duration {
        Duration::try_from_secs_f64(self.squares / self.seconds).unwrap_or_default()
    }
}

fn cost_of(bytes: u64) -> u64 {
    bytes.max(COST_MIN)
}

#[cfg(test)]
mod tests;
