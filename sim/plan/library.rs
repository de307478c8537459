//! An application that uses the library's own consumers, on a topic of its own. All of them finish their records at once.

use ottla_sim_world::prng::Prng;
use serde::{Deserialize, Serialize};

use super::Plan;
use super::fault::Fault;

pub const TOPIC: &str = "tasks";
pub const PARTITIONS: u32 = 3;
pub const SHARE_GROUPS: [&str; 2] = ["packers", "auditors"];

const WRITES_MAX: u64 = 40;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LibraryPlan {
    pub writes: Vec<PlannedWrite>,
    pub readers: Vec<ReaderPlan>,
    /// The `consumer_byte_rate` of all members of share groups together, until the faults are over.
    pub bytes_per_second: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedWrite {
    pub pause_ms: u64,
    pub partition: u32,
    pub records: u32,
    /// The records are written as dead letters. A redrive follows, and is interrupted after this time.
    pub redrive_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReaderPlan {
    pub kind: ReaderKind,
    pub count_max: usize,
    /// Between two polls.
    pub pause_ms: u64,
    /// After so many it is closed, and a new one takes its place.
    pub polls: u32,
    /// A member of a share group cancels every other poll after this time.
    pub cancel_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReaderKind {
    Plain,
    Group,
    /// With its index in `SHARE_GROUPS`.
    Share(usize),
}

impl LibraryPlan {
    pub(super) fn draw(prng: &mut Prng, plan: &Plan) -> LibraryPlan {
        // A redrive relies on a partition to know a producer whose batch is not committed yet.
        let forgets_producers = plan.options.contains_key("producer.id.expiration.ms")
            || plan.faults.iter().any(|planned| matches!(planned.fault, Fault::WallJump { .. }));
        let count = (plan.lasts_ms / 500).clamp(1, WRITES_MAX);
        let writes = Vec::from_iter((0..count).map(|_| PlannedWrite {
            pause_ms: prng.between(0..plan.lasts_ms / count + 1),
            partition: prng.between(0..PARTITIONS.into()) as u32,
            records: *prng.pick(&[1, 3, 20]),
            redrive_ms:
                (!forgets_producers && prng.happens(0.15)).then(|| 1 << prng.between(4..11)),
        }));

        let members = [0, 0, 1].map(ReaderKind::Share);
        let kinds =
            [ReaderKind::Plain, ReaderKind::Group, ReaderKind::Group].into_iter().chain(members);
        let readers = Vec::from_iter(kinds.map(|kind| ReaderPlan {
            kind,
            count_max: *prng.pick(&[1, 7, 500]),
            pause_ms: *prng.pick(&[20, 300, 5000]),
            polls: *prng.pick(&[2, 10, 1000]),
            cancel_ms: prng.happens(0.4).then(|| prng.between(0..30)),
        }));
        LibraryPlan {
            writes,
            readers,
            bytes_per_second: prng.happens(0.5).then(|| *prng.pick(&[10, 100])),
        }
    }
}

impl Plan {
    pub fn library(&self) -> Option<&LibraryPlan> {
        self.queue.as_ref()?.library.as_ref()
    }
}
