//! Chooses the restore point that the flags of a command mean.
//!
//! **Invariant.** No command takes an older point than the flags ask for and succeeds, whether the
//! newer one is partial, corrupt or lost. Only `--point` chooses such a step back. There is one
//! exception, with a warning: see `UNSURE_STEP_BACK_MS_MAX`.

use std::collections::BTreeSet;
use std::ops::Range;

use ottla_admin::words::plural;
use ottla_base::text::date;
use ottla_base::types::{TopicId, TopicIdPartition};
use ottla_storage::remote::bucket::{Bucket, RemoteError, split_damage};
use ottla_storage::remote::catalog::{Catalog, HiddenPoint};
use ottla_storage::remote::point::{PointId, RestorePoint};
use ottla_storage::remote::point_reader::PointReader;

use super::transactions::needed_coordinator_topic;

/// So many partial points are searched for one that has the wanted topics.
const PARTIAL_POINTS_MAX: usize = 100;
const EXAMPLES_MAX: usize = 3;
/// A lost point behind a later one is meant only if a clock went back. That is so unlikely that it
/// is only a warning, if the point that is taken instead is at most so much older than `--at`.
const UNSURE_STEP_BACK_MS_MAX: i64 = 60_000;

/// The flags `--at` and `--point`. Without both, the newest point is meant.
#[derive(Clone, Copy, Debug, Default)]
pub struct Selector {
    pub at: Option<i64>,
    pub point: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
pub enum ChoiceError {
    #[error(transparent)]
    Store(#[from] RemoteError),
    #[error("{0}")]
    NotFound(String),
    /// The point with the given number is missing or corrupt.
    #[error("{0}")]
    Unreadable(String),
    /// Only an older point than the flags mean could be restored.
    #[error("{0}")]
    StepBack(String),
    /// The points have several topics of the wanted name.
    #[error("{0}")]
    Ambiguous(String),
}

/// Tells the user what happens during a choice.
#[derive(Clone, Copy)]
pub struct Reporter<'a> {
    pub on_warning: &'a (dyn Fn(&str) + Sync),
    /// Gets the number of points that the search for a topic has passed.
    pub on_searched: &'a (dyn Fn(u64) + Sync),
}

/// The topics by which a point is judged.
#[derive(Clone, Copy)]
pub enum Wanted<'a> {
    Topic(&'a str),
    AllBut(&'a BTreeSet<String>),
}

/// The restore points of a store.
pub struct Points {
    pub bucket: Bucket,
    pub catalog: Catalog,
}

/// The point that the flags lead to.
pub struct Choice {
    pub reader: PointReader,
    /// Why the flags may mean a newer point than that of `reader`.
    pub steps_back: Vec<String>,
    /// The newer point that was passed over because it is partial.
    partial: Option<PointId>,
}

/// The end of a search backwards for a topic.
struct TopicSearch {
    found: Option<PointReader>,
    /// The points that the search could not look into.
    unseen: Vec<String>,
}

pub fn name_of(point: PointId) -> String {
    format!("point {} of {}", point.number, date::format(point.time_ms).unwrap_or_default())
}

/// `None` if there are no such points.
pub fn lost_points(numbers: Range<u64>) -> Option<String> {
    let last = numbers.clone().next_back()?;
    Some(match numbers.start {
        first if first == last => format!("point {first} is missing or corrupt"),
        first => format!("points {first} to {last} are missing or corrupt"),
    })
}

fn partition_name(reader: &PointReader, (topic, index): TopicIdPartition) -> String {
    let name =
        reader.image.topic_by_id(topic).map_or(topic.to_string(), |topic| topic.name.to_string());
    format!("{name}:{index}")
}

impl Selector {
    pub fn takes_newest(&self) -> bool {
        self.at.is_none() && self.point.is_none()
    }

    /// The last point that the flags allow, which may be partial.
    pub async fn find(&self, points: &Points) -> Result<RestorePoint, ChoiceError> {
        let Points { bucket, catalog } = points;
        let found = match self.point {
            Some(number) if (catalog.first..catalog.end).contains(&number) => {
                Some(points.numbered(number).await?)
            }
            Some(_) => None,
            None => bucket.point_at(*catalog, self.at.unwrap_or(i64::MAX)).await?,
        };
        let Some(point) = found else {
            let oldest = name_of(points.oldest().await?.id);
            return Err(ChoiceError::NotFound(format!(
                "{} has no such restore point: it has those from {oldest} to point {}",
                bucket.url(),
                catalog.end - 1
            )));
        };

        Ok(point)
    }

    /// Names the lost points after `found` that the flags may mean. Their times are lost with them.
    pub async fn lost_after(
        &self,
        points: &Points,
        found: PointId,
    ) -> Result<Option<String>, ChoiceError> {
        if self.point.is_some() || self.at == Some(found.time_ms) {
            return Ok(None);
        }

        match self.at {
            Some(at) => Ok(lost_points(points.bucket.lost_points_at(points.catalog, at).await?)),
            None => points.passed_over(found.number, points.catalog.end).await,
        }
    }

    /// Says why `--at` may mean a newer point than `found`, although a later one stands between.
    async fn hidden_after(
        &self,
        points: &Points,
        found: PointId,
        reporter: Reporter<'_>,
    ) -> Result<Option<String>, ChoiceError> {
        let Some(at) = self.at.filter(|at| self.point.is_none() && *at != found.time_ms) else {
            return Ok(None);
        };

        let lost = match points.bucket.hidden_point(points.catalog, found.number, at).await? {
            None => return Ok(None),
            Some(HiddenPoint::InTime(newer)) => {
                return Ok(Some(format!(
                    "a clock went back, so --at also fits {}",
                    name_of(newer)
                )));
            }
            Some(HiddenPoint::Lost(numbers)) => lost_points(numbers).unwrap_or_default(),
        };

        let doubt = format!("{lost}, and --at may mean such a point if a clock went back");
        if at - found.time_ms > UNSURE_STEP_BACK_MS_MAX {
            return Ok(Some(doubt));
        }
        (reporter.on_warning)(&doubt);
        Ok(None)
    }

    /// For a restore. It refuses each step back, and names the points to choose from.
    pub async fn open(
        &self,
        points: &Points,
        wanted: Wanted<'_>,
        reporter: Reporter<'_>,
    ) -> Result<PointReader, ChoiceError> {
        let last = self.find(points).await?;
        let Choice { reader, steps_back, partial } =
            self.choose(points, last, wanted, reporter).await?;
        if steps_back.is_empty() {
            return Ok(reader);
        }

        let complete = reader.point.id;
        let mut line = format!(
            "{}. Nothing was changed; choose --point {} for the last complete one, {}",
            steps_back.join("; "),
            complete.number,
            name_of(complete)
        );
        if let Some(partial) = partial {
            line.push_str(&format!(", or --point {} for the partial one", partial.number));
        }
        Err(ChoiceError::StepBack(line))
    }

    /// The last point up to `last` that has all wanted partitions, unless the flags name the
    /// point. Without a time or a number, a topic that was deleted is sought in earlier points.
    pub async fn choose(
        &self,
        points: &Points,
        last: RestorePoint,
        wanted: Wanted<'_>,
        reporter: Reporter<'_>,
    ) -> Result<Choice, ChoiceError> {
        let mut steps_back = Vec::from_iter(self.lost_after(points, last.id).await?);
        if steps_back.is_empty() {
            steps_back.extend(self.hidden_after(points, last.id, reporter).await?);
        }

        let reader = match wanted {
            Wanted::Topic(name) if self.takes_newest() => {
                let search = points.last_with_topic(last, name, None, reporter).await?;
                steps_back.extend(search.unseen);
                let Some(found) = search.found else {
                    steps_back.push(format!("no restore point has a topic '{name}'"));
                    return Err(ChoiceError::NotFound(steps_back.join("; ")));
                };
                points.check_has_one_topic(&found, name, reporter).await?;
                found
            }
            _ => points.read(last).await?,
        };
        if let Some(name) = wanted.absent_topic(&reader) {
            let point = name_of(reader.point.id);
            steps_back.push(format!("{point} has no topic '{name}'"));
            return Err(ChoiceError::NotFound(steps_back.join("; ")));
        }

        let Some(lack) = wanted.lack(&reader) else {
            return Ok(Choice { reader, steps_back, partial: None });
        };
        if self.point.is_some() {
            (reporter.on_warning)(&lack);
            return Ok(Choice { reader, steps_back, partial: None });
        }

        steps_back.push(lack);
        let partial = reader.point.id;
        if let Some(earlier) = points.last_without_stale(&reader, wanted).await? {
            let reader = points.read(earlier).await?;
            if wanted.absent_topic(&reader).is_none() {
                return Ok(Choice { reader, steps_back, partial: Some(partial) });
            }
        }
        steps_back.push(format!("--point {} takes it all the same", partial.number));
        Err(ChoiceError::NotFound(steps_back.join("; ")))
    }
}

impl<'a> Wanted<'a> {
    /// A topic that the flags name, and the point does not have.
    fn absent_topic(self, reader: &PointReader) -> Option<&'a str> {
        let is_absent = |name: &&str| reader.image.topic(name).is_none();
        match self {
            Wanted::Topic(name) => Some(name).filter(is_absent),
            Wanted::AllBut(names) => names.iter().map(String::as_str).find(is_absent),
        }
    }

    /// Says what the point lacks, if it is partial for these topics.
    fn lack(self, reader: &PointReader) -> Option<String> {
        let stale = self.stale_partitions(reader, &reader.point);
        if stale.is_empty() {
            return None;
        }

        let examples = stale.iter().take(EXAMPLES_MAX).map(|id| partition_name(reader, *id));
        Some(format!(
            "{} is partial: it lacks the last records of {}, such as {}, and may tear transactions",
            name_of(reader.point.id),
            plural(stale.len(), "partition"),
            Vec::from_iter(examples).join(", ")
        ))
    }

    /// The partitions that the restore needs and `point` lacks. `reader` tells the names of topics.
    fn stale_partitions(self, reader: &PointReader, point: &RestorePoint) -> Vec<TopicIdPartition> {
        let id_of = |name: &str| reader.image.topic(name).map(|topic| topic.id);
        let mut stale = point.stale.clone();

        match self {
            Wanted::Topic(name) => {
                let topic = id_of(name);
                let coordinator = topic.and_then(|id| needed_coordinator_topic(reader, point, id));
                stale.retain(|(id, _)| [topic, coordinator].contains(&Some(*id)));
            }
            Wanted::AllBut(names) => {
                let unwanted: Vec<TopicId> = names.iter().filter_map(|name| id_of(name)).collect();
                stale.retain(|(id, _)| !unwanted.contains(id));
            }
        }
        stale
    }
}

impl Points {
    pub async fn open(bucket: Bucket) -> Result<Points, RemoteError> {
        Ok(Points { catalog: bucket.checked_catalog().await?, bucket: bucket.with_one_listing() })
    }

