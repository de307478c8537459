//! Evens out the load of the target brokers, by local search.
//!
//! First the replicas and then the leaders are evened out: their number in each topic, their total number, and
//! their bytes. Each step lowers the sum of squares of one of these six measures, and raises none before it. So
//! the search ends.
//!
//! A step may raise a later measure, which usually recovers in its own turn. If one does not, the search is
//! repeated with only those steps that stay within `Limits`. So no measure ends worse than it began.
//!
//! The work for a topic depends on the brokers that have its replicas, and not on all brokers.

use std::collections::{BTreeSet, VecDeque};
use std::iter::successors;
use std::ops::{Bound, RangeInclusive};

use ottla_base::types::cold::{ColdCollect, ColdSort};

use super::model::{Duty, Load, Model, Scope};

/// Brokers are even if their bytes differ by no more than this, or than the mean divided by `TOLERANCE_DIVISOR`.
pub(super) const BYTES_NEGLIGIBLE: u64 = 64 << 10;
const TOLERANCE_DIVISOR: u64 = 20;
/// Two partitions are not exchanged if their sizes differ by less than the larger one divided by this.
const GAIN_DIVISOR: u64 = 8;
/// A step chooses among this many partitions, so that its cost does not grow with the cluster.
const CHOICES_MAX: usize = 32;
/// How many partitions a search looks at for exchanges. With thousands of very unequal sizes, ever smaller gains
/// would take minutes.
const EFFORT_MAX: u64 = 2_500_000;

pub(super) fn run(model: &mut Model<'_>, duties: &[Duty]) {
    let mut effort = 0;

    while effort < 2 * EFFORT_MAX {
        let before = model.assignment().to_vec();
        let limits = Limits::of(model);

        for &duty in duties {
            effort += Search::new(model, duty, &limits).run();
        }

        if !Limits::of(model).is_as_even_as(&limits) {
            for (partition, replicas) in before.iter().enumerate() {
                model.assign(partition, replicas.clone());
            }
            for &duty in duties {
                effort += Search { is_strict: true, ..Search::new(model, duty, &limits) }.run();
            }
        }

        if model.assignment() == before {
            return;
        }
    }
}

/// From the least to the most that any target has. Bytes may also be anywhere near the mean.
struct Limits {
    /// By duty and scope.
    counts: [Vec<RangeInclusive<u64>>; 2],
    /// By duty.
    bytes: [RangeInclusive<u64>; 2],
}

impl Limits {
    fn of(model: &Model<'_>) -> Limits {
        let counts = Duty::BOTH.map(|duty| {
            model.scopes().map(|scope| span(model, duty, scope, |load| load.count)).collect()
        });

        let bytes = Duty::BOTH.map(|duty| {
            let present = span(model, duty, Scope::ALL, |load| load.bytes);
            let mean = mean_bytes(model, duty);
            let least = mean.saturating_sub(tolerance(mean)).min(*present.start());
            let most = (mean + tolerance(mean)).max(*present.end());
            least..=most
        });

        Limits { counts, bytes }
    }

    fn allow(&self, model: &Model<'_>, scope: Scope, broker: usize) -> bool {
        Duty::BOTH.into_iter().all(|duty| {
            let load = model.load(duty, scope, broker);
            self.counts[duty as usize][scope.0].contains(&load.count)
                && (scope != Scope::ALL || self.bytes[duty as usize].contains(&load.bytes))
        })
    }

    /// In no measure has the fullest broker more, or is it further from the emptiest.
    fn is_as_even_as(&self, other: &Limits) -> bool {
        self.spans().zip(other.spans()).all(|(own, other)| {
            own.end() <= other.end() && own.end() - own.start() <= other.end() - other.start()
        })
    }

    fn spans(&self) -> impl Iterator<Item = &RangeInclusive<u64>> {
        self.counts.iter().flatten().chain(&self.bytes)
    }
}

fn span(
    model: &Model<'_>,
    duty: Duty,
    scope: Scope,
    measure: fn(Load) -> u64,
) -> RangeInclusive<u64> {
    let mut values = Vec::from_iter(model.hosts(duty, scope).map(|(_, load)| measure(load)));
    if values.len() < model.targets().len() {
        values.push(0);
    }

    let least = values.iter().copied().min().unwrap_or(0);
    least..=values.into_iter().max().unwrap_or(0)
}

fn mean_bytes(model: &Model<'_>, duty: Duty) -> u64 {
    let bytes = model.targets().iter().map(|&broker| model.load(duty, Scope::ALL, broker).bytes);
    bytes.sum::<u64>() / model.targets().len().max(1) as u64
}

