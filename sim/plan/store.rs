//! A cluster with an object store: tiers for its topics, a backup, or both, and what befalls the store.

use std::ops::Range;
use std::time::Duration;

use clap::ValueEnum;
use ottla_config::values::store::TIERED;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::store::{StoreFault, StoreFaultKind};
use serde::{Deserialize, Serialize};

use super::drills::{Drill, Requirement};
use super::features::Feature;
use crate::Plan;
use crate::clients::{AdminAction, AdminStep};

pub const STORE_URL: &str = "s3://bucket/first";
/// The label of each `RestoreForm` begins with this.
pub const FORM_LABEL: &str = "restore, ";
pub const QUARANTINE: Duration = Duration::from_secs(8);
const INTERRUPTED: Range<Duration> = Duration::from_micros(100)..Duration::from_secs(1);
const WITH_STORE: f64 = 0.4;
const WITH_FORM: f64 = 0.6;
const WITH_OLD_DISKS: f64 = 0.5;
/// Later copies only take longer to read.
const COPIED_WITHIN_MS: u64 = 60_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StorePlan {
    pub faults: Vec<StoreFault>,
    /// Only with a backup.
    pub restore: Option<RestorePlan>,
    #[serde(default)]
    pub old_disks: Option<OldDisksPlan>,
    /// Only in a plan without a budget.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damages: Vec<PlannedDamage>,
}

/// It hits one of the objects that hold records at that time.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedDamage {
    pub at_ms: u64,
    pub damage: ObjectDamage,
    /// It hits a manifest instead.
    #[serde(default)]
    pub hits_manifest: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObjectDamage {
    FlippedBit,
    Shortened,
    Missing,
}

/// All disks and the store are copied at two times. After the run, an operator starts from copies that do not fit together.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OldDisksPlan {
    pub mistake: Mistake,
    pub at_ms: u64,
    /// Until the second copy.
    pub after_ms: u64,
    /// For each node.
    pub starts_ms: Vec<u64>,
    /// The store does not answer for so long after the first of those.
    pub outage_ms: u64,
    /// The operator has not stopped the producers.
    pub writes_early: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mistake {
    /// The earlier disks with the later store.
    OldDisks,
    /// The same, beside a cluster on the later disks.
    Clone,
    /// The later disks with the earlier store.
    OldStore,
}

/// A second cluster is made from a random restore point of the store as it was at `at_ms`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RestorePlan {
    pub at_ms: u64,
    pub nodes: usize,
    pub has_store: bool,
    #[serde(default)]
    pub downloads: bool,
    /// Earlier attempts on the first node lose their power so long after their first write.
    #[serde(default)]
    pub interruptions_micros: Vec<u64>,
    /// The same point is then restored in these ways, too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forms: Vec<RestoreForm>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum RestoreForm {
    /// `--topic --as`, while nodes of the cluster crash.
    TopicIntoCluster,
    /// `--topic --as --data-dir`.
    TopicIntoNodes,
    /// `--exclude`.
    WithoutTopic,
    /// `--skip-damaged`, after the loss of a segment.
    SkipDamaged,
    /// One of three nodes is not restored, and starts empty.
    ForgottenNode,
    /// With `--at` and without it, after the loss of points.
    LostPoints,
}

impl RestoreForm {
    pub fn all() -> &'static [RestoreForm] {
        RestoreForm::value_variants()
    }

    /// A batch counts under this name how often the form was judged.
    pub fn label(self) -> String {
        format!("{FORM_LABEL}{self:?}")
    }

    fn draw_some(prng: &mut Prng) -> Vec<RestoreForm> {
        RestoreForm::all().iter().copied().filter(|_| prng.happens(WITH_FORM)).collect()
    }
}

impl Plan {
    pub(super) fn draw_store(&mut self, prng: &mut Prng) {
        if self.may_destroy_last_copy() {
            return;
        }

        if self.draws(Feature::Tiers, WITH_STORE, prng) || self.wanted.contains(&Feature::Backup) {
            self.add_store(prng);
        }
    }

    pub(super) fn add_store(&mut self, prng: &mut Prng) {
        let (has_backup, has_tiers) =
            *prng.pick(&[(true, true), (true, true), (true, false), (false, true)]);
        let has_backup = has_backup || self.wanted.contains(&Feature::Backup);
        let has_tiers = has_tiers || self.wanted.contains(&Feature::Tiers);
        self.options.insert("object.store.url".to_string(), STORE_URL.to_string());
        self.options.insert("backup.enable".to_string(), has_backup.to_string());
        for (name, values) in [
            ("backup.interval.ms", &[700, 2000, 5000][..]),
            ("backup.retention.ms", &[5000, 30_000]),
            (
                "backup.hold.max.ms",
                if self.link.latency_micros.end > 2000 || self.link.tiny_window_ppm > 0 {
                    &[3000]
                } else {
                    &[20, 250]
                },
            ),
            ("object.store.request.timeout.ms", &[500, 3000]),
            ("object.store.sweep.interval.ms", &[1000, 4000]),
            ("object.store.cache.bytes", &[1 << 20, 128 << 20]),
            ("remote.log.manager.task.interval.ms", &[300, 3000]),
            ("remote.log.manager.copy.max.bytes.per.second", &[300_000, i64::MAX]),
            ("remote.log.manager.fetch.max.bytes.per.second", &[1_000_000, i64::MAX]),
            ("log.retention.check.interval.ms", &[500, 2000]),
        ] {
            self.options.insert(name.to_string(), prng.pick(values).to_string());
        }
        if has_tiers {
            self.add_tiers(prng);
        }
        let count =
            if self.faults.is_empty() { 0 } else { prng.between(1..4 + self.lasts_ms / 5000) };
        let faults = (0..count).map(|_| self.store_fault(prng)).collect();
        let restore = RestorePlan {
            at_ms: prng.between(self.lasts_ms / 3..self.lasts_ms * 4 / 3),
            nodes: *prng.pick(&[1, 1, 3]),
            has_store: prng.happens(0.7),
            downloads: prng.happens(0.2),
            interruptions_micros: (0..prng.between(0..4))
                .map(|_| prng.log_duration(INTERRUPTED).as_micros() as u64)
                .collect(),
            forms: RestoreForm::draw_some(&mut Prng::stream(self.seed, Subsystem::Plan, 247, 0)),
        };
        for (name, values) in [
            ("object.store.merge.segments", &[2, 4, 16][..]),
            ("backup.thin.after.ms", &[-1, 1000, 3000]),
            ("backup.thin.interval.ms", &[3000, 7000]),
        ] {
            self.options.insert(name.to_string(), prng.pick(values).to_string());
        }
        let page_segments = prng.fork(2).pick(&[0, 1, 2, 64]).to_string();
        self.options.insert("object.store.page.segments".to_string(), page_segments);

        let old_disks = self.old_disks(&mut prng.fork(1));
        let restore = has_backup.then_some(restore);
        self.store = Some(StorePlan { faults, restore, old_disks, damages: Vec::new() });
        // The other drills count on a cluster that is idle, and some change its id.
        let own = Drill::ALL
            .iter()
            .copied()
            .filter(|it| it.requirements().contains(&Requirement::Store) && it.fits(self));
        self.drills = own.filter(|_| !self.drills.is_empty() && prng.happens(0.4)).collect();
    }

