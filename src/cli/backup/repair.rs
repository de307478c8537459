//! `ottla backup repair` and `ottla backup delete`: the commands that change a store.

use clap::Args;
use ottla_admin::words::plural;
use ottla_commands::failure::Failure;
use ottla_commands::progress;
use ottla_commands::refusal::{CONFLICT, PARTLY_DONE};
use ottla_commands::table::Printer;
use ottla_server::restore::choice::Points;
use ottla_storage::remote::catalog::{CATALOG_KEY, Catalog};
use ottla_storage::remote::format::manifest_key;
use ottla_storage::remote::identity::IDENTITY_KEY;
use ottla_storage::remote::point::RestorePoint;
use serde_json::json;

use super::not_found;
use super::source::{Store, choice_failure, time};
use crate::backup::store_failure;

#[derive(Args, Clone, Debug)]
pub struct Repair {
    #[command(flatten)]
    pub store: Store,
    /// Also write a manifest that begins after a gap, and so gives up the records before it
    #[arg(long)]
    skip_damaged: bool,
    /// Let a cluster use the store although its disks are older; topics that it lacks go after the quarantine
    #[arg(long, conflicts_with = "dry_run")]
    accept_older_cluster: bool,
    /// Show what would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Print JSON, one object a line
    #[arg(long)]
    pub json: bool,
}

