//! `ottla backup`: lists, verifies, repairs, makes and deletes restore points. Only `now` needs a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use clap::Subcommand;
use ottla_admin::words::plural;
use ottla_base::env::store::StoreError;
use ottla_base::text::date;
use ottla_base::types::cold::ColdCollect;
use ottla_client::store::{PointOutcome, backup_now};
use ottla_commands::cluster::health::still_needed;
use ottla_commands::failure::Failure;
use ottla_commands::refusal::{CHECK_FAILED, NO_ANSWER, NOT_ALLOWED, NOT_FOUND, failed};
use ottla_commands::session::{self, Flags, Session};
use ottla_commands::table::{Printer, size};
use ottla_commands::{output, progress};
use ottla_os::TokioEnv;
use ottla_server::restore::choice::{
    Choice, Points, Reporter, Selector, Wanted, lost_points, name_of,
};
use ottla_storage::remote::bucket::{RemoteCause, RemoteError};
use ottla_storage::remote::identity::{IDENTITY_KEY, StoreIdentity};
use ottla_storage::remote::point::{PointId, RestorePoint};
use serde_json::json;

use self::source::{Source, Store, choice_failure};
use super::storage;

mod repair;
pub mod source;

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
        /// Do not look whether the objects of the points exist
        #[arg(long)]
        quick: bool,
        /// Print JSON, one object a line
        #[arg(long)]
        json: bool,
    },
    /// Read all records of a restore point and of the tiered topics, and check them
    #[command(after_help = "Examples:\n  ottla backup verify --from file:///mnt/backup")]
    Verify {
        #[command(flatten)]
        source: Source,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Have a running cluster make a restore point, and wait for it
    #[command(after_help = "Examples:\n  ottla backup now -b localhost:9092")]
    Now(Flags),
    /// Rebuild lost, corrupt or outdated manifests and the list of points; it deletes no records
    #[command(after_help = "Examples:\n  ottla backup repair --from file:///mnt/backup --dry-run")]
    Repair(repair::Repair),
    /// Delete restore points, also in a full store
    #[command(
        after_help = "Examples:\n  ottla backup delete --from file:///mnt/backup --before -24h --yes"
    )]
    Delete(repair::Delete),
}

pub fn store_failure(error: RemoteError) -> Failure {
    let line = error.to_string();
    match error.cause {
        _ if error.is_damage() => Failure::Data(line),
        _ if error.is_refusal() => Failure::Config(vec![line]),
        RemoteCause::Store(StoreError::Denied(_)) => Failure::Request { code: NOT_ALLOWED, line },
        _ => Failure::Request { code: NO_ANSWER, line },
    }
}

fn not_found(line: String) -> Failure {
    Failure::Request { code: NOT_FOUND, line }
}

pub fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::List { source, limit, quick, json } => {
            with_store(&source.store, *json, async |points, output| {
                let last = source.selector().find(points).await.map_err(choice_failure)?;
                let listed = read_points(points, last, *limit).await?;
                warn_of_lost_points(source.selector(), points, &listed).await?;
                let damage = if *quick {
                    None
                } else {
                    Some(points.bucket.damaged_points(&listed).await.map_err(store_failure)?)
                };
                list(points, &listed, damage, output).await
            })
        }
        Command::Verify { source, json } => {
            with_store(&source.store, *json, async |points, output| {
                verify(source.selector(), points, output).await
            })
        }
        Command::Now(flags) => session::run(flags, now),
        Command::Repair(repair) => {
            with_store(&repair.store, repair.json, async |points, output| {
                repair.run(points, output).await
            })
        }
        Command::Delete(delete) => {
            with_store(&delete.store, delete.json, async |points, output| {
                delete.run(points, output).await
            })
        }
    }
}

fn with_store(
    store: &Store,
    json: bool,
    command: impl AsyncFnOnce(&Points, Printer) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let start = storage::load_with(&store.configuration, None)?;
    let runtime = storage::runtime()?;
    let points = runtime.block_on(store.open(&TokioEnv::new(runtime.handle().clone()), &start))?;
    runtime.block_on(command(&points, Printer::new(json, Box::new(io::stdout()))))
}

