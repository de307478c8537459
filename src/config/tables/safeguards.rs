//! The options that protect against an old or a decaying disk. Programs may name all fields of `BrokerConfig`, so
//! it cannot get more.

use crate::layers::{ConfigError, Layers};
use crate::option::{at_least, options};

options! {
    /// Their rows are also in `BROKER_OPTIONS`.
    pub struct Safeguards in SAFEGUARDS;

    /// How long a majority of controllers that have all just restarted waits for the absent ones before it elects a
    /// leader. One of them may have an old copy of its disk. 0 turns this off.
    controller_quorum_restart_wait_ms: i64 = "45000" in at_least(0),
        "controller.quorum.restart.wait.ms", ReadOnly;
    /// How often the scrubber begins to check all segments for corrupt batches. An interrupted
    /// check resumes within ten minutes of a restart. 0 turns scrubbing off.
    log_scrub_interval_ms: i64 = "604800000" in at_least(0), "log.scrub.interval.ms", ReadOnly;
    /// The most bytes in a second that the scrubber reads in each log directory, while it checks
    /// segments for corrupt batches.
    log_scrub_io_max_bytes_per_second: i64 = "4194304" in at_least(1),
        "log.scrub.io.max.bytes.per.second", ReadOnly;
}

impl Safeguards {
    pub fn resolve(layers: &Layers) -> Result<Safeguards, ConfigError> {
        Safeguards::read(|option| layers.effective(option))
    }

    /// For layers that have given a `BrokerConfig`.
    pub fn of(layers: &Layers) -> Safeguards {
        Safeguards::resolve(layers).expect("the start has checked the options")
    }
}
