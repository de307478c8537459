//! The rule on models of devices of all proportions.

use super::*;

const MS: Duration = Duration::from_millis(1);
const START: Instant = Instant(Duration::ZERO);
/// What a consumer reads at once.
const READ_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy)]
struct Device {
    /// Each serves its own queue in order.
    spindles: usize,
    bytes_per_second: f64,
    /// Each call keeps its spindle busy for this time, and for its transfer.
    seek: Duration,
    /// A call is reported so much later, while its spindle goes on.
    read_latency: Duration,
    sync_latency: Duration,
    /// Syncs end in the cache of a controller, and reach no spindle.
    has_battery: bool,
    /// A throttle gives the bytes of each such time at its beginning, and none after them.
    throttle: Option<Duration>,
}

const CLOUD: Device = Device {
    spindles: 1,
    bytes_per_second: 125e6,
    seek: Duration::ZERO,
    read_latency: MS,
    sync_latency: MS,
    has_battery: false,
    throttle: None,
};
const NVME: Device = Device {
    bytes_per_second: 3e9,
    read_latency: Duration::from_micros(100),
    sync_latency: Duration::from_micros(100),
    ..CLOUD
};
const HARD_DISK: Device = Device {
    bytes_per_second: 150e6,
    seek: Duration::from_millis(8),
    read_latency: Duration::ZERO,
    sync_latency: Duration::ZERO,
    ..CLOUD
};
const SLOW_READS: Device =
    Device { read_latency: Duration::from_millis(50), has_battery: true, ..NVME };

#[derive(Clone, Copy)]
struct Load {
    /// Each always has more to do, and asks for `wanted` bytes.
    workers: usize,
    wanted: u64,
    /// So many pieces at the beginning never end.
    hanging: usize,
    /// Between two small syncs. `None` if there are none.
    pause: Option<Duration>,
}

const BUSY: Load = Load { workers: 12, wanted: READ_BYTES, hanging: 0, pause: Some(MS) };

struct Outcome {
    /// Of what the same work moves without any small sync.
    share: f64,
    /// Of all but the slowest hundredth.
    sync_time: Duration,
}

enum Call {
    Bulk { bytes: u64, is_piece: bool },
    Sync { begun: Instant, beside: u64 },
}

struct Model<'a> {
    rule: &'a mut BulkRule,
    device: Device,
    now: Instant,
    free_at: Vec<Instant>,
    calls: Vec<(Instant, Call)>,
    chance: u64,
}

impl Model<'_> {
    /// When a spindle has done a call that begins now.
    fn enqueue(&mut self, bytes: u64) -> Instant {
        self.chance = self.chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let free_at = &mut self.free_at[(self.chance >> 33) as usize % self.device.spindles];

        let transfer = Duration::from_secs_f64(bytes as f64 / self.device.bytes_per_second);
        *free_at = self.now.max(*free_at).after(self.device.seek + transfer);

        let Some(slice) = self.device.throttle else { return *free_at };
        let slices = free_at.0.div_duration_f64(slice) as u32;
        self.now.max(Instant(slices * slice))
    }

    fn begin_sync(&mut self) {
        let done = if self.device.has_battery { self.now } else { self.enqueue(4096) };
        let sync = Call::Sync { begun: self.now, beside: self.rule.under_way() };
        self.calls.push((done.after(self.device.sync_latency), sync));
    }

    /// Returns when the next idle worker asks again.
    fn begin_bulk(&mut self, idle: &mut usize, wanted: u64) -> Option<Instant> {
        while *idle > 0 {
            let (bytes, is_piece) = match self.rule.admit(wanted, self.now) {
                Admission::Piece(bytes) => (bytes, true),
                Admission::Unlimited => (wanted, false),
                Admission::WaitUntil(at) => return Some(at),
            };
            let ends_at = self.enqueue(bytes).after(self.device.read_latency);
            self.calls.push((ends_at, Call::Bulk { bytes, is_piece }));
            *idle -= 1;
        }
        None
    }
}