#[derive(Args, Clone, Debug)]
pub struct Delete {
    #[command(flatten)]
    pub store: Store,
    /// The points before the last complete one up to this time: 2026-01-31T08:00 (UTC) or -1h
    #[arg(long, value_name = "TIME", value_parser = time, allow_hyphen_values = true)]
    #[arg(required_unless_present = "all")]
    before: Option<i64>,
    /// All points, also the last one
    #[arg(long, conflicts_with = "before")]
    all: bool,
    /// Delete them; without this they are only counted
    #[arg(short, long)]
    yes: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

impl Repair {
    pub async fn run(&self, points: &Points, mut output: Printer) -> Result<(), Failure> {
        let bucket = &points.bucket;
        if !bucket.exists(IDENTITY_KEY).await.map_err(store_failure)? {
            return Err(not_found(format!(
                "{} is no store of a cluster: check the URL",
                bucket.url()
            )));
        }

        let bar = progress::waiting().with_message("reading");
        let mut rows = Vec::new();
        if let Some(repair) = bucket.plan_catalog_repair().await.map_err(store_failure)? {
            if !self.dry_run {
                bucket
                    .swap_catalog(repair.catalog, repair.replaces)
                    .await
                    .map_err(store_failure)?;
            }
            rows.push(json!({"object": CATALOG_KEY, "start": repair.catalog.first, "end": repair.catalog.end, "written": !self.dry_run}));
        }

        let mut lines = Vec::new();
        for repair in bucket.plan_manifest_repairs().await.map_err(store_failure)? {
            let key = manifest_key(repair.id);
            let writes = !self.dry_run && (self.skip_damaged || !repair.leaves_out_segments);
            if writes {
                bucket.repair_manifest(&repair).await.map_err(store_failure)?;
            }
            if repair.leaves_out_segments {
                let advice = if writes {
                    "all earlier ones are given up"
                } else {
                    "put their objects back, or give up all earlier ones with --skip-damaged"
                };
                lines.push(format!(
                    "{key}: the records just before offset {} are missing; {advice}",
                    repair.offsets.start
                ));
            }
            rows.push(json!({"object": key, "start": repair.offsets.start.0, "end": repair.offsets.end.0, "written": writes}));
        }
        let has_nothing_left = lines.is_empty() && (rows.is_empty() || !self.dry_run);
        if has_nothing_left {
            lines.extend(loss_beyond_repair(points).await?);
        }
        lines.extend(lost_partitions(points).await?);
        drop(bar);

        output.rows(&["object", "start", "end", "written"], &rows)?;
        if self.accept_older_cluster {
            bucket.accept_older_cluster().await.map_err(store_failure)?;
            output.text("The store accepts its cluster as that is now.")?;
        } else if rows.is_empty() && lines.is_empty() {
            output.text("The manifests and the list of points need no repair.")?;
        }
        if lines.is_empty() { Ok(()) } else { Err(Failure::Several { code: PARTLY_DONE, lines }) }
    }
}

impl Delete {
    pub async fn run(&self, points: &Points, mut output: Printer) -> Result<(), Failure> {
        let Points { bucket, catalog } = points;
        if catalog.last().is_none() {
            return Err(choice_failure(points.none()));
        }

        // `--all` reads no point, so it also ends a deletion that was interrupted.
        let mut kept = None;
        if let Some(time_ms) = self.before {
            let oldest = points.oldest().await.map_err(choice_failure)?;
            let last = bucket
                .point_at(*catalog, time_ms)
                .await
                .map_err(store_failure)?
                .unwrap_or_else(|| oldest.clone());
            let complete = bucket.complete_point(*catalog, &last).await.map_err(store_failure)?;
            let number = complete.map_or(oldest.id.number, |point| point.id.number);
            kept = Some(
                bucket
                    .point_to_keep(*catalog, number)
                    .await
                    .map_err(store_failure)?
                    .unwrap_or(oldest),
            );
        }
        assert_eq!(kept.is_none(), self.all, "only --all deletes the last point");

        let end = kept.as_ref().map_or(catalog.end, |point| point.id.number);
        let count =
            bucket.count_points(Catalog { end, ..*catalog }).await.map_err(store_failure)?;
        let deleted = plural(count, "restore point");
        if let Some(kept) = kept.as_ref().filter(|_| count > 0) {
            check_one_stays_intact(points, kept).await?;
        }
        if !self.yes {
            return Err(Failure::Usage(format!(
                "this deletes {deleted} for good: confirm with --yes"
            )));
        }

        bucket.delete_points(*catalog, kept.as_ref()).await.map_err(store_failure)?;
        match output.json {
            true => output.object(&json!({"deleted": count})),
            false => output.text(&format!(
                "Deleted {deleted}. The brokers delete the segments that only those needed."
            )),
        }
    }
}

/// A manifest is rebuilt from the objects that are there, so a repair does not see a lost folder,
/// nor the lost end of one. The newest point shows those.
async fn loss_beyond_repair(points: &Points) -> Result<Option<String>, Failure> {
    let Points { bucket, catalog } = points;
    let newest = bucket.point_before(*catalog, catalog.end).await.map_err(store_failure)?;
    let mut lacking =
        bucket.points_without_segments(newest.as_slice()).await.map_err(store_failure)?;

    Ok(lacking.pop_first().map(|(number, error)| {
        format!("point {number} still needs {error}; put the objects back, or restore with --skip-damaged")
    }))
}

/// One line for each partition of which the store has nothing left.
async fn lost_partitions(points: &Points) -> Result<Vec<String>, Failure> {
    let lost = points.bucket.lost_partitions().await.map_err(store_failure)?;
    let advice = "put them back, or give up its records: restart its leader, and trim a tiered one";
    let line =
        |id| format!("{}: all objects of this partition are missing; {advice}", manifest_key(id));
    Ok(lost.into_iter().map(line).collect())
}

/// Looks at the oldest point that stays, and at the last complete one.
async fn check_one_stays_intact(points: &Points, oldest: &RestorePoint) -> Result<(), Failure> {
    let Points { bucket, catalog } = points;
    let Some((_, error)) = bucket
        .damaged_points(std::slice::from_ref(oldest))
        .await
        .map_err(store_failure)?
        .pop_first()
    else {
        return Ok(());
    };

    let newest = bucket
        .point_before(*catalog, catalog.end)
        .await
        .map_err(store_failure)?
        .unwrap_or_else(|| oldest.clone());
    let complete = bucket.complete_point(*catalog, &newest).await.map_err(store_failure)?;
    if complete.is_some()
        && bucket.damaged_points(complete.as_slice()).await.map_err(store_failure)?.is_empty()
    {
        return Ok(());
    }

    let line = format!(
        "{error}, so the points that would stay are damaged: choose an earlier time, or --all"
    );
    Err(Failure::Request { code: CONFLICT, line })
}