fn tolerance(mean_bytes: u64) -> u64 {
    (mean_bytes / TOLERANCE_DIVISOR).max(BYTES_NEGLIGIBLE)
}

#[derive(Clone, Copy)]
enum Measure {
    Count(Scope),
    Bytes,
}

impl Measure {
    fn scope(self) -> Scope {
        match self {
            Measure::Count(scope) => scope,
            Measure::Bytes => Scope::ALL,
        }
    }
}

/// Orders the brokers from the emptiest to the fullest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// In the measure that is being evened out.
    height: u64,
    total: Load,
    broker: usize,
}

#[derive(Clone, Copy)]
struct Handover {
    partition: usize,
    from: usize,
    to: usize,
}

/// What a broker can give in exchange for a larger partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Offer {
    /// The topic of the larger one, or all if any spare partition will do.
    scope: Scope,
    bytes: u64,
    /// `None` if the broker has fewer partitions, and need not give one.
    partition: Option<usize>,
}

struct Search<'a, 'b> {
    model: &'a mut Model<'b>,
    duty: Duty,
    limits: &'a Limits,
    /// Whether each step must stay within the limits.
    is_strict: bool,
    effort: u64,
    /// All targets by their total load, as they rank for a topic of which they have nothing.
    by_total: BTreeSet<Rank>,
}

impl<'a, 'b> Search<'a, 'b> {
    fn new(model: &'a mut Model<'b>, duty: Duty, limits: &'a Limits) -> Search<'a, 'b> {
        let by_total = BTreeSet::new();
        let mut search = Search { model, duty, limits, is_strict: false, effort: 0, by_total };

        let targets = search.model.targets().iter();
        search.by_total = targets.map(|&broker| search.rank_by_total(broker)).cold_collect();
        search
    }

    /// Returns its effort.
    fn run(mut self) -> u64 {
        let bytes_tolerance = tolerance(mean_bytes(self.model, self.duty));

        loop {
            let mut has_changed = false;
            for scope in self.model.scopes().rev() {
                while self.is_uneven(scope)
                    && (self.level(Measure::Count(scope), 1) || self.pass_along(scope))
                {
                    has_changed = true;
                }
            }
            has_changed |= self.level(Measure::Bytes, bytes_tolerance);

            if !has_changed {
                return self.effort;
            }
        }
    }

    fn is_uneven(&self, scope: Scope) -> bool {
        let counts = span(self.model, self.duty, scope, |load| load.count);
        counts.end() - counts.start() > 1
    }

    fn load(&self, scope: Scope, broker: usize) -> Load {
        self.model.load(self.duty, scope, broker)
    }

    fn rank_by_total(&self, broker: usize) -> Rank {
        Rank { height: 0, total: self.load(Scope::ALL, broker), broker }
    }

    fn rank(&self, measure: Measure, broker: usize) -> Rank {
        let by_total = self.rank_by_total(broker);
        let height = match measure {
            Measure::Count(scope) => self.load(scope, broker).count,
            Measure::Bytes => by_total.total.bytes,
        };
        Rank { height, ..by_total }
    }

    /// For a topic, only the targets that have its replicas. The others are its outsiders.
    fn ranking(&self, measure: Measure) -> BTreeSet<Rank> {
        let rank = |broker| self.rank(measure, broker);
        match measure.scope() {
            Scope::ALL => self.model.targets().iter().copied().map(rank).cold_collect(),
            topic => self.model.hosts(self.duty, topic).map(|(host, _)| rank(host)).cold_collect(),
        }
    }

    /// The emptiest outsider after `last`. Outsiders can take a replica, but no leadership.
    fn next_outsider(&self, measure: Measure, last: Option<Rank>) -> Option<Rank> {
        let scope = measure.scope();
        if self.duty == Duty::Leader || scope == Scope::ALL {
            return None;
        }

        let start = last.map_or(Bound::Unbounded, Bound::Excluded);
        let mut later = self.by_total.range((start, Bound::Unbounded)).copied();
        later.find(|rank| self.load(scope, rank.broker).count == 0)
    }

