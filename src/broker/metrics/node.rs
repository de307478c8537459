//! The metrics of the process, its requests, its disks and its certificates.

use ottla_admin::health::trouble::{self, Report};
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::Disk;
use ottla_base::env::usage::Usage;
use ottla_base::metrics::exposition::{Exposition, Kind, Labels, Value};
use ottla_metadata::image::MetadataImage;
use ottla_storage::directory::LogDirectory;
use ottla_storage::directory::health::SLOW;

use super::History;
use crate::Broker;
use crate::peers::meters::Traffic;

const QUANTILES: [(&str, f64); 6] = [
    ("0.50", 0.5),
    ("0.75", 0.75),
    ("0.95", 0.95),
    ("0.98", 0.98),
    ("0.99", 0.99),
    ("0.999", 0.999),
];

const TRAFFIC: [(Traffic, &str, &str); 8] = [
    (Traffic::MessagesIn, "messagesin", "Records from producers."),
    (Traffic::BytesIn, "bytesin", "Bytes of records from producers."),
    (Traffic::BytesOut, "bytesout", "Bytes of records to consumers."),
    (Traffic::BytesRejected, "bytesrejected", "Bytes of batches that were too large."),
    (Traffic::Produces, "totalproducerequests", "Partitions in Produce requests."),
    (Traffic::FailedProduces, "failedproducerequests", "Appends to a partition that failed."),
    (Traffic::Fetches, "totalfetchrequests", "Partitions in Fetch responses."),
    (Traffic::FailedFetches, "failedfetchrequests", "Reads of a partition that failed."),
];

pub(super) fn write(broker: &Broker, history: &mut History, out: &mut Exposition) {
    let (meters, now) = (&broker.meters, broker.cluster.env.clock().now().0);
    if let Some(usage) = broker.cluster.env.usage() {
        let started = broker.cluster.env.clock().wall_ms() as f64 / 1e3 - now.as_secs_f64();
        out.gauge("process_start_time_seconds", "When the node started.", started.round());
        let busy = history.busy_us.rate(now, usage.busy.as_micros() as u64) / 1e6;
        write_usage(&usage, (1.0 - busy).clamp(0.0, 1.0), out);
    }
    for (name, help, counter) in [
        (
            "brokertopicmetrics_replicationbytesin",
            "Bytes from leaders.",
            &meters.replication_bytes_in,
        ),
        (
            "brokertopicmetrics_replicationbytesout",
            "Bytes to followers.",
            &meters.replication_bytes_out,
        ),
        ("replicamanager_isrshrinks", "ISRs that lost a replica.", &meters.isr_shrinks),
        ("replicamanager_isrexpands", "ISRs that gained a replica.", &meters.isr_expands),
    ] {
        out.counter(&format!("kafka_server_{name}_total"), help, counter.get());
    }
    let (name, help) = ("uncleanleaderelections", "Elections of a replica that may lack records.");
    let name = format!("kafka_controller_controllerstats_{name}_total");
    out.counter(&name, help, meters.unclean_elections.get());
    out.counter("ottla_refusals_total", "Refused logins and requests.", broker.audit().refusals());

    let name = "kafka_server_socket_server_metrics_connection_count";
    out.family(name, Kind::Gauge, "Open connections that have logged in, or need not.");
    for (listener, count) in meters.connections() {
        out.sample(&Labels::new().with("listener", &listener).with("networkProcessor", "0"), count);
    }
    let name = "ottla_certificate_expiry_timestamp_seconds";
    out.family(name, Kind::Gauge, "When the certificate of a listener expires.");
    for (listener, expiry) in broker.tls.expiries() {
        out.sample(&Labels::new().with("listener", listener), expiry);
    }
    write_requests(broker, history, out);
    write_directories(broker, history, out);
}

pub(super) fn write_trouble(report: &Report, out: &mut Exposition) {
    let help = "Lasting trouble of this node, as `ottla cluster health` lists it: the affected directories, partitions or listeners.";
    out.family("ottla_trouble", Kind::Gauge, help);
    for kind in trouble::Kind::OF_BROKERS {
        out.sample(&Labels::new().with("kind", &kind.name()), report.count(kind));
    }

    let help = "Directories that end in `-stray`, which only an operator removes.";
    out.family("ottla_disk_stray_directories", Kind::Gauge, help);
    for (directory, count) in &report.stray_directories {
        out.sample(&Labels::new().with("directory", directory), *count);
    }

    out.gauge(
        "kafka_server_replicamanager_partitionswithlatetransactionscount",
        "Led partitions with a transaction that is open beyond transaction.max.timeout.ms.",
        report.count(trouble::Kind::TransactionBlocked),
    );
    out.gauge(
        "kafka_log_logcleanermanager_uncleanable_partitions_count",
        "Replicas whose compaction fails.",
        report.count(trouble::Kind::CompactionFailing),
    );
}

