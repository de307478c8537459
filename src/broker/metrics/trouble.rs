//! The lasting trouble of this node. Health checks, the console and the metric `ottla_trouble` all show this report.

use std::sync::Arc;
use std::time::Duration;

use ottla_admin::health::trouble::{Kind, Report, Trouble};
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::store::Finding;
use ottla_coordinator::memory::MemoryLimit;
use ottla_security::tls::Validity;
use ottla_storage::directory::health::Health;
use ottla_storage::replicas::Storage;

use crate::Broker;

/// Kafka's margin for a coordinator to abort a transaction that has timed out.
const ABORT_MARGIN_MAX: Duration = Duration::from_secs(300);
const HOUR_SECONDS: i64 = 3600;
const RENEWAL_SECONDS_MAX: i64 = 7 * 24 * HOUR_SECONDS;

pub(crate) async fn report(broker: &Arc<Broker>) -> Report {
    // This asks the file systems, and visits all partitions.
    let own = broker.clone();
    let mut report = broker.env().offload(move || examine(&own)).await;

    // A node that is only a controller needs no store.
    if broker.image().broker(broker.node()).is_none() {
        return report;
    }
    for (finding, line) in broker.tiering.findings().await {
        match finding {
            Finding::Unusable => report.troubles.push(Trouble::new(Kind::StoreUnusable, line)),
            Finding::Damaged => report.troubles.push(Trouble::new(Kind::StoreDamaged, line)),
            Finding::OptionsDiffer => report.troubles.push(Trouble::new(Kind::BackupOptions, line)),
            Finding::NeededStore => _ = report.needed_stores.insert(line),
        }
    }
    report
}

fn examine(broker: &Broker) -> Report {
    let storage = &broker.storage;
    let mut report = of_disks(storage);

    let mut damaged = broker.batch_repair.unrepaired();
    for log in storage.partitions.damaged() {
        damaged.insert(log.id(), format!("{}-{}", log.topic.name, log.index));
    }

    let image = broker.image();
    let partitions = damaged.keys().filter_map(|(topic, index)| image.partition(*topic, *index));
    let replicas = partitions.flat_map(|partition| &partition.replicas);
    report.repair_sources = Some(replicas.map(|node| node.0).collect());

    for (kind, what, names) in [
        (Kind::ReplicaDamaged, "with a damaged replica", damaged.into_values().collect()),
        (Kind::CompactionFailing, "that cannot be compacted", storage.uncleanable()),
        (
            Kind::TransactionBlocked,
            "where an overdue transaction blocks read_committed consumers",
            blocked(broker),
        ),
    ] {
        report.troubles.extend(Trouble::of_partitions(kind, what, names));
    }

    for (contents, memory) in broker.coordinators.memories() {
        report.troubles.extend(of_coordinator(contents, memory));
    }

    let now = broker.env().clock().wall_ms() / 1000;
    for (listener, validity) in broker.tls.validities() {
        report.troubles.extend(of_certificate(listener, validity, now));
    }
    report
}

fn of_disks(storage: &Storage) -> Report {
    let mut report = Report::default();
    for directory in &storage.directories {
        let path = directory.files.path().display();
        report
            .stray_directories
            .extend(directory.stray_count().map(|count| (path.to_string(), count)));

        if let Some(offline) = directory.flusher.offline() {
            report.troubles.push(Trouble::new(Kind::DiskOffline, offline.to_string()));
        } else if storage.is_full(directory) {
            report
                .troubles
                .push(Trouble::new(Kind::DiskFull, format!("log directory {path} is full")));
            report.full_directories.insert(path.to_string());
        } else if directory.condition().health() == Health::Impaired
            || directory.condition().is_stalled()
        {
            // With `log.dir.impaired.ms=0`, a disk that hangs is never impaired.
            report.troubles.push(Trouble::new(
                Kind::DiskSlow,
                format!("log directory {path} is slow, or hangs"),
            ));
        }
    }
    report
}

/// The led partitions whose last stable offset has stood still for longer than any transaction may last. The
/// timestamps of records cannot say that, because producers choose them.
fn blocked(broker: &Broker) -> Vec<String> {
    let timeout = Duration::from_millis(broker.settings().config.transaction_max_timeout_ms as u64);
    let limit = timeout + timeout.min(ABORT_MARGIN_MAX);
    let now = broker.env().clock().now();
    let may_wait = broker.storage.may_wait_for_locks();

    let mut names = Vec::new();
    for hosted in broker.storage.partitions.all() {
        // The transactions of a mirror end when their markers are copied. `ottla mirror status` says
        // what holds them back.
        if hosted.partition.is_mirrored() {
            continue;
        }

        let led = hosted.partition.gauges(may_wait).filter(|gauges| gauges.listed_in.is_some());
        if led
            .and_then(|gauges| gauges.unstable)
            .is_some_and(|unstable| now.since(unstable.since) > limit)
        {
            names.push(hosted.partition.to_string());
        }
    }
    names
}

fn of_coordinator(contents: &str, memory: &MemoryLimit) -> Option<Trouble> {
    if !memory.is_above_half() {
        return None;
    }

    let bytes_max = memory.bytes_max();
    let percent = memory.used_bytes() * 100 / bytes_max;
    let detail = format!(
        "{contents} take up to {percent}% of coordinator.memory.max.bytes={bytes_max}; new ones are refused at 75%"
    );
    Some(Trouble::new(Kind::CoordinatorMemory, detail))
}

/// Tools renew a short-lived certificate when a third of its life remains, so only its last quarter is trouble.
fn of_certificate(listener: &str, validity: Validity, now: i64) -> Option<Trouble> {
    let due = RENEWAL_SECONDS_MAX.min((validity.not_after - validity.not_before) / 4);
    let when = match validity.not_after - now {
        ..0 => "has expired".to_owned(),
        remaining if remaining < due => {
            format!("expires within {} h", remaining / HOUR_SECONDS + 1)
        }
        _ => return None,
    };

    let whose = if validity.is_of_authority { "an authority above " } else { "" };
    let detail = format!("{whose}the certificate of listener {listener} {when}");
    Some(Trouble::new(Kind::CertificateExpiring, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_trouble_in_its_last_week_or_the_last_quarter_of_its_life() {
        let is_trouble = |life_hours: i64, remaining_hours: i64| {
            let validity = Validity {
                not_before: 0,
                not_after: life_hours * HOUR_SECONDS,
                is_of_authority: false,
            };
            of_certificate("A", validity, (life_hours - remaining_hours) * HOUR_SECONDS).is_some()
        };

        assert!(!is_trouble(9000, 169) && is_trouble(9000, 167));
        assert!(!is_trouble(24, 8) && is_trouble(24, 5));
        assert!(is_trouble(24, -1));
    }
}
