//! `ottla backup`: lists and verifies restore points. It reads the store, and needs no cluster.

use std::io;

use clap::{Args, Subcommand};
use ottla::client::offsets::Position;
use ottla::config::builder::StartupConfig;
use ottla::config::store::StoreUrl;
use ottla::env::erased::DynEnv;
use ottla::env::store::StoreError;
use ottla::env::tokio::TokioEnv;
use ottla::remote::bucket::{Bucket, RemoteCause, RemoteError};
use ottla::remote::catalog::Catalog;
use ottla::remote::point::{PointId, RestorePoint};
use ottla::remote::point_reader::PointReader;
use ottla::types::cold::ColdSort;
use ottla::types::date;
use serde_json::json;

use super::escape::quoted;
use super::failure::Failure;
use super::partitions::plural;
use super::refusal::{CHECK_FAILED, NO_ANSWER, NOT_ALLOWED, NOT_FOUND};
use super::storage::{self, Configuration};
use super::table::{Printer, size};
use super::{output, position, progress};

pub const EXAMPLES: &str = "\
Examples:
  ottla backup list --from file:///mnt/backup
  ottla backup verify --from s3://bucket/prod --config server.properties";

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// List restore points, the newest first
    #[command(after_help = "Examples:\n  ottla backup list --from file:///mnt/backup --at -1h")]
    List {
        #[command(flatten)]
        source: Source,
        /// How many points to show
        #[arg(short = 'n', long, value_name = "N", default_value_t = 10)]
        limit: usize,
        /// Print JSON, one object a line
        #[arg(long)]
        json: bool,
    },
    /// Read all records of a restore point, and check them
    #[command(after_help = "Examples:\n  ottla backup verify --from file:///mnt/backup")]
    Verify {
        #[command(flatten)]
        source: Source,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args, Clone, Debug)]
pub struct Source {
    /// The object.store.url of the cluster that made the backup
    #[arg(long, value_name = "URL", value_parser = StoreUrl::parse)]
    from: StoreUrl,
    /// The last point up to this time: 2026-01-31T08:00 (UTC), -1h, or milliseconds since 1970 [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = time, allow_hyphen_values = true)]
    at: Option<i64>,
    /// The point with this number, also if it is partial
    #[arg(long, value_name = "NUMBER", conflicts_with = "at")]
    point: Option<u64>,
    #[command(flatten)]
    pub configuration: Configuration,
}

fn time(text: &str) -> Result<i64, String> {
    match position::position(&format!("@{}", text.trim_start_matches('@'))) {
        Ok(Position::Time { timestamp_ms }) => Ok(timestamp_ms),
        _ => Err(format!("{} is not a time: use 2026-01-31T08:00 or -1h", quoted(text))),
    }
}

impl From<RemoteError> for Failure {
    fn from(error: RemoteError) -> Failure {
        let line = error.to_string();
        match error.cause {
            _ if error.is_damage() => Failure::Data(line),
            _ if error.is_refusal() => Failure::Config(vec![line]),
            RemoteCause::Store(StoreError::Denied(_)) => {
                Failure::Request { code: NOT_ALLOWED, line }
            }
            _ => Failure::Request { code: NO_ANSWER, line },
        }
    }
}

fn not_found(line: String) -> Failure {
    Failure::Request { code: NOT_FOUND, line }
}

pub fn name_of(point: PointId) -> String {
    format!("point {} of {}", point.number, date::format(point.time_ms).unwrap_or_default())
}

impl Source {
    /// The last point that the flags allow, which may be partial.
    async fn find(
        &self,
        env: &TokioEnv,
        start: &StartupConfig,
    ) -> Result<(Bucket<DynEnv>, Catalog, RestorePoint), Failure> {
        let url = &self.from.0;
        let bucket = Bucket::open(&DynEnv::new(env.clone()), url, &start.config)
            .map_err(|it| Failure::Config(vec![it.to_string()]))?;
        let (catalog, _) = bucket.catalog().await?;
        if catalog.last().is_none() {
            return Err(not_found(format!(
                "{url} has no restore point: check the URL, and backup.enable of its cluster"
            )));
        }
        let found = match self.point {
            Some(number) if (catalog.first..catalog.end).contains(&number) => {
                Some(bucket.point(number).await?)
            }
            Some(_) => None,
            None => bucket.point_at(catalog, self.at.unwrap_or(i64::MAX)).await?,
        };
        let Some(point) = found else {
            let oldest = name_of(bucket.point(catalog.first).await?.id);
            return Err(not_found(format!(
                "{url} has no such restore point: it has those from {oldest} to point {}",
                catalog.end - 1
            )));
        };
        Ok((bucket, catalog, point))
    }

