//! Judges the pauses of a client that is alone with its quota (`QuotaLimitsRate`, `QuotaTakesNoMore`).
//!
//! A client is in debt by the most that any run of its latest requests exceeds the rate and the burst. It knows the
//! time and the size of each charge only within bounds, so it computes the least and the most that the debt can be.

use std::ops::RangeInclusive;
use std::time::Duration;

use ottla_base::types::Offset;

use super::Invariant::{QuotaLimitsRate, QuotaTakesNoMore};
use super::Violation;

/// More than any simulated clock drifts.
const DRIFT: f64 = 1.1;
const ROUNDING: Duration = Duration::from_millis(5);

/// A request that was answered.
pub struct Charge {
    pub sent_at: Duration,
    pub answered_at: Duration,
    pub bytes: RangeInclusive<u64>,
}

/// The requests of one kind.
pub struct Ledger {
    bytes_per_second: u64,
    /// A client may use its quota for so long a time at once.
    burst: Duration,
    charges: Vec<Charge>,
    /// Earlier charges may have gone to another broker, or to another process.
    first_of_connection: usize,
    /// Of requests without a response, which may be charged at any later time.
    unanswered_bytes: u64,
}

impl Ledger {
    pub fn new(bytes_per_second: u64, burst: Duration) -> Ledger {
        Ledger {
            bytes_per_second,
            burst,
            charges: vec![],
            first_of_connection: 0,
            unanswered_bytes: 0,
        }
    }

    pub fn on_connected(&mut self) {
        self.first_of_connection = self.charges.len();
    }

    pub fn on_unanswered(&mut self, bytes_max: u64) {
        self.unanswered_bytes += bytes_max;
    }

    pub fn on_answered(&mut self, charge: Charge, pause: Duration) -> Result<(), Violation> {
        let Charge { sent_at, answered_at, .. } = charge;
        self.charges.push(charge);

        let mut due = Duration::ZERO;
        let mut bytes = 0;
        for first in self.charges[self.first_of_connection..].iter().rev() {
            bytes += first.bytes.start();
            due = due.max(self.debt(bytes, (answered_at - first.sent_at).mul_f64(DRIFT)));
        }
        if pause + ROUNDING < due {
            return Err(Violation::new(
                QuotaLimitsRate,
                format!("a pause of {pause:?}, with a debt of at least {due:?}"),
            ));
        }

        let mut allowed = Duration::ZERO;
        let mut bytes = self.unanswered_bytes;
        for first in self.charges.iter().rev() {
            bytes += first.bytes.end();
            allowed = allowed
                .max(self.debt(bytes, sent_at.saturating_sub(first.answered_at).div_f64(DRIFT)));
        }
        if pause > allowed + ROUNDING {
            return Err(Violation::new(
                QuotaTakesNoMore,
                format!("a pause of {pause:?}, with a debt of at most {allowed:?}"),
            ));
        }
        Ok(())
    }

    fn debt(&self, bytes: u64, passed: Duration) -> Duration {
        Duration::from_micros(bytes * 1_000_000 / self.bytes_per_second)
            .saturating_sub(self.burst + passed)
    }
}

/// A pause that a broker has named, and must enforce on a client that ignores it.
pub struct Mute {
    until: Duration,
    /// The metadata that this broker served before the pause.
    published: Offset,
}

impl Mute {
    pub fn new(charge: &Charge, pause: Duration, published: Offset) -> Option<Mute> {
        (!pause.is_zero()).then(|| Mute { until: charge.sent_at + pause.div_f64(DRIFT), published })
    }

    /// A broker ends its pauses when it learns of a change of any quota.
    pub fn is_excused(&self, quotas_changed: Offset) -> bool {
        self.published < quotas_changed
    }

    /// For the next response on the same connection.
    pub fn check(&self, answered_at: Duration) -> Result<(), Violation> {
        if answered_at >= self.until {
            return Ok(());
        }

        let evidence = format!("a response at {answered_at:?}, in a pause until {:?}", self.until);
        Err(Violation::new(QuotaLimitsRate, evidence))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BURST: Duration = Duration::from_secs(10);

    fn charge(bytes: u64) -> Charge {
        Charge {
            sent_at: Duration::ZERO,
            answered_at: Duration::from_millis(1),
            bytes: bytes..=bytes,
        }
    }

    #[test]
    fn a_pause_is_neither_shorter_nor_longer_than_the_debt() {
        let broken = |bytes, seconds| {
            Ledger::new(100, BURST)
                .on_answered(charge(bytes), Duration::from_secs(seconds))
                .err()
                .map(|violation| violation.invariant)
        };
        assert_eq!([broken(1000, 0), broken(1200, 2)], [None, None]);
        assert_eq!(broken(1200, 1), Some(QuotaLimitsRate));
        assert_eq!(broken(1000, 1), Some(QuotaTakesNoMore));
    }

    #[test]
    fn nothing_is_served_during_a_pause() {
        let mute = Mute::new(&charge(1), BURST, Offset(7)).unwrap();
        assert!(mute.check(BURST / 2).is_err());
        assert!(mute.check(BURST).is_ok());
    }

    #[test]
    fn only_a_change_that_is_news_to_the_broker_ends_a_pause() {
        let mute = Mute::new(&charge(1), BURST, Offset(7)).unwrap();
        assert!(!mute.is_excused(Offset(7)));
        assert!(mute.is_excused(Offset(8)));
    }
}