    /// Takes steps from the fullest broker to the emptiest, while any has one. Returns whether it took any.
    ///
    /// A broker that has found no step is not asked again before it has got something. The caller
    /// repeats the search until nothing changes.
    fn level(&mut self, measure: Measure, tolerance: u64) -> bool {
        let mut ranking = self.ranking(measure);
        let mut givers = ranking.clone();
        let mut exhausted = BTreeSet::new();
        let mut has_changed = false;

        while let Some(from) = givers.pop_last() {
            let Some(to) = self.step_from(from, measure, tolerance, &ranking, &mut exhausted)
            else {
                continue;
            };
            has_changed = true;

            for outdated in [from, to] {
                let current = self.rank(measure, outdated.broker);
                for brokers in [&mut ranking, &mut givers] {
                    brokers.remove(&outdated);
                    brokers.insert(current);
                }
            }
        }
        has_changed
    }

    /// Takes one step to the emptiest broker that allows one, and returns the former rank of that broker.
    /// `exhausted` has the pairs of a giver and a taker that were tried in vain.
    fn step_from(
        &mut self,
        from: Rank,
        measure: Measure,
        tolerance: u64,
        ranking: &BTreeSet<Rank>,
        exhausted: &mut BTreeSet<(usize, usize)>,
    ) -> Option<Rank> {
        // A broker that earlier steps have made the fullest must get back, however small its lead is.
        let is_too_full = matches!(measure, Measure::Bytes)
            && from.height > *self.limits.bytes[self.duty as usize].end();
        let tolerance = if is_too_full { 0 } else { tolerance };

        if from.height <= tolerance || !self.model.has_unpinned(measure.scope(), from.broker) {
            return None;
        }

        let has_outsiders = ranking.len() < self.model.targets().len();
        let mut outsider = if has_outsiders { self.next_outsider(measure, None) } else { None };
        let mut ranked = ranking.iter().copied();
        loop {
            let to = outsider.or_else(|| ranked.next())?;
            if from.height <= to.height + tolerance {
                return None;
            }

            let has_stepped = match measure {
                _ if exhausted.contains(&(from.broker, to.broker)) => false,
                Measure::Count(scope) => self.give(scope, from.broker, to.broker),
                Measure::Bytes => self.effort < EFFORT_MAX && self.exchange(from.broker, to.broker),
            };
            if has_stepped {
                return Some(to);
            }

            exhausted.insert((from.broker, to.broker));
            outsider = outsider.and_then(|last| self.next_outsider(measure, Some(last)));
        }
    }

    /// Whether the topic of the partition stays as even as it is.
    fn is_spare(&self, partition: usize, from: usize, to: usize) -> bool {
        let topic = self.model.topic_of(partition);
        self.load(topic, from).count > self.load(topic, to).count
    }

    /// The total is evened out only with spare partitions.
    fn candidates(&self, scope: Scope, from: usize, to: usize) -> impl Iterator<Item = usize> {
        let movable = self.model.movable(self.duty, scope, from, to);
        movable.filter(move |&partition| scope != Scope::ALL || self.is_spare(partition, from, to))
    }

    /// Hands one partition over, of the size that would also even out the bytes.
    fn give(&mut self, scope: Scope, from: usize, to: usize) -> bool {
        let high = self.load(scope, from);
        let low = self.load(scope, to);
        let ideal_bytes = high.bytes.saturating_sub(low.bytes) / (high.count - low.count);

        let mut choices: Vec<usize> = self.candidates(scope, from, to).take(CHOICES_MAX).collect();
        choices.cold_sort_by_key(|&partition| {
            let leads = self.model.replicas(partition)[0] == from;
            (self.model.bytes(partition).abs_diff(ideal_bytes), leads)
        });

        choices.into_iter().any(|partition| self.attempt(&[Handover { partition, from, to }]))
    }

    /// Where no direct step is left, finds a chain of brokers of which each hands one partition to the next.
    fn pass_along(&mut self, scope: Scope) -> bool {
        let measure = Measure::Count(scope);
        let ranking = self.ranking(measure);
        let can_give = |rank: &Rank| rank.height > 1 && self.model.has_unpinned(scope, rank.broker);
        if !ranking.iter().any(can_give) {
            return false;
        }

        let outsiders = successors(self.next_outsider(measure, None), |&last| {
            self.next_outsider(measure, Some(last))
        });
        let mut unreached = Vec::from_iter(outsiders.chain(ranking).map(|rank| rank.broker));
        unreached.reverse();

        // What a fuller broker has reached in vain is of no use to an emptier one.
        while unreached.first().is_some_and(|&source| self.load(scope, source).count > 1) {
            let source = unreached.remove(0);
            let mut queue = VecDeque::from([(source, Vec::new())]);

            while let Some((from, chain)) = queue.pop_front() {
                for position in (0..unreached.len()).rev() {
                    let to = unreached[position];
                    let Some(partition) = self.candidates(scope, from, to).next() else { continue };

                    let longer = [&chain[..], &[Handover { partition, from, to }]].concat();
                    let has_room = self.load(scope, to).count + 1 < self.load(scope, source).count;
                    if has_room && self.attempt(&longer) {
                        return true;
                    }

                    unreached.remove(position);
                    queue.push_back((to, longer));
                }
            }
        }
        false
    }