    /// Without a time or a number, a `topic` that was deleted is sought in earlier points.
    pub async fn open(
        &self,
        env: &TokioEnv,
        start: &StartupConfig,
        topic: Option<&str>,
    ) -> Result<PointReader<DynEnv>, Failure> {
        let (bucket, catalog, mut point) = self.find(env, start).await?;
        if let Some(topic) = topic.filter(|_| self.at.is_none() && self.point.is_none()) {
            point = last_with_topic(&bucket, catalog, point, topic).await?;
        }
        if !point.stale.is_empty() {
            let partial = format!(
                "{} is partial: it lacks the last records of {}, and may tear transactions",
                name_of(point.id),
                plural(point.stale.len(), "partition")
            );
            let advice = format!("{partial}; --point {} takes it all the same", point.id.number);
            if self.point.is_none() {
                point = bucket
                    .complete_point(catalog, &point)
                    .await?
                    .ok_or_else(|| not_found(advice.clone()))?;
            }
            output::warn(if self.point.is_none() { &advice } else { &partial });
        }
        let reader = PointReader::open(&bucket, point).await?;
        match topic.filter(|name| reader.image.topic(name).is_none()) {
            Some(name) => Err(not_found(format!(
                "{} has no topic {}",
                name_of(reader.point.id),
                quoted(name)
            ))),
            None => Ok(reader),
        }
    }
}

/// Points share their metadata until it changes, so this reads few of them.
async fn last_with_topic(
    bucket: &Bucket<DynEnv>,
    catalog: Catalog,
    mut point: RestorePoint,
    topic: &str,
) -> Result<RestorePoint, Failure> {
    let bar = progress::items(catalog.end - catalog.first).with_message("searching");
    while PointReader::open(bucket, point.clone()).await?.image.topic(topic).is_none() {
        let earlier = (catalog.first..point.metadata.serial.min(point.id.number)).next_back();
        point = bucket
            .point(earlier.ok_or_else(|| {
                not_found(format!("no restore point has a topic {}", quoted(topic)))
            })?)
            .await?;
        bar.set_position(catalog.end - point.id.number);
    }
    Ok(point)
}

pub fn run(command: &Command) -> Result<(), Failure> {
    let (Command::List { source, json, .. } | Command::Verify { source, json }) = command;
    let (start, runtime) = (storage::load_with(&source.configuration, None)?, storage::runtime()?);
    let (env, output) =
        (TokioEnv::new(runtime.handle().clone()), Printer::new(*json, Box::new(io::stdout())));
    runtime.block_on(async {
        match command {
            Command::List { limit, .. } => {
                list(source.find(&env, &start).await?, *limit, output).await
            }
            Command::Verify { .. } => verify(&source.open(&env, &start, None).await?, output).await,
        }
    })
}

async fn list(
    (bucket, catalog, last): (Bucket<DynEnv>, Catalog, RestorePoint),
    limit: usize,
    mut output: Printer,
) -> Result<(), Failure> {
    let numbers = (catalog.first..=last.id.number).rev().take(limit);
    let (bar, mut rows) =
        (progress::items(numbers.clone().count() as u64).with_message("reading"), Vec::new());
    for number in bar.wrap_iter(numbers) {
        let RestorePoint { id, stale, partitions, .. } = bucket.point(number).await?;
        rows.push(json!({
            "point": number,
            "time": date::format(id.time_ms),
            "time_ms": id.time_ms,
            "state": if stale.is_empty() { "complete" } else { "partial" },
            "stale_partitions": stale.len(),
            "offsets": partitions.values().map(|it| it.cut.end.0 - it.cut.start.0).sum::<i64>(),
        }));
    }
    output.rows(&["point", "time", "state", "offsets"], &rows)?;
    let (count, oldest) =
        ((catalog.end - catalog.first) as usize, bucket.point(catalog.first).await?.id);
    output.text(&format!("{}; the oldest is {}", plural(count, "restore point"), name_of(oldest)))
}

async fn verify(reader: &PointReader<DynEnv>, mut output: Printer) -> Result<(), Failure> {
    let (bar, id) = (progress::bytes(0).with_message("verifying"), reader.point.id);
    let errors: Vec<RemoteError> = match reader.logs(&|_| true).await {
        Err(error) if error.is_damage() => vec![error],
        logs => {
            let logs = logs?;
            bar.set_length(logs.iter().map(|it| it.bytes_from(it.cut.start)).sum());
            reader.verify(&logs, &|bytes| bar.inc(bytes)).await?.into_iter().flatten().collect()
        }
    };
    let (bytes, topics) = (bar.position(), reader.image.topics.len());
    drop(bar);
    let mut lines: Vec<String> = errors.iter().map(ToString::to_string).collect();
    lines.cold_sort();
    lines.dedup();
    if output.json {
        output.object(&json!({"ok": lines.is_empty(), "point": id.number, "time_ms": id.time_ms, "topics": topics, "bytes": bytes, "problems": lines}))?;
    }
    match lines.is_empty() {
        true => output.text(&format!(
            "{} is intact: {}, {}",
            name_of(id),
            plural(topics, "topic"),
            size(bytes)
        )),
        false => Err(Failure::Several { code: CHECK_FAILED, lines }),
    }
}
