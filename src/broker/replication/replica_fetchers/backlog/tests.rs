//! A fetcher that is far behind, with a model of its disk and of its distance.

use super::*;

const MIB: usize = 1 << 20;
const LIMITS: BacklogLimits = BacklogLimits {
    partition_bytes: MIB,
    response_bytes: 10 * MIB,
    sync_time: Duration::ZERO,
    ahead: Ahead::Freely,
    is_live: true,
};

#[derive(Clone, Copy)]
struct Setting {
    megabytes: f64,
    /// What a sync takes beyond the time of its bytes.
    latency_ms: u64,
    round_trip_ms: u64,
    limits: BacklogLimits,
}

const VOLUME: Setting =
    Setting { megabytes: 125.0, latency_ms: 5, round_trip_ms: 1, limits: LIMITS };

/// The second half of a copy.
#[derive(Debug, Default)]
struct Copied {
    megabytes: f64,
    largest_response: usize,
    longest_sync: Duration,
    longest_pause: Duration,
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// An end is the time at which it is durable.
fn copy(backlog: &mut Backlog<Instant>, begun: Instant, setting: Setting) -> Copied {
    let half = Duration::from_secs(10);
    let mut copied = Copied::default();
    let mut now = begun;
    let mut written_at = begun;

    while now.since(begun) < 2 * half {
        let paused_at = now;
        let demand = loop {
            match backlog.next_step(setting.limits, |end| *end <= now, now) {
                Step::WaitFor { end, time_max } => {
                    now = time_max.map_or(end, |time_max| end.min(now.after(time_max)));
                }
                Step::Fetch(demand) => break demand,
            }
        };
        let pause = now.since(paused_at);

        let bytes = match demand {
            Demand::Any { bytes } => bytes,
            Demand::Little { .. } => 0,
        };
        let begun_at = now;
        now = now.after(ms(setting.round_trip_ms));

        if bytes > 0 {
            let writing = Duration::from_secs_f64(bytes as f64 / setting.megabytes / 1e6);
            written_at = written_at.max(now).after(writing);
        }
        let durable_at = written_at.after(ms(setting.latency_ms));
        backlog.on_round(Round { ends: vec![durable_at], bytes, demand, begun_at, ended_at: now });

        if now.since(begun) >= half {
            copied.megabytes += bytes as f64 / 1e6 / half.as_secs_f64();
            copied.largest_response = copied.largest_response.max(bytes);
            copied.longest_sync = copied.longest_sync.max(durable_at.since(now));
            copied.longest_pause = copied.longest_pause.max(pause);
        }
    }
    copied
}

fn copy_anew(setting: Setting) -> Copied {
    copy(&mut Backlog::default(), Instant::default(), setting)
}

fn round(end: u32, bytes: usize, demand: Demand) -> Round<u32> {
    Round {
        ends: vec![end],
        bytes,
        demand,
        begun_at: Instant::default(),
        ended_at: Instant::default(),
    }
}

/// The step while nothing is durable.
fn step(backlog: &mut Backlog<u32>, limits: BacklogLimits, at_ms: u64) -> Step<u32> {
    backlog.next_step(limits, |_| false, Instant(ms(at_ms)))
}

const WHOLE: Demand = Demand::Any { bytes: 10 * MIB };
const LITTLE: Demand = Demand::Little { bytes: 10 * MIB };
const WAIT: Step<u32> = Step::WaitFor { end: 1, time_max: None };

#[test]
fn a_slow_disk_is_busy_with_a_short_queue_and_the_live_fetcher_pauses_briefly() {
    for (megabytes, latency_ms) in [(40.0, 5), (125.0, 5), (150.0, 20)] {
        let copied = copy_anew(Setting { megabytes, latency_ms, ..VOLUME });

        assert!(copied.megabytes > 0.9 * megabytes, "{copied:?}");
        assert!(copied.longest_sync < 2 * SYNC_TIME_WANTED, "{copied:?}");
        assert!(copied.longest_pause <= ms(12), "{copied:?}");
    }
}

#[test]
fn a_disk_with_a_long_latency_keeps_whole_responses() {
    for is_live in [true, false] {
        let limits = BacklogLimits { sync_time: ms(30), is_live, ..LIMITS };
        let copied = copy_anew(Setting { latency_ms: 150, limits, ..VOLUME });

        let two_whole_per_sync = 2.0 * 10.48 / (0.15 + 10.48 / VOLUME.megabytes);
        assert!(copied.megabytes > 0.9 * two_whole_per_sync, "{copied:?}");
    }
}

#[test]
fn a_quick_disk_gets_whole_responses_at_any_distance() {
    for round_trip_ms in [10, 30, 300] {
        let copied = copy_anew(Setting { megabytes: 2000.0, round_trip_ms, ..VOLUME });

        let whole = LIMITS.response_bytes as f64 / 1e3 / round_trip_ms as f64;
        assert!(copied.megabytes > 0.95 * whole, "{copied:?}");
    }
}

#[test]
fn a_distant_leader_keeps_a_slow_disk_busy() {
    for (megabytes, round_trip_ms) in [(125.0, 30), (40.0, 30), (40.0, 150)] {
        for is_live in [true, false] {
            let limits = BacklogLimits { is_live, ..LIMITS };
            let copied = copy_anew(Setting { megabytes, round_trip_ms, limits, ..VOLUME });
            assert!(copied.megabytes > 0.95 * megabytes, "{round_trip_ms} ms: {copied:?}");
        }
    }
}

#[test]
fn responses_shrink_to_one_partition_and_grow_again() {
    let mut backlog = Backlog::default();
    let slow = copy(&mut backlog, Instant::default(), Setting { megabytes: 5.0, ..VOLUME });
    assert_eq!(slow.largest_response, LIMITS.partition_bytes);

    let later = Instant(Duration::from_secs(60));
    let quick = copy(&mut backlog, later, Setting { megabytes: 2000.0, ..VOLUME });
    assert_eq!(quick.largest_response, LIMITS.response_bytes);
}

#[test]
fn only_a_live_fetcher_asks_for_little() {
    let mut backlog = Backlog::default();
    backlog.on_round(round(1, 10 * MIB, WHOLE));
    assert_eq!(step(&mut backlog, LIMITS, 0), Step::Fetch(WHOLE));

    backlog.on_round(round(2, 10 * MIB, WHOLE));
    assert_eq!(step(&mut backlog, LIMITS, 1), Step::WaitFor { end: 1, time_max: Some(ms(4)) });
    assert_eq!(step(&mut backlog, LIMITS, 5), Step::Fetch(LITTLE));
    assert_eq!(step(&mut backlog, BacklogLimits { is_live: false, ..LIMITS }, 5), WAIT);
    assert_eq!([WHOLE, LITTLE].map(Demand::to_max_bytes), [10 << 20, -(10 << 20)]);
}

#[test]
fn little_does_not_keep_the_bulk_out_and_is_bounded_too() {
    let mut backlog = Backlog::default();
    for end in 1..=5 {
        backlog.on_round(round(end, 5 * MIB, LITTLE));
        assert_eq!(step(&mut backlog, LIMITS, 0), Step::Fetch(WHOLE));
    }

    backlog.on_round(round(6, 5 * MIB, LITTLE));
    assert_eq!(step(&mut backlog, LIMITS, 0), WAIT);
}

#[test]
fn a_fetcher_whose_disk_hangs_stops() {
    let mut backlog = Backlog::default();
    backlog.on_round(round(1, 100, WHOLE));
    assert_eq!(step(&mut backlog, LIMITS, 999), Step::Fetch(WHOLE));
    assert_eq!(step(&mut backlog, LIMITS, 1000), WAIT);
}

#[test]
fn with_other_leaders_a_fetcher_gets_no_further_ahead_than_they_understand() {
    let mut backlog = Backlog::default();
    let with = |ahead| BacklogLimits { ahead, ..LIMITS };
    backlog.on_round(round(1, 100, WHOLE));
    assert_eq!(step(&mut backlog, with(Ahead::Never), 0), WAIT);
    assert_eq!(step(&mut backlog, with(Ahead::OneRound), 0), Step::Fetch(WHOLE));

    backlog.on_round(round(2, 100, WHOLE));
    assert_eq!(step(&mut backlog, with(Ahead::OneRound), 0), WAIT);
}