async fn now(mut session: Session) -> Result<(), Failure> {
    let what = "no complete restore point was made";
    let why = match backup_now(&mut session.client, session.timeout).await.map_err(failed(what))? {
        PointOutcome::Complete { number, time_ms } if session.output.json => {
            return session.output.object(&json!({"point": number, "time_ms": time_ms}));
        }
        PointOutcome::Complete { number, time_ms } => {
            return session.output.text(&format!("Made {}.", name_of(PointId { number, time_ms })));
        }
        PointOutcome::BackupIsOff => "the broker lacks backup.enable=true",
        PointOutcome::Failed => "see `ottla cluster health`, and the warnings of the brokers",
    };
    Err(Failure::Request { code: CHECK_FAILED, line: format!("{what}: {why}") })
}

async fn read_points(
    points: &Points,
    last: RestorePoint,
    limit: usize,
) -> Result<Vec<RestorePoint>, Failure> {
    let mut numbers = (points.catalog.first..=last.id.number).rev();
    let bar = progress::items(numbers.clone().take(limit).count() as u64).with_message("reading");

    let mut all = Vec::new();
    while all.len() < limit
        && let Some(point) =
            points.bucket.readable_point(&mut numbers).await.map_err(store_failure)?
    {
        all.push(point);
        bar.inc(1);
    }
    Ok(all)
}

/// Such points have no row, because their times are unknown. `listed` begins with the newest.
async fn warn_of_lost_points(
    selector: Selector,
    points: &Points,
    listed: &[RestorePoint],
) -> Result<(), Failure> {
    let mut lines = Vec::new();
    if let Some(newest) = listed.first() {
        lines.extend(selector.lost_after(points, newest.id).await.map_err(choice_failure)?);
    }

    // A gap before a point of an earlier release would take a listing of the packs.
    for pair in listed.windows(2).filter(|pair| pair[0].thinned_from.is_some()) {
        lines.extend(lost_points(pair[0].unexplained_gap(pair[1].id.number)));
    }
    for line in &lines {
        output::warn(line);
    }
    Ok(())
}

/// `damage` is `None` if the objects were not looked up.
async fn list(
    points: &Points,
    listed: &[RestorePoint],
    damage: Option<BTreeMap<u64, RemoteError>>,
    mut output: Printer,
) -> Result<(), Failure> {
    let row = |point: &RestorePoint| {
        let RestorePoint { id, stale, .. } = point;
        let state = match &damage {
            _ if !stale.is_empty() => "partial",
            None => "unchecked",
            Some(damage) if damage.contains_key(&id.number) => "damaged",
            Some(_) => "complete",
        };
        json!({
            "point": id.number,
            "time": date::format(id.time_ms),
            "time_ms": id.time_ms,
            "state": state,
            "stale_partitions": stale.len(),
            "offsets": point.offset_count(),
        })
    };
    output.rows(&["point", "time", "state", "offsets"], &Vec::from_iter(listed.iter().map(row)))?;

    if let Some((number, error)) = damage.as_ref().and_then(BTreeMap::last_key_value) {
        output.text(&format!("point {number} needs {error}"))?;
    }
    let count = plural(
        points.bucket.count_points(points.catalog).await.map_err(store_failure)?,
        "restore point",
    );
    let oldest = points.oldest().await.map_err(choice_failure)?;
    output.text(&format!("{count}; the oldest is {}", name_of(oldest.id)))
}