    pub async fn oldest(&self) -> Result<RestorePoint, ChoiceError> {
        let oldest =
            self.bucket.readable_point(&mut (self.catalog.first..self.catalog.end)).await?;
        oldest.ok_or_else(|| self.none())
    }

    async fn read(&self, point: RestorePoint) -> Result<PointReader, ChoiceError> {
        Ok(PointReader::open(&self.bucket, point).await?)
    }

    /// Names the points that a search has passed over on its way down from `end` to the point `found`,
    /// unless they were thinned out.
    async fn passed_over(&self, found: u64, end: u64) -> Result<Option<String>, ChoiceError> {
        let lost = self.bucket.lost_points_after(self.catalog, found).await?;
        if !lost.is_empty() {
            return Ok(lost_points(lost));
        }

        // A point that is not lost was thinned out, or the store has denied it only to the search.
        let denied = self.bucket.readable_point(&mut (found + 1..end)).await?;
        Ok(denied.map(|point| {
            format!(
                "the store has first denied {}, and has it now: repeat the command",
                name_of(point.id)
            )
        }))
    }

    async fn numbered(&self, number: u64) -> Result<RestorePoint, ChoiceError> {
        split_damage(self.bucket.point(number).await)?.map_err(|error| {
            ChoiceError::Unreadable(format!(
                "{error}; old points may be thinned out, and --at takes one that is left"
            ))
        })
    }

