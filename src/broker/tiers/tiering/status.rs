//! What this broker knows to be wrong with the store, for `ottla cluster health`.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::text::shell;
use ottla_base::types::cold::ColdCollect;
use ottla_client::store::Finding;

use crate::tiers::tiering::leader::LedManifest;
use crate::tiers::tiering::{TierError, Tiering};

/// For the first answer of the store after a start.
const ATTACH_WAIT_MAX: Duration = Duration::from_secs(1);
const PARTITIONS_MAX: usize = 10;

impl Tiering {
    /// Each with a line that says what to do.
    pub(crate) async fn findings(&self) -> Vec<(Finding, String)> {
        let mut all = Vec::new();
        if self.has_backup() && !self.cluster.settings().config.backup_enable {
            let line =
                "it lacks backup.enable, which other brokers have: set it on all, or on none";
            all.push((Finding::OptionsDiffer, line.to_owned()));
        }

        let image = self.cluster.image();
        if self.bucket.is_none() {
            let tiered = image.topics.values().find(|topic| image.has_remote_storage(&topic.name));
            all.extend(tiered.map(|topic| {
                (Finding::Unusable, format!("topic {} is tiered: set object.store.url", topic.name))
            }));
            return all;
        }

        let answered =
            self.until(|| Ok((!matches!(self.bucket(), Err(TierError::Slow))).then_some(())));
        let _ = self.cluster.env.clock().timeout(ATTACH_WAIT_MAX, answered).await;
        all.extend(self.failure().map(|error| (Finding::Unusable, error.to_string())));

        let led = self.all_led();
        let of_catalog = self.state().catalog_damage.clone().map(|error| error.to_string());
        let damage =
            led.iter().filter_map(|led| damage_of(led)).take(PARTITIONS_MAX).chain(of_catalog);
        all.extend(damage.map(|line| (Finding::Damaged, line)));
        if let Some(error) = self.state().kept_point_damage.clone() {
            let line = format!(
                "{error}, so earlier restore points do not expire; put it back, make new points, or run `ottla backup delete --all`"
            );
            all.push((Finding::Damaged, line));
        }

        let mut sources: BTreeSet<String> =
            image.restore_source_urls().map(str::to_owned).cold_collect();
        for manifest in led.iter().filter_map(|led| led.status().manifest.clone()) {
            sources.extend(manifest.all_segments().filter_map(|segment| segment.source.clone()));
        }
        all.extend(sources.into_iter().map(|url| (Finding::NeededStore, url)));
        all
    }

    /// Why uploads do not work now.
    pub(super) fn failure(&self) -> Option<TierError> {
        let of_partition = || {
            let mut failures =
                self.all_led().into_iter().filter_map(|led| led.status().failure.clone());
            failures.find_map(|(error, _)| matches!(error, TierError::Remote(_)).then_some(error))
        };
        self.check_room().and(self.writable_bucket()).err().or_else(of_partition)
    }
}

fn damage_of(led: &LedManifest) -> Option<String> {
    let status = led.status();
    if let Some(error) = &status.disagreement {
        return Some(format!("{}: {error}", led.partition));
    }
    if let Some(cut) = &status.cut_off {
        return Some(format!(
            "{}: an election has cut off the stored records from offset {} to {}; restore the topic with --at, or save its folder within object.store.quarantine.ms. Then restart the leader",
            led.partition, cut.start, cut.end
        ));
    }

    if let Some(error) = status.lost_page.clone() {
        return Some(format!("{}: {}", led.partition, TierError::NeedsRepair(error)));
    }

    let mut segments = status.manifest.as_ref()?.segments.iter().rev();
    let (end, error) = segments.find_map(|segment| {
        status.damaged.get(&segment.upload()).map(|error| (segment.end, error))
    })?;
    let partition =
        shell::last_argument(&format!("{}:{}", led.partition.topic, led.partition.index));
    Some(format!(
        "{}: {error}; put it back, or give up the records with `ottla topic trim --before {end} {partition}`",
        led.partition
    ))
}