async fn verify(selector: Selector, points: &Points, mut output: Printer) -> Result<(), Failure> {
    let mut problems = BTreeSet::new();
    let mut reader = None;
    let mut only_partial = None;
    if points.catalog.last().is_some() || !selector.takes_newest() {
        let last = selector.find(points).await.map_err(choice_failure)?;
        match choose_for_cluster(selector, points, last).await {
            Ok(choice) => {
                problems.extend(choice.steps_back);
                reader = Some(choice.reader);
            }
            Err(Failure::Data(line)) => _ = problems.insert(line),
            Err(failure) if failure.code() == NOT_FOUND => only_partial = Some(failure),
            Err(failure) => return Err(failure),
        }
    }

    let bar = progress::bytes(0).with_message("verifying");
    let mut logs = Vec::new();
    let mut verified = Vec::new();
    if let Some(reader) = &reader {
        logs = reader.logs_with_holes(&|_| true).await.map_err(store_failure)?;
        bar.set_length(logs.iter().map(|log| log.bytes_from(log.cut.start)).sum());
        let damage = reader.verify(&logs, &|bytes| bar.inc(bytes)).await.map_err(store_failure)?;
        problems.extend(damage.iter().map(ToString::to_string));
        let topics = plural(reader.image.topics.len(), "topic");
        let name = name_of(reader.point.id);
        verified.push(format!("{name} is intact: {topics}, {}", size(bar.position())));
    }

    let segments = logs.iter().flat_map(|log| &log.segments);
    let mut needed: BTreeSet<_> =
        segments.flat_map(|segment| &segment.source).cloned().cold_collect();
    if selector.takes_newest() {
        let tiers = points.bucket.verify_tiers(&logs, &|bytes| bar.inc(bytes)).await;
        let tiers = tiers.map_err(store_failure)?;
        problems.extend(tiers.damage.iter().map(ToString::to_string));
        let has_contents = reader.is_some() || tiers.partitions > 0;
        problems.extend(problems_of_store(points, has_contents).await?);
        needed.extend(tiers.sources);
        if tiers.partitions > 0 {
            let partitions = plural(tiers.partitions, "partition");
            verified.push(format!("the tiers are intact: {partitions}"));
        }
    }
    let bytes = bar.position();
    drop(bar);
    needed.iter().try_for_each(|url| output.text(&still_needed(url)))?;
    if let Some(failure) = only_partial.filter(|_| problems.is_empty()) {
        return Err(failure);
    }
    if verified.is_empty() && problems.is_empty() {
        return Err(choice_failure(points.none()));
    }

    if output.json {
        let id = reader.as_ref().map(|reader| reader.point.id);
        output.object(&json!({
            "ok": problems.is_empty(),
            "point": id.map(|id| id.number),
            "time_ms": id.map(|id| id.time_ms),
            "topics": reader.map(|reader| reader.image.topics.len()),
            "bytes": bytes,
            "needed_stores": needed,
            "problems": problems,
        }))?;
    }
    match problems.is_empty() {
        true => verified.iter().try_for_each(|line| output.text(line)),
        false => Err(Failure::Several { code: CHECK_FAILED, lines: Vec::from_iter(problems) }),
    }
}

async fn choose_for_cluster(
    selector: Selector,
    points: &Points,
    last: RestorePoint,
) -> Result<Choice, Failure> {
    let reporter = Reporter { on_warning: &output::warn, on_searched: &drop };
    let choice = selector.choose(points, last, Wanted::AllBut(&BTreeSet::new()), reporter).await;
    choice.map_err(choice_failure)
}

/// What is wrong with the store apart from its records. One without contents may be no store at all.
async fn problems_of_store(points: &Points, has_contents: bool) -> Result<Vec<String>, Failure> {
    let Points { bucket, catalog } = points;
    let mut problems = Vec::new();

    let identity = bucket.inspect::<StoreIdentity>(IDENTITY_KEY).await.map_err(store_failure)?;
    if let Err(error) = identity.value
        && (has_contents || !error.is(&StoreError::NotFound))
    {
        problems.push(error.to_string());
    }

    // Intact tiers must not pass for a backup whose points are all gone.
    if has_contents && catalog.last().is_none() {
        let packs = bucket.packs_below(u64::MAX).await.map_err(store_failure)?;
        if packs.last().is_some_and(|pack| pack.serial >= catalog.first) {
            problems
                .push(format!("{} has the packs of a backup, and no restore point", bucket.url()));
        }
    }
    Ok(problems)
}
