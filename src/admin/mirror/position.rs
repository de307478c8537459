//! Finds where a copy ends, and checks that the source still has the same batch there.
//!
//! Leader epochs cannot show that. A topic that was created again begins with the same epoch, and so
//! does a single broker that has lost records in a crash.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_client::offsets::Isolation;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_response::PartitionData;
use ottla_protocol::mirror::is_filler;
use ottla_protocol::records::batch::Batch;

use super::batches::{self, Position};
use super::layout::Link;
use super::requests::{self, Fetch, PARTITION_BYTES_MAX, Results, Wanted};
use super::trouble::{Failed, Step, Stop, Trouble};
use crate::{Admin, Error};

/// The last batches of so many bytes are in memory together, of each cluster.
const COMPARED_BYTES_MAX: u32 = 2 << 20;
/// A batch that is only in an object store takes a while.
const BATCH_WAIT: Duration = Duration::from_millis(500);

/// The offsets of a partition in both clusters. The ends are high watermarks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bounds {
    pub source_start: i64,
    pub source_end: i64,
    pub copy_start: i64,
    pub copy_end: i64,
}

pub(super) struct Located {
    /// `None` if a leader has not answered.
    pub bounds: Option<Bounds>,
    pub position: Result<Position, Trouble>,
}

impl Bounds {
    /// The offsets that the source has, and the copy still lacks.
    pub(super) fn lag(&self) -> i64 {
        (self.source_end - self.copy_end.max(self.source_start)).max(0)
    }

    fn position(&self) -> Result<Position, Trouble> {
        let Bounds { source_start, source_end, copy_end, .. } = *self;
        if source_end < copy_end {
            return Err(Stop::EndsEarly { source_end, copy_end }.into());
        }

        let fetch_offset = copy_end.max(source_start);
        Ok(Position { end: copy_end, fetch_offset, has_records: copy_end > 0 })
    }
}

/// One result for each link.
pub(super) async fn locate(source: &Admin, copy: &Admin, links: &[&Link]) -> Vec<Located> {
    let mut all = bounds(source, copy, links).await;

    let mut last_batches = BatchReader::new(Step::ReadCopy);
    for (at, located) in all.iter().enumerate() {
        if let (Some(bounds), Ok(_)) = (located.bounds, &located.position)
            && bounds.copy_start < bounds.copy_end
        {
            let place = &links[at].copy;
            let offset = bounds.copy_end - 1;
            last_batches
                .waiting
                .insert(at, Wanted { place, offset, bytes_max: PARTITION_BYTES_MAX });
        }
    }

    while let Some(read) = last_batches.next(copy).await {
        compare(source, links, read, &mut all).await;
    }
    all
}

async fn bounds(source: &Admin, copy: &Admin, links: &[&Link]) -> Vec<Located> {
    let copies = Vec::from_iter(links.iter().map(|link| &link.copy));
    let originals = Vec::from_iter(links.iter().map(|link| &link.source));
    let all = Isolation::ReadUncommitted;

    // In this order the source never seems to end before a copy that another mirror extends.
    let copy_ends = requests::offsets(copy, Step::ReadCopy, &copies, LATEST, all).await;
    let copy_starts = requests::offsets(copy, Step::ReadCopy, &copies, EARLIEST, all).await;
    let starts = requests::offsets(source, Step::ReadSource, &originals, EARLIEST, all).await;
    let ends = requests::offsets(source, Step::ReadSource, &originals, LATEST, all).await;

    let bounds_at = |at: usize| -> Result<Bounds, Trouble> {
        Ok(Bounds {
            source_start: starts[at].clone()?,
            source_end: ends[at].clone()?,
            copy_start: copy_starts[at].clone()?,
            copy_end: copy_ends[at].clone()?,
        })
    };
    let locate = |bounds: Result<Bounds, Trouble>| Located {
        bounds: bounds.as_ref().ok().copied(),
        position: bounds.and_then(|bounds| bounds.position()),
    };
    (0..links.len()).map(bounds_at).map(locate).collect()
}

