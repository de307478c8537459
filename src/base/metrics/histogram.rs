//! Durations, counted in fixed buckets.

use std::time::Duration;

use super::Counter;
use super::exposition::{Exposition, Labels};

/// The upper bounds of the buckets, in microseconds. One more bucket has the rest.
const BOUNDS_US: [u64; 17] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000, 30_000_000,
];

const BUCKETS: usize = BOUNDS_US.len() + 1;

#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [Counter; BUCKETS],
    sum_us: Counter,
}

/// The counts of a histogram at one time, or between two times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    buckets: [u64; BUCKETS],
    sum_us: u64,
}

impl Histogram {
    #[inline]
    pub fn record(&self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.buckets[BOUNDS_US.partition_point(|&bound| bound < us)].add(1);
        self.sum_us.add(us);
    }

    pub fn get(&self) -> Distribution {
        Distribution {
            buckets: self.buckets.each_ref().map(Counter::get),
            sum_us: self.sum_us.get(),
        }
    }
}

impl Distribution {
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// What was recorded after `earlier`.
    pub fn since(&self, earlier: &Distribution) -> Distribution {
        Distribution {
            buckets: std::array::from_fn(|at| self.buckets[at].saturating_sub(earlier.buckets[at])),
            sum_us: self.sum_us.wrapping_sub(earlier.sum_us),
        }
    }

    /// Zero if nothing was recorded.
    pub fn mean_ms(&self) -> f64 {
        self.sum_us as f64 / 1e3 / self.count().max(1) as f64
    }

    /// Interpolates within a bucket, as Prometheus does. Zero if nothing was recorded.
    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        let (mut rank, mut low) = (quantile * self.count() as f64, 0.0);
        if rank == 0.0 {
            return 0.0;
        }
        for (&count, bound) in self.buckets.iter().zip(BOUNDS_US) {
            let (count, high) = (count as f64, bound as f64 / 1e3);
            if rank <= count {
                return low + (high - low) * rank / count;
            }
            (rank, low) = (rank - count, high);
        }
        low
    }

    /// Writes the series of the current family, which is a histogram in seconds.
    pub fn write(&self, out: &mut Exposition, labels: &Labels) {
        let mut below = 0;
        for (count, bound) in self.buckets.iter().zip(BOUNDS_US) {
            below += count;
            let bound = (bound as f64 / 1e6).to_string();
            out.sample_of("_bucket", &labels.clone().with("le", &bound), below);
        }
        out.sample_of("_bucket", &labels.clone().with("le", "+Inf"), self.count());
        out.sample_of("_sum", labels, self.sum_us as f64 / 1e6);
        out.sample_of("_count", labels, self.count());
    }
}

#[cfg(test)]
mod tests {
    use super::super::exposition::Kind;
    use super::*;

    #[test]
    fn a_bucket_includes_its_bound_and_all_below() {
        let histogram = Histogram::default();
        for us in [100, 101, 60_000_000] {
            histogram.record(Duration::from_micros(us));
        }
        let mut out = Exposition::default();
        out.family("t", Kind::Histogram, "Time.");
        histogram.get().write(&mut out, &Labels::new());
        let text = String::from_utf8(out.finish()).unwrap();
        for line in [
            "t_bucket{le=\"0.0001\"} 1\n",
            "t_bucket{le=\"0.00025\"} 2\n",
            "t_bucket{le=\"30\"} 2\n",
            "t_bucket{le=\"+Inf\"} 3\n",
            "t_sum 60.000201\nt_count 3\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }

    #[test]
    fn quantiles_are_of_what_was_recorded_since() {
        let histogram = Histogram::default();
        histogram.record(Duration::from_secs(9));
        let earlier = histogram.get();
        assert_eq!(histogram.get().since(&earlier).quantile_ms(0.99), 0.0);
        (0..4).for_each(|_| histogram.record(Duration::from_millis(8)));
        let recent = histogram.get().since(&earlier);
        assert_eq!((recent.count(), recent.mean_ms()), (4, 8.0));
        assert_eq!((recent.quantile_ms(0.5), recent.quantile_ms(1.0)), (7.5, 10.0));
    }
}