/// Returns the bytes and the times of the syncs in ten seconds, after five for finding the limit.
fn measure(rule: &mut BulkRule, device: Device, load: Load) -> (u64, Vec<Duration>) {
    let start = rule.changed_at;
    let measured_from = start.after(5000 * MS);
    for _ in 0..load.hanging {
        assert!(matches!(rule.admit(u64::MAX, start), Admission::Piece(_)));
    }

    let free_at = vec![start; device.spindles];
    let mut model = Model { rule, device, now: start, free_at, calls: vec![], chance: 1 };
    let mut idle = load.workers;
    let mut next_sync = load.pause.map(|_| start);
    let mut moved = 0;
    let mut sync_times = vec![];

    while model.now < measured_from.after(10_000 * MS) {
        let retry_at = model.begin_bulk(&mut idle, load.wanted);
        if next_sync.take_if(|at| *at <= model.now).is_some() {
            model.begin_sync();
        }

        let ends = model.calls.iter().map(|(at, _)| *at);
        model.now = ends.chain(retry_at).chain(next_sync).min().expect("each wait ends");
        let Some(first) = model.calls.iter().position(|(at, _)| *at == model.now) else { continue };

        let is_measured = model.now > measured_from;
        match model.calls.swap_remove(first).1 {
            Call::Bulk { bytes, is_piece } => {
                if is_piece {
                    model.rule.on_piece_ended(bytes, model.now);
                }
                moved += if is_measured { bytes } else { 0 };
                idle += 1;
            }
            Call::Sync { begun, beside } => {
                model.rule.on_small_sync(SmallSync { begun, ended: model.now, beside });
                sync_times.extend(is_measured.then(|| model.now.since(begun)));
                next_sync = load.pause.map(|pause| model.now.after(pause));
            }
        }
    }

    for (_, call) in model.calls {
        if let Call::Bulk { bytes, is_piece: true } = call {
            model.rule.on_piece_ended(bytes, model.now);
        }
    }
    (moved, sync_times)
}

fn run(rule: &mut BulkRule, device: Device, load: Load) -> Outcome {
    let (alone, _) =
        measure(&mut BulkRule::new(), device, Load { pause: None, hanging: 0, ..load });
    let (moved, mut sync_times) = measure(rule, device, load);

    sync_times.sort();
    let sync_time = sync_times.get(sync_times.len() * 99 / 100).copied().unwrap_or_default();
    let share = moved as f64 / alone as f64;
    println!("{} workers get {share:.2}, and a sync takes {sync_time:?}", load.workers);
    Outcome { share, sync_time }
}

/// A rule that has seen the device without bulk work.
fn after_idle_syncs(time: Duration) -> BulkRule {
    let mut rule = BulkRule::new();
    for _ in 0..20 {
        rule.on_small_sync(SmallSync { begun: START, ended: START.after(time), beside: 0 });
    }
    rule
}

#[test]
fn a_device_stays_busy_with_a_short_queue_whatever_its_speed() {
    for device in [CLOUD, NVME] {
        for (workers, share_min) in [(1, 0.8), (2, 0.95), (50, 0.95)] {
            let load = Load { workers, wanted: 16 << 20, ..BUSY };
            // A node may also start into a full queue, and never see the device idle.
            for mut rule in [after_idle_syncs(device.sync_latency), BulkRule::new()] {
                let outcome = run(&mut rule, device, load);
                assert!(outcome.share > share_min && outcome.sync_time < 10 * MS);
            }
        }
    }
}

#[test]
fn the_limit_falls_when_a_volume_has_used_up_its_burst() {
    let mut rule = BulkRule::new();
    run(&mut rule, Device { bytes_per_second: 1e9, ..CLOUD }, BUSY);
    assert!(run(&mut rule, CLOUD, BUSY).sync_time < 10 * MS);
}

#[test]
fn quick_syncs_between_the_waits_of_a_throttle_hide_no_long_queue() {
    for slice in [20 * MS, 100 * MS] {
        let device = Device { throttle: Some(slice), ..CLOUD };
        let outcome = run(&mut after_idle_syncs(MS), device, Load { workers: 50, ..BUSY });
        assert!(outcome.share > 0.9 && outcome.sync_time <= slice + MS);
    }
}

#[test]
fn a_disk_that_seeks_keeps_long_pieces() {
    let outcome = run(&mut after_idle_syncs(HARD_DISK.seek), HARD_DISK, BUSY);
    assert!(outcome.share > 0.45 && outcome.sync_time < 80 * MS);
}

