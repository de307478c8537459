//! Every party makes progress while the load goes on after the faults (`EveryPartyAdvances`). Pure.
//!
//! A party is a client, a node or a replica. It advances when it has done all that was there to do at
//! its last advance. A setback is what it should not suffer in a healthy cluster: it is fenced, leaves
//! an ISR, or must join its group again.
//!
//! The faults leave timers behind, such as the session of a dead member. So each party has a time until
//! which it may wait or be set back. After that, one long pause or one setback ends the run.
//!
//! Most parties recover long before their time is over, and nobody waits for it: the stretch ends when
//! all have advanced a few times in a row. Trouble that returns makes the stretch long enough to meet it
//! once more. So trouble that keeps returning outlasts each excuse.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_sim_invariants::{Invariant, Violation};

/// The first advance may be work that had begun during the faults.
const STREAK_MIN: u32 = 2;

/// What has become of a party since the last look.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Advanced,
    /// With what the party waits for.
    Waits(String),
    /// With what has befallen the party.
    SetBack(String),
}

pub struct Party {
    pub name: String,
    pub step: Step,
    /// Until then the faults may explain the step.
    pub excused_until: Duration,
}

pub struct ProgressChecker {
    /// The longest pause between two advances of a party that has recovered.
    pause_max: Duration,
    /// How long all parties must go on without trouble.
    hold: Duration,
    /// Since then all parties have a streak.
    settled_at: Option<Duration>,
    streaks: BTreeMap<String, Streak>,
}

/// The advances of a party since its last trouble.
struct Streak {
    count: u32,
    advanced_at: Duration,
}

impl ProgressChecker {
    pub fn new(pause_max: Duration, hold: Duration) -> ProgressChecker {
        ProgressChecker { pause_max, hold, settled_at: None, streaks: BTreeMap::new() }
    }

    /// `parties` are all that exist now.
    pub fn observe(&mut self, now: Duration, parties: Vec<Party>) -> Result<(), Violation> {
        let mut known = std::mem::take(&mut self.streaks);
        for party in parties {
            let mut streak =
                known.remove(&party.name).unwrap_or(Streak { count: 0, advanced_at: now });
            self.judge(now, &party, &mut streak)?;
            self.streaks.insert(party.name, streak);
        }

        if self.streaks.values().all(|streak| streak.count >= STREAK_MIN) {
            self.settled_at.get_or_insert(now);
        } else if let Some(settled_at) = self.settled_at.take() {
            self.hold = self.hold.max(now - settled_at + self.pause_max / 2);
        }
        Ok(())
    }

    /// Whether the party has advanced since its last trouble.
    pub fn has_streak(&self, name: &str) -> bool {
        self.streaks.get(name).is_some_and(|streak| streak.count >= STREAK_MIN)
    }

    /// Whether every party has shown its progress.
    pub fn is_satisfied(&self) -> bool {
        self.settled_at.is_some_and(|settled_at| {
            self.streaks.values().all(|streak| streak.advanced_at > settled_at + self.hold)
        })
    }

    fn judge(&self, now: Duration, party: &Party, streak: &mut Streak) -> Result<(), Violation> {
        let pause = now - streak.advanced_at;
        let trouble = match &party.step {
            Step::Advanced => {
                *streak = Streak { count: streak.count + 1, advanced_at: now };
                return Ok(());
            }
            Step::Waits(_) if pause <= self.pause_max => return Ok(()),
            Step::Waits(why) => format!("has not advanced for {pause:.1?}: {why}"),
            Step::SetBack(why) => format!("is set back: {why}"),
        };

        streak.count = 0;
        let Party { name, excused_until, .. } = party;
        if now <= *excused_until {
            return Ok(());
        }

        let evidence = format!(
            "at {now:.1?} {name} {trouble}; the faults explain that only until {excused_until:.1?}"
        );
        Err(Violation::new(Invariant::EveryPartyAdvances, evidence))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Looks at one party each tenth of a second, which is excused for 10 s. Returns the last look.
    fn verdict(step_at: fn(u64) -> Step) -> Result<u64, u64> {
        let mut checker = ProgressChecker::new(Duration::from_secs(2), Duration::from_millis(500));
        let mut look = 0;
        while !checker.is_satisfied() {
            look += 1;
            let excused_until = Duration::from_secs(10);
            let party = Party { name: "member".to_owned(), step: step_at(look), excused_until };
            checker.observe(Duration::from_millis(100 * look), vec![party]).map_err(|_| look)?;
        }
        Ok(look)
    }

    fn set_back_if(is_set_back: bool) -> Step {
        if is_set_back { Step::SetBack(String::new()) } else { Step::Advanced }
    }

    #[test]
    fn the_stretch_ends_soon_after_the_last_trouble() {
        assert_eq!(verdict(|_| Step::Advanced), Ok(8));
        assert_eq!(verdict(|look| set_back_if(look == 5)), Ok(21));
    }

    #[test]
    fn trouble_that_stays_or_keeps_returning_is_caught() {
        assert_eq!(verdict(|_| Step::Waits(String::new())), Err(101));
        assert_eq!(verdict(|look| set_back_if(look.is_multiple_of(7))), Err(105));
    }
}
