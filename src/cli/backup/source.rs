//! The flags that name a store and a restore point, and the choice of that point.

use std::collections::BTreeSet;

use clap::Args;
use ottla_admin::words::plural;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{TopicId, TopicIdPartition};
use ottla_client::client::offsets::Position;
use ottla_config::config::builder::StartupConfig;
use ottla_config::config::store::StoreUrl;
use ottla_os::TokioEnv;
use ottla_server::server::restore::transactions::needed_coordinator_topic;
use ottla_storage::remote::bucket::{Bucket, split_damage};
use ottla_storage::remote::catalog::Catalog;
use ottla_storage::remote::point::RestorePoint;
use ottla_storage::remote::point_reader::PointReader;

use super::{name_of, not_found};
use crate::backup::store_failure;
use crate::escape::quoted;
use crate::failure::Failure;
use crate::refusal::CONFLICT;
use crate::storage::Configuration;
use crate::{output, position, progress};

/// A restore does not go further back for a complete point without being told to.
const FALLBACK_MS_MAX: i64 = 15 * 60_000;
/// So many partial points are searched for one that has the wanted topics.
const PARTIAL_POINTS_MAX: usize = 100;
const EXAMPLES_MAX: usize = 3;

#[derive(Args, Clone, Debug)]
pub struct Store {
    /// The object.store.url of the cluster that made the backup
    #[arg(long, value_name = "URL", value_parser = StoreUrl::parse)]
    pub from: StoreUrl,
    #[command(flatten)]
    pub configuration: Configuration,
}

#[derive(Args, Clone, Debug)]
pub struct Source {
    #[command(flatten)]
    pub store: Store,
    /// The last point up to this time: 2026-01-31T08:00 (UTC), -1h, or milliseconds since 1970 [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = time, allow_hyphen_values = true)]
    at: Option<i64>,
    /// The point with this number, also if it is partial
    #[arg(long, value_name = "NUMBER", conflicts_with = "at")]
    point: Option<u64>,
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

pub fn time(text: &str) -> Result<i64, String> {
    match position::position(&format!("@{}", text.trim_start_matches('@'))) {
        Ok(Position::Time { timestamp_ms }) => Ok(timestamp_ms),
        _ => Err(format!("{} is not a time: use 2026-01-31T08:00 or -1h", quoted(text))),
    }
}

pub fn partition_name(reader: &PointReader, (topic, index): TopicIdPartition) -> String {
    let name =
        reader.image.topic_by_id(topic).map_or(topic.to_string(), |topic| topic.name.to_string());
    format!("{name}:{index}")
}

impl Store {
    pub async fn open(&self, env: &TokioEnv, start: &StartupConfig) -> Result<Points, Failure> {
        let bucket =
            Bucket::open(&DynEnv::new(env.clone()), &self.from.0, &start.config, &start.layers)
                .map_err(|error| Failure::Config(vec![error.to_string()]))?;
        Ok(Points {
            catalog: bucket.checked_catalog().await.map_err(store_failure)?,
            bucket: bucket.with_one_listing(),
        })
    }
}

impl Source {
    pub fn takes_newest(&self) -> bool {
        self.at.is_none() && self.point.is_none()
    }

    /// The last point that the flags allow, which may be partial.
    pub async fn find(&self, points: &Points) -> Result<RestorePoint, Failure> {
        let Points { bucket, catalog } = points;
        let found = match self.point {
            Some(number) if (catalog.first..catalog.end).contains(&number) => {
                Some(points.numbered(number).await?)
            }
            Some(_) => None,
            None => bucket
                .point_at(*catalog, self.at.unwrap_or(i64::MAX))
                .await
                .map_err(store_failure)?,
        };
        let Some(point) = found else {
            let oldest = name_of(points.oldest().await?.id);
            return Err(not_found(format!(
                "{} has no such restore point: it has those from {oldest} to point {}",
                bucket.url(),
                catalog.end - 1
            )));
        };

        if self.takes_newest() && Some(point.id.number) < catalog.last() {
            output::warn(&format!("the points after {} are missing or corrupt", name_of(point.id)));
        }
        Ok(point)
    }

    /// For a restore. Without a time or a number, a topic that was deleted is sought in earlier points.
    pub async fn open(
        &self,
        env: &TokioEnv,
        start: &StartupConfig,
        wanted: Wanted<'_>,
    ) -> Result<PointReader, Failure> {
        let points = self.store.open(env, start).await?;
        let mut newest = self.find(&points).await?;
        if let Wanted::Topic(name) = wanted
            && self.takes_newest()
        {
            let found = points.last_with_topic(newest, name, None).await?;
            let found = found.ok_or_else(|| {
                not_found(format!("no restore point has a topic {}", quoted(name)))
            })?;
            points.warn_of_earlier_topic(&found, name).await?;
            newest = found.point;
        }

        let newest_id = newest.id;
        let reader = self.complete(&points, newest, wanted).await?;
        let id = reader.point.id;
        if newest_id.time_ms - id.time_ms > FALLBACK_MS_MAX {
            let line = format!(
                "the last complete point is {}, which is much older: choose --point {} or --point {}",
                name_of(id),
                id.number,
                newest_id.number
            );
            return Err(Failure::Request { code: CONFLICT, line });
        }

        match wanted.names().into_iter().find(|name| reader.image.topic(name).is_none()) {
            Some(name) => Err(not_found(format!("{} has no topic {}", name_of(id), quoted(name)))),
            None => Ok(reader),
        }
    }