    fn old_disks(&self, prng: &mut Prng) -> Option<OldDisksPlan> {
        let until_ms = self.lasts_ms.min(COPIED_WITHIN_MS);
        let at_ms = prng.between(until_ms / 5..until_ms * 4 / 5 + 1);
        let after_ms_max = (until_ms - at_ms) / *prng.pick(&[1, 1, 1, 100]);
        let spread_ms = *prng.pick(&[0, 1000, 6000]);

        let planned = OldDisksPlan {
            mistake: *prng.pick(&[
                Mistake::OldDisks,
                Mistake::OldDisks,
                Mistake::Clone,
                Mistake::OldStore,
            ]),
            at_ms,
            after_ms: prng.between(0..after_ms_max + 1),
            starts_ms: self.nodes.iter().map(|_| prng.between(0..spread_ms + 1)).collect(),
            outage_ms: *prng.pick(&[0, 0, 8000]),
            writes_early: prng.happens(0.4),
        };
        prng.happens(WITH_OLD_DISKS).then_some(planned)
    }

    fn add_tiers(&mut self, prng: &mut Prng) {
        let local = *prng.pick(&[("local.retention.bytes", "0"), ("local.retention.ms", "300")]);
        let tiers = [(TIERED, "true"), local, ("segment.ms", *prng.pick(&["300", "3000"]))];
        let recreated =
            self.admins.iter_mut().flat_map(|it| &mut it.steps).filter_map(|step| match &mut step
                .act
            {
                AdminAction::Create { configs, .. } => Some(configs),
                _ => None,
            });
        let others = self
            .transactors
            .iter_mut()
            .map(|it| &mut it.configs)
            .chain(self.queue.iter_mut().map(|it| &mut it.configs));
        for configs in
            self.topics.iter_mut().map(|it| &mut it.configs).chain(recreated).chain(others)
        {
            tiers.iter().for_each(|(name, value)| {
                _ = configs.entry(name.to_string()).or_insert(value.to_string())
            });
            // It must not be above the total one.
            if configs.get("retention.ms").is_some_and(|it| it == "1") {
                configs.remove("local.retention.ms");
            }
        }
        self.tables
            .iter_mut()
            .for_each(|it| _ = it.configs.insert(TIERED.to_string(), "true".to_string()));
        // Where retention moves the start anyway, tiers are turned off and on again.
        if let Some(topic) = (0..self.topics.len()).find(|it| self.expected(*it).retention)
            && prng.happens(0.3)
            && let Some(admin) = self.admins.first_mut()
        {
            for is_on in [true, false] {
                let changes = [(TIERED, is_on), ("remote.log.delete.on.disable", true)]
                    .map(|it| (it.0.to_string(), Some(it.1.to_string())));
                let act = AdminAction::Configure { changes: changes.into() };
                admin.steps.insert(
                    0,
                    AdminStep { after_ms: prng.between(0..self.lasts_ms / 3), topic, act },
                );
            }
        }
    }

    fn store_fault(&self, prng: &mut Prng) -> StoreFault {
        use StoreFaultKind::{
            Conflict, CorruptBody, ErrorAfterEffect, ExpiredCredentials, LandsLate, OldListing,
            Silent, Slow, SlowDown,
        };
        let kind = *prng.pick(&[
            Slow,
            Silent,
            SlowDown,
            ExpiredCredentials,
            Conflict,
            ErrorAfterEffect,
            LandsLate,
            LandsLate,
            CorruptBody,
            OldListing,
            StoreFaultKind::Full,
        ]);
        let (at_ms, percent) = (prng.between(0..self.lasts_ms), *prng.pick(&[5, 30, 60, 100]));
        let ms = prng
            .between(100..if percent == 100 { 10_000 } else { 60_000 })
            .min(self.lasts_ms - at_ms);
        StoreFault {
            at_ms,
            ms,
            node: prng.happens(0.4).then(|| prng.index(self.nodes.len())),
            percent,
            kind,
        }
    }

    pub fn has_backup(&self) -> bool {
        self.options.get("backup.enable").is_some_and(|it| it == "true")
    }
}