    pub fn none(&self) -> ChoiceError {
        ChoiceError::NotFound(format!(
            "{} has no restore point: check the URL, and backup.enable of its cluster",
            self.bucket.url()
        ))
    }

    async fn last_without_stale(
        &self,
        reader: &PointReader,
        wanted: Wanted<'_>,
    ) -> Result<Option<RestorePoint>, ChoiceError> {
        let partial = &reader.point;
        let mut numbers = (self.catalog.first..partial.id.number).rev().take(PARTIAL_POINTS_MAX);
        while let Some(point) = self.bucket.readable_point(&mut numbers).await? {
            if wanted.stale_partitions(reader, &point).is_empty() {
                return Ok(Some(point));
            }
        }
        Ok(self.bucket.complete_point(self.catalog, partial).await?)
    }

    /// Points share their metadata until it changes, so this reads few of them.
    async fn last_with_topic(
        &self,
        from: RestorePoint,
        name: &str,
        other_than: Option<TopicId>,
        reporter: Reporter<'_>,
    ) -> Result<TopicSearch, ChoiceError> {
        let mut unseen = Vec::new();
        let mut next = Some(from);
        while let Some(point) = next {
            let end = point.metadata.serial.min(point.id.number);
            match split_damage(PointReader::open(&self.bucket, point).await)? {
                Ok(reader)
                    if reader
                        .image
                        .topic(name)
                        .is_some_and(|topic| Some(topic.id) != other_than) =>
                {
                    return Ok(TopicSearch { found: Some(reader), unseen });
                }
                Ok(_) => {}
                Err(error) => unseen.push(format!("{error}, so its points cannot be read")),
            }
            (reporter.on_searched)(self.catalog.end - end);
            next = self.bucket.point_before(self.catalog, end).await?;
            if let Some(earlier) = next.as_ref().filter(|earlier| earlier.id.number + 1 < end) {
                unseen.extend(self.passed_over(earlier.id.number, end).await?);
            }
        }
        Ok(TopicSearch { found: None, unseen })
    }

    /// A client may have created a deleted topic again. Its name then does not say which is meant.
    async fn check_has_one_topic(
        &self,
        reader: &PointReader,
        name: &str,
        reporter: Reporter<'_>,
    ) -> Result<(), ChoiceError> {
        let id = reader.image.topic(name).map(|topic| topic.id);
        let is_in_all_points =
            self.oldest().await?.partitions.keys().any(|(topic, _)| Some(*topic) == id);
        if !is_in_all_points
            && let Some(earlier) =
                self.last_with_topic(reader.point.clone(), name, id, reporter).await?.found
        {
            let last = earlier.point.id;
            return Err(ChoiceError::Ambiguous(format!(
                "an earlier topic '{name}' was deleted after {}, and created again. Nothing was \
                 changed; choose --point {} for the deleted topic, or --point {} for the later one",
                name_of(last),
                last.number,
                reader.point.id.number
            )));
        }
        Ok(())
    }
}