#[test]
fn many_spindles_all_stay_in_use() {
    let array = Device { spindles: 12, ..HARD_DISK };
    let load = Load { workers: 24, ..BUSY };

    let with_battery = run(&mut BulkRule::new(), Device { has_battery: true, ..array }, load);
    assert!(with_battery.share > 0.99);

    let without = run(&mut after_idle_syncs(array.seek), array, load);
    assert!(without.share > 0.8 && without.sync_time < 200 * MS);
}

#[test]
fn slow_reads_are_not_limited_while_syncs_do_not_wait_for_them() {
    for sync_latency in [MS / 5, 10 * MS, 400 * MS] {
        for pause in [MS, 200 * MS, 5000 * MS] {
            let device = Device { sync_latency, ..SLOW_READS };
            let load = Load { pause: Some(pause), ..BUSY };
            assert!(run(&mut after_idle_syncs(sync_latency), device, load).share > 0.99);
        }
    }
}

#[test]
fn slow_syncs_limit_nothing_though_the_device_was_never_idle_or_once_quicker() {
    for mut rule in [BulkRule::new(), after_idle_syncs(MS / 5)] {
        for sync_latency in [8 * MS, 25 * MS, 90 * MS] {
            let device = Device { sync_latency, ..SLOW_READS };
            let load = Load { pause: Some(100 * MS), ..BUSY };

            // The limit must fall once, to show that it does not help.
            assert!(run(&mut rule, device, load).share > 0.6);
            assert!(run(&mut rule, device, load).share > 0.99);
        }
    }
}

#[test]
fn the_limit_rises_again_when_the_syncs_no_longer_suffer() {
    let mut rule = BulkRule::new();
    run(&mut rule, CLOUD, BUSY);
    assert!(run(&mut rule, SLOW_READS, BUSY).share > 0.99);
}

#[test]
fn one_slow_sync_among_quick_ones_changes_nothing() {
    let mut rule = after_idle_syncs(MS);
    let mut now = START;
    for index in 0..1000 {
        let ended = now.after(if index % 100 == 50 { 20 * MS } else { MS });
        rule.on_small_sync(SmallSync { begun: now, ended, beside: 4 << 20 });
        now = ended;
    }

    assert_eq!(rule.limit, LIMIT_MAX);
    assert!(rule.pause_after_freeing(1 << 20, now).is_zero());
}

#[test]
fn pieces_that_hang_stop_no_other() {
    for hanging in [1, 2] {
        for pause in [Some(MS), None] {
            let mut rule = BulkRule::new();
            run(&mut rule, CLOUD, BUSY);

            let outcome = run(&mut rule, CLOUD, Load { hanging, pause, ..BUSY });
            assert!(outcome.share > 0.5 && outcome.sync_time < 20 * MS);
        }
    }
}

#[test]
fn without_small_syncs_the_rule_is_not_in_force() {
    assert!(!BulkRule::new().is_in_force(START));

    let rule = after_idle_syncs(MS);
    assert!(rule.is_in_force(START.after(MS)));
    assert!(!rule.is_in_force(START.after(MS + IN_FORCE_FOR)));
}

#[test]
fn a_removal_pauses_only_after_syncs_have_become_slower() {
    let step = 2 << 20;
    let mut rule = after_idle_syncs(10 * MS);
    assert!(rule.pause_after_freeing(step, START).is_zero(), "they were always this slow");

    let delayed = SmallSync { begun: START, ended: START.after(100 * MS), beside: 0 };
    rule.on_small_sync(delayed);
    rule.on_small_sync(delayed);
    assert_eq!(rule.pause_after_freeing(step, delayed.ended), 3 * MS);
    assert!(rule.pause_after_freeing(step, delayed.ended.after(IN_FORCE_FOR)).is_zero());
}

#[test]
fn space_is_freed_faster_than_a_busy_device_fills_it() {
    for device in [CLOUD, NVME] {
        let mut rule = BulkRule::new();
        run(&mut rule, device, Load { workers: 50, ..BUSY });
        let now = rule.changed_at;
        while matches!(rule.admit(READ_BYTES, now), Admission::Piece(_)) {}

        let pause = rule.pause_after_freeing(device.bytes_per_second as u64, now);
        assert!((50 * MS..250 * MS).contains(&pause), "{pause:?}");
    }
}