/// `read` has the last batches of some copies, by their index among `links` and `all`.
async fn compare(source: &Admin, links: &[&Link], read: Vec<ReadBatch>, all: &mut [Located]) {
    let mut copied = BTreeMap::new();
    let mut originals = BatchReader::new(Step::ReadSource);
    for ReadBatch { at, batch } in read {
        let bounds = all[at].bounds.expect("only partitions with bounds are read");
        let last = match batch {
            Ok(last) if last.next_offset().0 == bounds.copy_end => last,
            // The copy has grown meanwhile, and the fetch has passed a filler.
            Ok(_) => {
                all[at].position = Err(Step::ReadCopy.refused(ErrorCode::OffsetOutOfRange).into());
                continue;
            }
            Err(trouble) => {
                all[at].position = Err(trouble);
                continue;
            }
        };

        if let Ok(position) = &mut all[at].position {
            position.has_records = bounds.copy_start > 0 || !batches::is_initial_filler(&last);
        }
        // If the source has deleted the batch, only the ids of the topic can show a new one.
        if !is_filler(&last) && bounds.source_start < bounds.copy_end {
            let place = &links[at].source;
            let offset = bounds.copy_end - 1;
            originals.waiting.insert(at, Wanted { place, offset, bytes_max: last.size_bytes() });
            copied.insert(at, last);
        }
    }

    let bytes_max = source.transport.batch_bytes_max();
    while let Some(read) = originals.next(source).await {
        for ReadBatch { at, batch } in read {
            let same = |original| Ok(batches::check_same(&copied[&at], &original, bytes_max)?);
            if let Err(trouble) = batch.and_then(same) {
                all[at].position = Err(trouble);
            }
        }
    }
}

/// Reads one batch of each of many partitions, a few at a time.
pub(super) struct BatchReader<'a> {
    step: Step,
    /// By an index of the caller.
    pub waiting: BTreeMap<usize, Wanted<'a>>,
    /// Whether a quota has delayed a fetch.
    pub is_throttled: bool,
}

pub(super) struct ReadBatch {
    pub at: usize,
    pub batch: Result<Batch, Trouble>,
}

impl BatchReader<'_> {
    pub(super) fn new(step: Step) -> Self {
        BatchReader { step, waiting: BTreeMap::new(), is_throttled: false }
    }

    /// Sends one fetch, and returns at least one result. `None` when all partitions have theirs.
    pub(super) async fn next(&mut self, admin: &Admin) -> Option<Vec<ReadBatch>> {
        let leader = self.waiting.values().next()?.place.leader;
        let led = self.waiting.iter().filter(|(_, wanted)| wanted.place.leader == leader);
        let (indexes, wanted): (Vec<usize>, Vec<Wanted<'_>>) = led.unzip();

        let fetch = Fetch {
            step: self.step,
            isolation: Isolation::ReadUncommitted,
            wait: BATCH_WAIT,
            bytes_min: 1,
            bytes_max: COMPARED_BYTES_MAX,
        };
        let node = leader.expect("the leader has answered ListOffsets");
        let (results, is_answered) = match fetch.send(admin, node, &wanted).await {
            Ok(answer) => {
                self.is_throttled |= answer.is_throttled;
                (answer.results, true)
            }
            Err(failed) if failed.is_throttled() => (self.on_refused(failed, wanted.len()), false),
            Err(failed) => (vec![Err(failed); wanted.len()], false),
        };

        let mut read = Vec::new();
        for ((at, wanted), result) in indexes.iter().zip(&wanted).zip(results) {
            // The response had other partitions, so the next one may have room for this one.
            if is_answered && result.as_ref().is_err_and(Failed::is_throttled) {
                continue;
            }

            let batch = result.map_err(Trouble::from).and_then(|fetched| {
                let batch =
                    batches::first_batch(&mut requests::records_of(&fetched), wanted.offset);
                batch.map_err(|stop| self.on_bad_batch(stop, wanted))
            });
            // Without a batch, the response had no room for this partition.
            read.extend(batch.transpose().map(|batch| ReadBatch { at: *at, batch }));
        }

        if read.is_empty() {
            let why = "a leader sent no batch, because of a quota or a slow disk".to_owned();
            let failed = self.step.failed(Error::Unavailable(why));
            read.extend(
                indexes.iter().map(|&at| ReadBatch { at, batch: Err(failed.clone().into()) }),
            );
        }
        for ReadBatch { at, .. } in &read {
            self.waiting.remove(at);
        }
        Some(read)
    }

    /// The results of a fetch of `count` partitions that a quota has refused. Each of them has a
    /// batch, and only the first batch of a response may be larger than the quota allows.
    fn on_refused(&self, refusal: Failed, count: usize) -> Results<PartitionData> {
        let why = "a quota has refused the batch of another partition in the same fetch".to_owned();
        let mut results = vec![Err(self.step.failed(Error::Unavailable(why))); count];
        results[0] = Err(refusal);
        results
    }

    fn on_bad_batch(&self, stop: Stop, wanted: &Wanted<'_>) -> Trouble {
        if self.step == Step::ReadSource {
            return stop.into();
        }

        let why = format!(
            "the copy has a corrupt batch at offset {}. See `ottla cluster health`",
            wanted.offset
        );
        self.step.failed(Error::Unavailable(why)).into()
    }
}
