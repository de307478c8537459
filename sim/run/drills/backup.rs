//! Drills of a backup: something else deletes its objects, or one broker has other options.

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_sim_plan::store::STORE_URL;
use ottla_sim_world::store::Objects;
use ottla_storage::remote::bucket::{Bucket, RemoteError};
use ottla_storage::remote::catalog::CATALOG_KEY;
use ottla_storage::remote::format::{MANIFEST, folder_of};
use ottla_storage::remote::point_reader::PointReader;

use super::{Drills, Outcome, PATIENCE_MS, expect, text};
use crate::broker::source;

/// Longer than 24 sweeps.
const AUDIT_MS: u64 = 3 * PATIENCE_MS;
/// Longer than two intervals of the backup.
const UNMOUNTED_MS: u64 = 12_000;

/// What the newest restore point has of a partition.
#[derive(Debug, PartialEq)]
enum Backed {
    InSegments,
    InPacks,
    Stale,
    Unreadable,
}

impl Drills {
    /// The broker that drives the backup restarts with a wrong file. Points are still made, and none goes early.
    pub(super) async fn differing_backup_options(&mut self) -> Outcome {
        let driver = self.plan.brokers().next().ok_or("no broker")?;
        if !self.plan.has_backup() || !self.plan.spare_brokers().contains(&driver) {
            return self.skip("the plan has no backup, or its driver is the only controller");
        }
        let retention_ms = self.option("backup.retention.ms").ok_or("no retention")?;
        let kept = retention_ms / self.option("backup.interval.ms").ok_or("no interval")?;
        let bucket = source(&self.env, &self.plan)?;
        let (before, _) = bucket.catalog().await.map_err(text)?;

        let wrong: [&[(&str, &str)]; 3] = [
            &[("backup.enable", "false"), ("backup.retention.ms", "1000")],
            &[("backup.retention.ms", "1000")],
            &[("backup.thin.after.ms", "1000"), ("backup.thin.interval.ms", "20000")],
        ];
        let wrong = *self.prng.pick(&wrong);
        self.restart_one_with(driver, wrong).await?;
        within!(self, AUDIT_MS, {
            let (now, _) = bucket.catalog().await.map_err(text)?;
            expect(
                "the points have stayed",
                now.first == before.first || now.end - now.first >= kept,
                true,
            )?;
            now.end > before.end + kept + 10
        });
        self.restart_one_with(driver, &[]).await
    }

    async fn restart_one_with(
        &self,
        node: usize,
        options: &[(&'static str, &'static str)],
    ) -> Outcome {
        self.operator.set_options(options);
        self.stopped(node).await?;
        self.world.start(node);
        within!(self, PATIENCE_MS, self.is_healthy());
        Ok(())
    }

    /// The backup is repaired, or its points are partial until the objects are back.
    pub(super) async fn damaged_backup(&mut self) -> Outcome {
        if !self.plan.has_backup() {
            return self.skip("the plan has no backup");
        }
        let (node, is_tiered) = (self.any_broker(), self.prng.happens(0.5));
        if is_tiered {
            self.create_offloaded(&[node]).await?;
        } else {
            self.create(&[node], &[("min.insync.replicas", "1")]).await?;
            self.fill(node, 5, 10).await?;
        }
        let id = (self.topic_id()?, 0);
        let bucket = source(&self.env, &self.plan)?;
        within!(self, AUDIT_MS, newest(&bucket, id).await == Ok(Backed::InSegments));

        let (folder, hits_manifest) =
            (format!("{STORE_URL}/{}", folder_of(id)), self.prng.happens(0.3));
        let taken: Objects = self.world.store.with_objects(|all| {
            all.extract_if(.., |url, _| {
                url.starts_with(&folder) && url.ends_with(MANIFEST) == hits_manifest
            })
            .cold_collect()
        });
        // The leader has a copy of the manifest, and of the records that are not tiered.
        if is_tiered && !hits_manifest {
            within!(self, AUDIT_MS, newest(&bucket, id).await == Ok(Backed::Stale));
            self.world.store.with_objects(|all| all.extend(taken));
        }
        within!(self, AUDIT_MS, newest(&bucket, id).await == Ok(Backed::InSegments));

        // As if it were unmounted.
        let taken: Objects = self.world.store.with_objects(std::mem::take);
        self.sleep(UNMOUNTED_MS).await;
        expect("a catalog in the empty store", bucket.exists(CATALOG_KEY).await, Ok(false))?;
        self.world.store.with_objects(|all| all.extend(taken));

        self.world.store.with_objects(|all| all.remove(&format!("{STORE_URL}/{CATALOG_KEY}")));
        within!(self, PATIENCE_MS, bucket.exists(CATALOG_KEY).await == Ok(true));
        within!(self, PATIENCE_MS, newest(&bucket, id).await == Ok(Backed::InSegments));
        Ok(())
    }
}

async fn newest(bucket: &Bucket, id: TopicIdPartition) -> Result<Backed, RemoteError> {
    let point = bucket.point(bucket.catalog().await?.0.last().unwrap_or(0)).await?;
    if point.stale.contains(&id) {
        return Ok(Backed::Stale);
    }
    if point.partitions.get(&id).is_none_or(|it| it.segments_end < Offset(5)) {
        return Ok(Backed::InPacks);
    }
    let reader = PointReader::open(bucket, point).await?;
    let errors = reader.verify(&reader.logs(&|it| it == id).await?, &|_| ()).await?;
    Ok(if errors.is_empty() { Backed::InSegments } else { Backed::Unreadable })
}
