//! How much of the time that calls take is due to the disk.
//!
//! By the clock, a thread that waits for a core, or for the lock of such a thread, looks like a disk that hangs. So
//! time counts only while most samples find a thread asleep in a call.

use std::time::Duration;

use ottla_base::env::disk::SleepingCalls;

use crate::directory::health::HANGING;

/// A healthy disk may take seconds for one of many cold reads.
const STUCK: Duration = Duration::from_secs(5);

/// How long the oldest call of each kind has taken so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delays {
    /// These hold their thread, and perhaps the lock of a log.
    pub blocking: Duration,
    pub sync: Duration,
    pub read: Duration,
}

impl Delays {
    pub fn longest(self) -> Duration {
        self.blocking.max(self.sync).max(self.read)
    }
}

#[derive(Debug, Default)]
pub(crate) struct DelayFilter {
    asleep: Delays,
}

impl DelayFilter {
    /// `interval` is the planned time since the last sample: one that comes late has waited for a core itself.
    pub fn on_sample(
        &mut self,
        by_clock: Delays,
        sleeping: Option<SleepingCalls>,
        interval: Duration,
    ) -> Delays {
        let Some(sleeping) = sleeping else { return by_clock };

        let due_to_disk = |by_clock: Duration, oldest: Option<Duration>, asleep: &mut Duration| {
            *asleep = match oldest {
                Some(age) => (*asleep + interval).min(age.max(by_clock)),
                None => asleep.saturating_sub(interval).min(by_clock),
            };
            let in_one_call = oldest.unwrap_or_default().min(*asleep);

            if by_clock >= HANGING {
                // The holder of a lock may hang in a call that is not watched.
                by_clock
            } else if in_one_call >= STUCK {
                in_one_call
            } else {
                by_clock.min(*asleep)
            }
        };
        Delays {
            blocking: due_to_disk(by_clock.blocking, sleeping.blocking, &mut self.asleep.blocking),
            // The sync of a whole segment may take long. Only those that the clock times show the health.
            sync: due_to_disk(by_clock.sync, sleeping.sync, &mut self.asleep.sync)
                .min(by_clock.sync),
            read: due_to_disk(by_clock.read, sleeping.read, &mut self.asleep.read),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(100);
    const ZERO: Duration = Duration::ZERO;

    /// An append and a sync take six seconds by the clock.
    fn delays_with(sleeping: impl Fn(Duration) -> SleepingCalls) -> Delays {
        let mut filter = DelayFilter::default();
        let mut delays = Delays::default();
        for age in (1..=60_u32).map(|sample| sample * INTERVAL) {
            let by_clock = Delays { blocking: age, sync: age, read: ZERO };
            delays = filter.on_sample(by_clock, Some(sleeping(age)), INTERVAL);
        }
        delays
    }

    #[test]
    fn time_without_a_core_is_not_due_to_the_disk() {
        assert_eq!(delays_with(|_| SleepingCalls::default()), Delays::default());

        let at_last =
            |age: Duration| SleepingCalls::new(None, (age == 60 * INTERVAL).then_some(age), None);
        assert_eq!(delays_with(at_last).longest(), INTERVAL);
    }

    #[test]
    fn a_sleeping_sync_does_not_make_a_starved_append_count() {
        let delays = delays_with(|age| SleepingCalls::new(None, Some(age), None));
        assert_eq!(delays, Delays { blocking: ZERO, sync: 60 * INTERVAL, read: ZERO });
    }

    #[test]
    fn one_read_that_hangs_counts_and_many_slow_ones_do_not() {
        let reading = |age| SleepingCalls::new(None, None, Some(age));
        assert_eq!(delays_with(reading).read, 60 * INTERVAL);
        assert_eq!(delays_with(|_| reading(20 * INTERVAL)).read, ZERO);
    }
}