fn write_usage(usage: &Usage, idle: f64, out: &mut Exposition) {
    out.counter("process_cpu_seconds_total", "User and system time.", usage.cpu.as_secs_f64());
    for (name, help, value) in [
        ("process_resident_memory_bytes", "Resident memory.", usage.resident_bytes),
        ("process_open_fds", "Open file descriptors.", usage.open_descriptors),
        ("process_max_fds", "The limit of file descriptors.", usage.descriptors_max),
        ("kafka_server_kafkaserver_linux_disk_read_bytes", "Bytes read.", usage.disk_read_bytes),
        (
            "kafka_server_kafkaserver_linux_disk_write_bytes",
            "Bytes written.",
            usage.disk_written_bytes,
        ),
    ] {
        value.into_iter().for_each(|value| out.gauge(name, help, value));
    }
    // The same threads do the work of both of Kafka's pools.
    let help = "The part of the time, 0 to 1, in which the threads that serve were idle lately.";
    out.gauge("kafka_network_socketserver_networkprocessoravgidle_percent", help, idle);
    out.gauge("kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent", help, idle);
}

fn write_requests(broker: &Broker, history: &mut History, out: &mut Exposition) {
    let now = broker.cluster.env.clock().now().0;
    let used = broker.meters.requests().map(|(api, times)| (api, times.get()));
    let used: Vec<_> = used.filter(|(_, times)| times.count() > 0).collect();
    let help =
        "Recent milliseconds from a request to its response, with the waits that it asked for.";
    out.family("kafka_network_requestmetrics_totaltimems", Kind::Gauge, help);
    for (api, all) in &used {
        let recent = all.since(&history.requests.entry(*api).or_default().advance(now, *all).1);
        for (label, quantile) in QUANTILES {
            let labels = Labels::new().with("request", api.name()).with("quantile", label);
            out.sample(&labels, recent.quantile_ms(quantile));
        }
    }
    out.family("kafka_network_requestmetrics_requests_total", Kind::Counter, "Served requests.");
    for (api, all) in &used {
        out.sample(&Labels::new().with("request", api.name()), all.count());
    }
}

fn write_directories(broker: &Broker, history: &mut History, out: &mut Exposition) {
    let (directories, now) = (&broker.storage.directories, broker.cluster.env.clock().now().0);
    let labels =
        |it: &LogDirectory| Labels::new().with("directory", &it.files.path().to_string_lossy());
    let offline = directories.iter().filter(|it| it.flusher.offline().is_some()).count();
    out.gauge("kafka_log_logmanager_offlinelogdirectorycount", "Failed log directories.", offline);

    out.family("ottla_fsync_seconds", Kind::Histogram, "The time of each group commit.");
    directories.iter().for_each(|it| it.flusher.sync_times().write(out, &labels(it)));
    out.family(
        "ottla_slow_disk",
        Kind::Gauge,
        "1 if a current or recent fsync takes over a second.",
    );
    for directory in directories {
        let window = history.syncs.entry(directory.files.path().to_owned()).or_default();
        let all = directory.flusher.sync_times();
        let longest_ms = all.since(&window.advance(now, all).1).quantile_ms(1.0);
        let was_slow = longest_ms > SLOW.as_millis() as f64;
        out.sample(&labels(directory), was_slow || directory.flusher.waiting_for() > SLOW);
    }
    let mut gauge = |name: &str, help: &str, value: &dyn Fn(&LogDirectory) -> Option<Value>| {
        out.family(name, Kind::Gauge, help);
        for directory in directories {
            value(directory).into_iter().for_each(|value| out.sample(&labels(directory), value));
        }
    };
    let help = "1 while its replicas hand over, because a disk is full, slow or hangs.";
    gauge("ottla_disk_impaired", help, &|it| Some(broker.storage.is_impaired(it).into()));
    let help = "0 while the disk is so full that records are refused.";
    gauge("ottla_disk_reserve_intact", help, &|it| Some((!broker.storage.is_full(it)).into()));
    let help = "The part of its bytes, 0 to 1, that the scrubber's latest pass has checked.";
    gauge("ottla_disk_scrub_progress", help, &|directory| {
        Some(directory.scrub_pass().map_or(0.0, |pass| pass.progress).into())
    });
    let help = "When the scrubber's latest pass began, or 0 before the first.";
    gauge("ottla_disk_scrub_start_timestamp_seconds", help, &|directory| {
        Some(directory.scrub_pass().map_or(0, |pass| pass.begun_ms / 1000).into())
    });
    let space = |it: &LogDirectory| broker.cluster.env.disk().space(it.files.path()).ok();
    gauge("ottla_disk_usable_bytes", "Free space.", &|it| Some(space(it)?.usable_bytes.into()));
    gauge("ottla_disk_total_bytes", "The size of the disk.", &|it| {
        Some(space(it)?.total_bytes.into())
    });
}

/// The series without a topic is the total.
pub(super) fn write_traffic(broker: &Broker, image: &MetadataImage, out: &mut Exposition) {
    let (topics, unnamed) = (broker.meters.topics.load_full(), &broker.meters.unnamed);
    let named = topics.iter().filter_map(|(id, traffic)| {
        Some((Labels::new().with("topic", &image.topic_by_id(*id)?.name), traffic))
    });
    let named: Vec<_> = named.collect();
    for (what, name, help) in TRAFFIC {
        out.family(&format!("kafka_server_brokertopicmetrics_{name}_total"), Kind::Counter, help);
        out.total(unnamed.get(what) + topics.values().map(|it| it.get(what)).sum::<u64>());
        named.iter().for_each(|(labels, traffic)| out.sample(labels, traffic.get(what)));
    }
}