    /// The last point up to this one that has all wanted partitions, unless the flags name the point.
    pub async fn complete(
        &self,
        points: &Points,
        point: RestorePoint,
        wanted: Wanted<'_>,
    ) -> Result<PointReader, Failure> {
        let reader = PointReader::open(&points.bucket, point).await.map_err(store_failure)?;
        let stale: Vec<String> = wanted
            .stale_partitions(&reader, &reader.point)
            .into_iter()
            .map(|id| partition_name(&reader, id))
            .collect();
        if stale.is_empty() {
            return Ok(reader);
        }

        let partial = format!(
            "{} is partial: it lacks the last records of {}, such as {}, and may tear transactions",
            name_of(reader.point.id),
            plural(stale.len(), "partition"),
            stale[..stale.len().min(EXAMPLES_MAX)].join(", ")
        );
        if self.point.is_some() {
            output::warn(&partial);
            return Ok(reader);
        }

        let advice = format!("{partial}; --point {} takes it all the same", reader.point.id.number);
        let earlier = points.last_without_stale(&reader, wanted).await?;
        let earlier = earlier.ok_or_else(|| not_found(advice.clone()))?;
        output::warn(&advice);
        PointReader::open(&points.bucket, earlier).await.map_err(store_failure)
    }
}

impl<'a> Wanted<'a> {
    fn names(self) -> Vec<&'a str> {
        match self {
            Wanted::Topic(name) => vec![name],
            Wanted::AllBut(names) => names.iter().map(String::as_str).collect(),
        }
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
    pub async fn oldest(&self) -> Result<RestorePoint, Failure> {
        let oldest = self
            .bucket
            .readable_point(&mut (self.catalog.first..self.catalog.end))
            .await
            .map_err(store_failure)?;
        oldest.ok_or_else(|| self.none())
    }

    async fn numbered(&self, number: u64) -> Result<RestorePoint, Failure> {
        split_damage(self.bucket.point(number).await).map_err(store_failure)?.map_err(|error| {
            Failure::Data(format!(
                "{error}; old points may be thinned out, and --at takes one that is left"
            ))
        })
    }

    pub fn none(&self) -> Failure {
        not_found(format!(
            "{} has no restore point: check the URL, and backup.enable of its cluster",
            self.bucket.url()
        ))
    }

    async fn last_without_stale(
        &self,
        reader: &PointReader,
        wanted: Wanted<'_>,
    ) -> Result<Option<RestorePoint>, Failure> {
        let partial = &reader.point;
        let mut numbers = (self.catalog.first..partial.id.number).rev().take(PARTIAL_POINTS_MAX);
        while let Some(point) =
            self.bucket.readable_point(&mut numbers).await.map_err(store_failure)?
        {
            if wanted.stale_partitions(reader, &point).is_empty() {
                return Ok(Some(point));
            }
        }
        self.bucket.complete_point(self.catalog, partial).await.map_err(store_failure)
    }

    /// Points share their metadata until it changes, so this reads few of them.
    async fn last_with_topic(
        &self,
        from: RestorePoint,
        name: &str,
        other_than: Option<TopicId>,
    ) -> Result<Option<PointReader>, Failure> {
        let bar = progress::items(self.catalog.end - self.catalog.first).with_message("searching");
        let mut next = Some(from);
        while let Some(point) = next {
            let end = point.metadata.serial.min(point.id.number);
            match split_damage(PointReader::open(&self.bucket, point).await)
                .map_err(store_failure)?
            {
                Ok(reader)
                    if reader
                        .image
                        .topic(name)
                        .is_some_and(|topic| Some(topic.id) != other_than) =>
                {
                    return Ok(Some(reader));
                }
                Ok(_) => {}
                Err(error) => output::warn(&format!("{error}; its points are passed over")),
            }
            bar.set_position(self.catalog.end - end);
            next = self.bucket.point_before(self.catalog, end).await.map_err(store_failure)?;
        }
        Ok(None)
    }

    /// A client may have created a deleted topic again.
    async fn warn_of_earlier_topic(&self, reader: &PointReader, name: &str) -> Result<(), Failure> {
        let id = reader.image.topic(name).map(|topic| topic.id);
        let is_in_all_points =
            self.oldest().await?.partitions.keys().any(|(topic, _)| Some(*topic) == id);
        if !is_in_all_points
            && let Some(earlier) = self.last_with_topic(reader.point.clone(), name, id).await?
        {
            let last = earlier.point.id;
            output::warn(&format!(
                "an earlier topic {} was deleted after {}; --point {} restores that one",
                quoted(name),
                name_of(last),
                last.number
            ));
        }
        Ok(())
    }
}