    /// Exchanges a partition for a smaller one, so that the numbers stay as even as they are.
    fn exchange(&mut self, from: usize, to: usize) -> bool {
        let high = self.load(Scope::ALL, from);
        let low = self.load(Scope::ALL, to);
        let gap = high.bytes - low.bytes;
        self.effort += high.count + low.count;

        // Smaller gains would not close the gap, even with half of all partitions.
        let gain_min = gap / high.count.max(GAIN_DIVISOR);
        let offers = self.offers(to, from);

        // Half of the gap closes it. More than three quarters would copy much and gain little.
        let mut choices = Vec::new();
        for partition in self.model.movable(self.duty, Scope::ALL, from, to) {
            let bytes = self.model.bytes(partition);
            let useful = gain_min.max(bytes / GAIN_DIVISOR) + 1..=gap / 4 * 3;

            for scope in self.scopes_of_exchange(partition, from, to).filter(|_| bytes > gain_min) {
                let ideal = Offer { scope, bytes: bytes.saturating_sub(gap / 2), partition: None };
                let above = offers.partition_point(|offer| *offer < ideal);

                for offer in offers.iter().skip(above.saturating_sub(1)).take(2) {
                    let gain = bytes.saturating_sub(offer.bytes);
                    if offer.scope == scope && useful.contains(&gain) {
                        choices.push((gain.abs_diff(gap / 2), partition, offer.partition));
                    }
                }
            }
        }
        choices.sort_unstable();

        choices.into_iter().take(CHOICES_MAX).any(|(_, partition, returned)| {
            let mut step = vec![Handover { partition, from, to }];
            step.extend(returned.map(|partition| Handover { partition, from: to, to: from }));
            self.attempt(&step)
        })
    }

    /// Sorted.
    fn offers(&self, from: usize, to: usize) -> Vec<Offer> {
        let mut offers = Vec::new();
        if self.load(Scope::ALL, from).count < self.load(Scope::ALL, to).count {
            offers.push(Offer { scope: Scope::ALL, bytes: 0, partition: None });
        }

        for partition in self.model.movable(self.duty, Scope::ALL, from, to) {
            let bytes = self.model.bytes(partition);
            let scopes = self.scopes_of_exchange(partition, from, to);
            offers.extend(scopes.map(|scope| Offer { scope, bytes, partition: Some(partition) }));
        }

        offers.sort_unstable();
        offers
    }

    /// Two partitions can be exchanged if they are of one topic, or both spare.
    fn scopes_of_exchange(
        &self,
        partition: usize,
        from: usize,
        to: usize,
    ) -> impl Iterator<Item = Scope> {
        let any = self.is_spare(partition, from, to).then_some(Scope::ALL);
        any.into_iter().chain([self.model.topic_of(partition)])
    }

    /// Makes all of the handovers, or none.
    fn attempt(&mut self, step: &[Handover]) -> bool {
        let mut made = 0;
        for &Handover { partition, from, to } in step {
            // A chain may have two replicas of a partition, which must not meet in one rack.
            if !self.model.can_hand_over(self.duty, partition, from, to) {
                break;
            }
            self.hand_over(partition, from, to);
            made += 1;
        }

        let is_allowed =
            !self.is_strict || step.iter().all(|handover| self.is_within_limits(handover));
        if made == step.len() && is_allowed {
            return true;
        }

        for &Handover { partition, from, to } in step[..made].iter().rev() {
            self.hand_over(partition, to, from);
        }
        false
    }

    fn hand_over(&mut self, partition: usize, from: usize, to: usize) {
        for broker in [from, to] {
            let was_ranked = self.by_total.remove(&self.rank_by_total(broker));
            assert!(was_ranked, "only targets take part in a search");
        }

        self.model.hand_over(self.duty, partition, from, to);
        self.by_total.extend([self.rank_by_total(from), self.rank_by_total(to)]);
    }

    fn is_within_limits(&self, handover: &Handover) -> bool {
        [Scope::ALL, self.model.topic_of(handover.partition)].into_iter().all(|scope| {
            self.limits.allow(self.model, scope, handover.from)
                && self.limits.allow(self.model, scope, handover.to)
        })
    }
}
