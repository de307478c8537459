//! The options of a broker. Those that are also topic options are the defaults of all topics.
//!
//! A key is listed here only if it has an effect, so every field is read outside this module. Kafka's other
//! keys are in `unsupported.rs` and `stored.rs`.

use super::topic::RATIO;
use crate::layers::{ConfigError, Layers};
use crate::option::{Range, any, at_least, between, options};
use crate::values::authorizer::{AuthorizerClass, SuperUsers};
use crate::values::http::HttpListener;
use crate::values::schemas::RegistryUrl;
use crate::values::store::{
    AccessKeyId, CredentialSource, Region, SecretKey, StoreEndpoint, StoreUrl, TopicPatterns,
};
use crate::values::{
    AssignorNames, CleanupPolicy, CompressionType, ConnectionLimits, GroupMigration,
    ReplicaSelector, TimestampType,
};

/// -1 means for ever. Zero is not allowed, because it would delete everything at once.
const FOR_EVER_OR: Range = Range::IntOr { min: 1, max: i64::MAX, or: -1 };
const GZIP_LEVELS: Range = Range::IntOr { min: 1, max: 9, or: -1 };

options! {
    /// The options of one node.
    pub struct BrokerConfig in BROKER_OPTIONS;

    /// The id of this node in its cluster. It is stored in the data directory.
    node_id: i32 = "1" instead of "none" in at_least(0), "node.id", ReadOnly;
    /// The roles of this node: broker, controller or both. A single node is both.
    process_roles: Vec<String> = "broker,controller" instead of "none" in any(),
        "process.roles", ReadOnly;
    /// The rack of this node. Clients see it in Metadata.
    broker_rack: Option<String> = "null" in any(), "broker.rack", ReadOnly;
    /// Which replica a consumer reads. With RackAwareReplicaSelector it is an in-sync one in the rack that
    /// the consumer has as client.rack. Default: the leader.
    replica_selector_class: Option<ReplicaSelector> = "null" in any(),
        "replica.selector.class", ReadOnly;

    /// The addresses to listen on, NAME://HOST:PORT. localhost is both loopback addresses, an
    /// empty host every address.
    listeners: Vec<String> = "PLAINTEXT://localhost:9092" instead of "PLAINTEXT://:9092" in any(),
        "listeners", ReadOnly;
    /// The addresses that clients are told to connect to. Default: the listeners.
    advertised_listeners: Option<Vec<String>> = "null" in any(),
        "advertised.listeners", ReadOnly;
    /// The security protocol of each listener name: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.
    listener_security_protocol_map: String =
        "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT" in any(),
        "listener.security.protocol.map", ReadOnly;
    /// The listener names that belong to the controller, not to clients.
    controller_listener_names: Vec<String> = "CONTROLLER" instead of "none" in any(),
        "controller.listener.names", ReadOnly;
    /// The listener by which brokers reach each other. Default: the one that security.inter.broker.protocol names.
    inter_broker_listener_name: Option<String> = "null" in any(),
        "inter.broker.listener.name", ReadOnly;
    /// The security protocol between brokers, and the name of their listener unless inter.broker.listener.name is set.
    security_inter_broker_protocol: String = "PLAINTEXT" in any(),
        "security.inter.broker.protocol", ReadOnly;
    /// Where the console, /metrics, /livez and /readyz are served: HOST:PORT, https://HOST:PORT, or off. If it is not set,
    /// the binary uses 127.0.0.1:8092 when that is free, and an embedded node has no such listener.
    http_listener: Option<HttpListener> = "null" in any(), "http.listener", ReadOnly;
    /// The principals that may read /metrics without Describe on the cluster, with semicolons
    /// between them. With User:ANONYMOUS among them, it needs no login.
    metrics_readers: Option<SuperUsers> = "null" in any(),
        "metrics.readers", ReadOnly;
    /// Whether the HTTP listener serves the web console.
    console_enable: bool = "true" in any(), "console.enable", ReadOnly;
    /// Whether the web console refuses all changes, whatever its user may do.
    console_read_only: bool = "false" in any(), "console.read.only", ReadOnly;
    /// The names and addresses that requests over HTTP may use, besides localhost, the advertised hosts and the
    /// node's own address.
    console_hosts: Vec<String> = "" in any(), "console.hosts", ReadOnly;
    /// The most cores that this node gives to the web console and its searches.
    console_threads: i32 = "1" in at_least(1), "console.threads", ReadOnly;
    /// The most series about topics, partitions, groups and clients in /metrics. Further ones are dropped.
    metrics_series_max: i32 = "500000" in at_least(0), "metrics.series.max", ClusterWide;
    /// With org.apache.kafka.metadata.authorizer.StandardAuthorizer the ACLs decide what a client may do.
    /// Without it every client may do everything.
    authorizer_class_name: AuthorizerClass = "" in any(), "authorizer.class.name", ReadOnly;
    /// The principals that may do everything, with semicolons between them. The nodes belong here.
    super_users: SuperUsers = "" in any(), "super.users", ReadOnly;
    /// Whether everybody may use a resource that has no ACL at all.
    allow_everyone_if_no_acl_found: bool = "false" in any(),
        "allow.everyone.if.no.acl.found", ReadOnly;
    /// The listeners that serve super users before the ACLs are loaded. Default: those of the controller. The
    /// listeners for clients always open later.
    early_start_listeners: Option<Vec<String>> = "null" in any(), "early.start.listeners", ReadOnly;
    /// The controllers of the cluster, ID@HOST:PORT. A single node needs none.
    controller_quorum_voters: Vec<String> = "" in any(), "controller.quorum.voters", ReadOnly;
    /// Where controllers of the cluster are found, HOST:PORT. A single node needs none.
    controller_quorum_bootstrap_servers: Vec<String> = "" in any(),
        "controller.quorum.bootstrap.servers", ReadOnly;
    /// Whether a controller adds itself to the voters, also after its disk was replaced. Needs kraft.version 1.
    controller_quorum_auto_join_enable: bool = "false" in any(),
        "controller.quorum.auto.join.enable", ReadOnly;
    /// How long a controller waits for a leader before it starts an election. The real time is random, and
    /// up to twice as long.
    controller_quorum_election_timeout_ms: i32 = "1000" in at_least(1),
        "controller.quorum.election.timeout.ms", ReadOnly;
    /// The longest pause after an election among the controllers that had no winner.
    controller_quorum_election_backoff_max_ms: i32 = "1000" in at_least(0),
        "controller.quorum.election.backoff.max.ms", ReadOnly;
    /// After this time without a response, a controller looks for a new leader. A leader resigns after this
    /// time without a majority.
    controller_quorum_fetch_timeout_ms: i32 = "2000" in at_least(1),
        "controller.quorum.fetch.timeout.ms", ReadOnly;
    /// Bytes of the metadata log that a node fetches at a time; a larger batch comes whole.
    controller_quorum_fetch_max_bytes: i32 = "1048576" in at_least(1),
        "controller.quorum.fetch.max.bytes", ReadOnly;
    /// Bytes of a snapshot of the metadata that a node fetches at a time.
    controller_quorum_fetch_snapshot_max_bytes: i32 = "1048576" in at_least(1),
        "controller.quorum.fetch.snapshot.max.bytes", ReadOnly;
    /// How long a controller waits for a response of another controller.
    controller_quorum_request_timeout_ms: i32 = "2000" in at_least(1),
        "controller.quorum.request.timeout.ms", ReadOnly;
    /// The pause before a controller repeats a request.
    controller_quorum_retry_backoff_ms: i32 = "20" in at_least(0),
        "controller.quorum.retry.backoff.ms", ReadOnly;
    /// How often a broker sends a heartbeat to the controller. It sends at least three in a session.
    broker_heartbeat_interval_ms: i32 = "2000" in at_least(1),
        "broker.heartbeat.interval.ms", ReadOnly;
    /// After this time without a heartbeat, the controller fences a broker.
    broker_session_timeout_ms: i32 = "9000" in at_least(1), "broker.session.timeout.ms", ReadOnly;
    /// A broker is fenced before its session ends if neither the controller nor the brokers that
    /// replicate with it have heard from it for this time. By default it is 2/9 of
    /// broker.session.timeout.ms, and at least 2000. 0 turns this off.
    broker_silence_timeout_ms: Option<i64> = "null" in at_least(0),
        "broker.silence.timeout.ms", ReadOnly;
    /// How long a log directory may be full or slow before its replicas give up their leaderships
    /// and leave the ISR. A directory is slow while its writes and fsyncs each take over a second,
    /// or over half of this time. 0 turns this off.
    log_dir_impaired_ms: i64 = "2000" in at_least(0), "log.dir.impaired.ms", ReadOnly;

    /// Whether partitions return to their preferred leaders automatically.
    auto_leader_rebalance_enable: bool = "true" in any(),
        "auto.leader.rebalance.enable", ReadOnly;
    /// How often the controller checks for partitions that are not led by their preferred leader.
    leader_imbalance_check_interval_seconds: i64 = "300" in at_least(1),
        "leader.imbalance.check.interval.seconds", ReadOnly;
    /// In a cluster of several nodes, a record is written to the metadata log after this idle time, to show
    /// that it still works. 0 means never.
    metadata_max_idle_interval_ms: i32 = "500" in at_least(0),
        "metadata.max.idle.interval.ms", ReadOnly;
    /// Whether a replica outside the ISR may become the leader when no other one can. Acknowledged
    /// records are lost then.
    unclean_leader_election_enable: bool = "false" in any(),
        "unclean.leader.election.enable", ClusterWide;

    /// Where data is kept, when log.dirs is not set.
    log_dir: Vec<String> = "./data" instead of "/tmp/kafka-logs" in any(), "log.dir", ReadOnly;
    /// Where data is kept: one or more directories.
    log_dirs: Option<Vec<String>> = "null" in any(), "log.dirs", ReadOnly;
    /// The data directories that take no new partitions, or * for all: then the broker gets no new replicas.
    /// It is set for one broker, not for all.
    cordoned_log_dirs: Vec<String> = "" in any(), "cordoned.log.dirs", ClusterWide;
    /// Where the metadata log is kept. Default: the first data directory.
    metadata_log_dir: Option<String> = "null" in any(), "metadata.log.dir", ReadOnly;

    /// The number of partitions of a new topic, if the client does not choose it.
    num_partitions: i32 = "1" in at_least(1), "num.partitions", ReadOnly;
    /// The number of replicas of a new topic, if the client does not choose it. If this is not set, a
    /// topic gets one replica for each broker, up to three.
    default_replication_factor: i32 = "1" in at_least(1),
        "default.replication.factor", ReadOnly;
    /// Whether an unknown topic is created when a client requests it.
    auto_create_topics_enable: bool = "true" in any(), "auto.create.topics.enable", ReadOnly;
    /// Whether topics may be deleted.
    delete_topic_enable: bool = "true" in any(), "delete.topic.enable", ReadOnly;

    /// The largest batch of records, as stored, in bytes.
    message_max_bytes: i32 = "1048588" in at_least(0), "message.max.bytes", ClusterWide;
    /// The largest record of a compressed batch, in bytes.
    max_decompressed_message_bytes: i32 = "2147483639" in between(1, 2_147_483_639),
        "max.decompressed.message.bytes", ClusterWide;
    /// The largest response to a fetch, in bytes. The first batch may be larger.
    fetch_max_bytes: i32 = "57671680" in at_least(1024), "fetch.max.bytes", ReadOnly;
    /// How many incremental fetch sessions of consumers are kept. The sessions of followers do not
    /// count. With 0 neither consumers nor followers get a session.
    max_incremental_fetch_session_cache_slots: i32 = "1000" in at_least(0),
        "max.incremental.fetch.session.cache.slots", ReadOnly;
    /// The most partitions in one response to DescribeTopicPartitions.
    max_request_partition_size_limit: i32 = "2000" in at_least(1),
        "max.request.partition.size.limit", ReadOnly;

    /// The largest request, in bytes. A larger one closes its connection.
    socket_request_max_bytes: i32 = "104857600" in at_least(1),
        "socket.request.max.bytes", ReadOnly;
    /// The most bytes of requests in memory. At the limit, the broker reads no further requests
    /// until it has answered earlier ones. Fetch requests have a separate budget of the same size.
    /// Other brokers and the controller's listeners each have a budget of the same size. -1 means
    /// no limit.
    queued_max_request_bytes: i64 = "268435456" instead of "-1" in at_least(-1),
        "queued.max.request.bytes", ReadOnly;
    /// The most connections at the same time. Other nodes of the cluster may exceed it.
    max_connections: i32 = "2147483647" in at_least(0), "max.connections", ClusterWide;
    /// The most connections at the same time from one address.
    max_connections_per_ip: i32 = "2147483647" in at_least(0),
        "max.connections.per.ip", ClusterWide;
    /// Exceptions to max.connections.per.ip: ADDRESS:COUNT, comma separated. Host names are resolved at the
    /// start only.
    max_connections_per_ip_overrides: ConnectionLimits = "" in any(),
        "max.connections.per.ip.overrides", ClusterWide;
    /// The most new connections in a second; more have to wait. Listeners that only nodes use do not count.
    /// With the prefix listener.name.NAME. it is a further limit for that listener alone.
    max_connection_creation_rate: i32 = "2147483647" in at_least(0),
        "max.connection.creation.rate", ClusterWide;
    /// Sets the burst that a client's quota allows. A client may at once use its quota for
    /// (quota.window.num - 1) times quota.window.size.seconds.
    quota_window_num: i32 = "11" in at_least(1), "quota.window.num", ReadOnly;
    /// The length of each of the quota.window.num samples over which a quota is measured. It is
    /// also the longest pause for exceeding a quota of request time or of new connections.
    quota_window_size_seconds: i32 = "1" in at_least(1), "quota.window.size.seconds", ReadOnly;
    /// Sets the burst that the quota controller_mutation_rate allows. A client may at once use its
    /// quota for controller.quota.window.num times controller.quota.window.size.seconds.
    controller_quota_window_num: i32 = "11" in at_least(1), "controller.quota.window.num", ReadOnly;
    /// The length of each of the controller.quota.window.num samples over which the quota
    /// controller_mutation_rate is measured.
    controller_quota_window_size_seconds: i32 = "1" in at_least(1),
        "controller.quota.window.size.seconds", ReadOnly;
    /// The most bytes of metrics that a client may push at once, with and without compression.
    telemetry_max_bytes: i32 = "1048576" in at_least(1), "telemetry.max.bytes", ReadOnly;
    /// An idle connection is closed after this time.
    connections_max_idle_ms: i64 = "600000" in any(), "connections.max.idle.ms", ReadOnly;

    /// The largest segment of a log, in bytes.
    log_segment_bytes: i32 = "1073741824" in at_least(1 << 20),
        "log.segment.bytes", ClusterWide;
    /// After this time the next record begins a new segment, even if the old one is not full.
    log_roll_ms: Option<i64> = "null" in at_least(1), "log.roll.ms", ClusterWide;
    /// After this many hours the next record begins a new segment, if log.roll.ms is not set.
    log_roll_hours: i32 = "168" in at_least(1), "log.roll.hours", ReadOnly;
    /// A random time up to this is subtracted from log.roll.ms, so that logs do not roll at the same time.
    log_roll_jitter_ms: Option<i64> = "null" in at_least(0), "log.roll.jitter.ms", ClusterWide;
    /// A random time of up to this many hours is subtracted from the age at which a segment rolls,
    /// if log.roll.jitter.ms is not set.
    log_roll_jitter_hours: i32 = "0" in at_least(0), "log.roll.jitter.hours", ReadOnly;
    /// How long records are kept; -1 means for ever.
    log_retention_ms: Option<i64> = "null" in FOR_EVER_OR, "log.retention.ms", ClusterWide;
    /// How many minutes records are kept, if log.retention.ms is not set.
    log_retention_minutes: Option<i32> = "null" in FOR_EVER_OR,
        "log.retention.minutes", ReadOnly;
    /// How many hours records are kept, if neither log.retention.ms nor log.retention.minutes is
    /// set.
    log_retention_hours: i32 = "168" in FOR_EVER_OR, "log.retention.hours", ReadOnly;
    /// How many bytes of a partition are kept; -1 means no limit.
    log_retention_bytes: i64 = "-1" in any(), "log.retention.bytes", ClusterWide;
    /// How often expired records are looked for.
    log_retention_check_interval_ms: i64 = "300000" in at_least(1),
        "log.retention.check.interval.ms", ReadOnly;
    /// What happens to old records. delete: they are deleted by age and size. compact: only the latest
    /// record of each key is kept.
    log_cleanup_policy: CleanupPolicy = "delete" in any(), "log.cleanup.policy", ClusterWide;
    /// Whether compacted topics are compacted.
    log_cleaner_enable: bool = "true" in any(), "log.cleaner.enable", ReadOnly;
    /// How long the log cleaner pauses when no log is dirty enough to be compacted.
    log_cleaner_backoff_ms: i64 = "15000" in at_least(0), "log.cleaner.backoff.ms", ClusterWide;
    /// How many logs are compacted at once. They share log.cleaner.dedupe.buffer.size and
    /// log.cleaner.io.max.bytes.per.second.
    log_cleaner_threads: i32 = "1" in at_least(1), "log.cleaner.threads", ClusterWide;
    /// Memory for the keys of the logs that are being compacted, 24 bytes each.
    log_cleaner_dedupe_buffer_size: i64 = "134217728" in at_least((1 << 20) + 1),
        "log.cleaner.dedupe.buffer.size", ClusterWide;
    /// The part of log.cleaner.dedupe.buffer.size that compaction may fill with keys. With a higher
    /// value more keys fit, and lookups are slower.
    log_cleaner_io_buffer_load_factor: f64 = "0.9" in any(),
        "log.cleaner.io.buffer.load.factor", ClusterWide;
    /// Bytes that are read at a time when a log is compacted.
    log_cleaner_io_buffer_size: i32 = "524288" in at_least(0),
        "log.cleaner.io.buffer.size", ClusterWide;
    /// The most bytes that compaction reads and writes in a second, on average.
    log_cleaner_io_max_bytes_per_second: f64 = "1.7976931348623157E308" in any(),
        "log.cleaner.io.max.bytes.per.second", ClusterWide;
    /// How long a tombstone is kept in a compacted topic, so that slow consumers can see it.
    /// The next compaction after that removes it, and only new records cause one.
    log_cleaner_delete_retention_ms: i64 = "86400000" in at_least(0),
        "log.cleaner.delete.retention.ms", ClusterWide;
    /// The longest time until a record is compacted, also if no more are written. The cleaner may
    /// take twice log.cleaner.backoff.ms to begin.
    log_cleaner_max_compaction_lag_ms: i64 = "9223372036854775807" in at_least(1),
        "log.cleaner.max.compaction.lag.ms", ClusterWide;
    /// A log is compacted when more than this part of it is new since the last compaction.
    log_cleaner_min_cleanable_ratio: f64 = "0.5" in RATIO,
        "log.cleaner.min.cleanable.ratio", ClusterWide;
    /// A record is kept for at least this time, even if there is a newer one with its key.
    log_cleaner_min_compaction_lag_ms: i64 = "0" in at_least(0),
        "log.cleaner.min.compaction.lag.ms", ClusterWide;
    /// How long the files of deleted records remain on disk.
    log_segment_delete_delay_ms: i64 = "60000" in at_least(0),
        "log.segment.delete.delay.ms", ClusterWide;
    /// How many bytes of records lie between two entries of a segment's offset index.
    log_index_interval_bytes: i32 = "4096" in at_least(0),
        "log.index.interval.bytes", ClusterWide;
    /// The largest index of a segment, in bytes. When an index is full, a new segment begins.
    log_index_size_max_bytes: i32 = "10485760" in at_least(4),
        "log.index.size.max.bytes", ClusterWide;
    /// The number of records between two fsyncs. With 1, records are acknowledged after their fsync. With a
    /// higher number they are acknowledged before it, as in Kafka by default.
    log_flush_interval_messages: i64 = "1" instead of "9223372036854775807" in at_least(1),
        "log.flush.interval.messages", ClusterWide;
    /// The longest time until the fsync of a record, if log.flush.interval.messages is above 1.
    log_flush_interval_ms: Option<i64> = "null" in at_least(0),
        "log.flush.interval.ms", ClusterWide;
    /// The longest time until the fsync of a record, if log.flush.interval.ms is not set and
    /// log.flush.interval.messages is above 1.
    log_flush_scheduler_interval_ms: i64 = "9223372036854775807" in at_least(0),
        "log.flush.scheduler.interval.ms", ReadOnly;
    /// How often the broker writes down the offset of each log at which a recovery after a crash
    /// begins.
    log_flush_offset_checkpoint_interval_ms: i32 = "60000" in at_least(0),
        "log.flush.offset.checkpoint.interval.ms", ReadOnly;
    /// Whether a timestamp is the creation time of a record, or the time of its append.
    log_message_timestamp_type: TimestampType = "CreateTime" in any(),
        "log.message.timestamp.type", ClusterWide;
    /// How far the timestamp of a record may be in the past.
    log_message_timestamp_before_max_ms: i64 = "9223372036854775807" in at_least(0),
        "log.message.timestamp.before.max.ms", ClusterWide;
    /// How far the timestamp of a record may be in the future.
    log_message_timestamp_after_max_ms: i64 = "3600000" in at_least(0),
        "log.message.timestamp.after.max.ms", ClusterWide;
    /// How batches are compressed: as the producer sent them, or with this codec.
    compression_type: CompressionType = "producer" in any(), "compression.type", ClusterWide;
    /// The compression level of gzip.
    compression_gzip_level: i32 = "-1" in GZIP_LEVELS, "compression.gzip.level", ClusterWide;
    /// The compression level of zstd.
    compression_zstd_level: i32 = "3" in between(-131_072, 22),
        "compression.zstd.level", ClusterWide;
    /// The number of in-sync replicas that a write with acks=all needs.
    /// With fewer, consumers get no new records. If this is not set, a topic with three replicas needs two.
    min_insync_replicas: i32 = "1" in at_least(1), "min.insync.replicas", ClusterWide;
    /// How long the state of an idle producer is kept, to recognize duplicates.
    producer_id_expiration_ms: i32 = "86400000" in at_least(1),
        "producer.id.expiration.ms", ClusterWide;
    /// A follower that is behind for this time leaves the ISR.
    replica_lag_time_max_ms: i64 = "30000" in at_least(1), "replica.lag.time.max.ms", ReadOnly;
    /// How long a leader may wait for new records before it responds to a follower.
    replica_fetch_wait_max_ms: i32 = "500" in at_least(0), "replica.fetch.wait.max.ms", ReadOnly;
    /// A leader responds to a follower at once if there are at least this many bytes.
    replica_fetch_min_bytes: i32 = "1" in at_least(0), "replica.fetch.min.bytes", ReadOnly;
    /// The most bytes of one partition in a follower's fetch. The first batch may be larger.
    replica_fetch_max_bytes: i32 = "1048576" in at_least(0), "replica.fetch.max.bytes", ReadOnly;
    /// The most bytes in one response to a follower, which may exceed this by one batch. A follower
    /// asks for less while its disk is slow to sync them.
    replica_fetch_response_max_bytes: i32 = "10485760" in at_least(0),
        "replica.fetch.response.max.bytes", ReadOnly;
    /// How many connections copy the partitions of each leader side by side. At most 256 are used. Unless it is set, a node has one for each four cores, up to eight.
    num_replica_fetchers: i32 = "1" in at_least(1), "num.replica.fetchers", ClusterWide;
    /// How long a follower waits before it fetches again after an error.
    replica_fetch_backoff_ms: i32 = "1000" in at_least(0), "replica.fetch.backoff.ms", ReadOnly;
    /// How long a follower waits for a response, in addition to replica.fetch.wait.max.ms.
    replica_socket_timeout_ms: i32 = "30000" in at_least(1),
        "replica.socket.timeout.ms", ReadOnly;
    /// How often the high watermarks of the partitions are written to the disk.
    replica_high_watermark_checkpoint_interval_ms: i64 = "5000" in at_least(1),
        "replica.high.watermark.checkpoint.interval.ms", ReadOnly;
    /// Threads that recover the logs of one data directory at start-up.
    num_recovery_threads_per_data_dir: i32 = "2" in at_least(1),
        "num.recovery.threads.per.data.dir", ClusterWide;

    /// The shortest session timeout that a member of a group may choose.
    group_min_session_timeout_ms: i32 = "6000" in any(), "group.min.session.timeout.ms", ReadOnly;
    /// The longest session timeout that a member of a group may choose.
    group_max_session_timeout_ms: i32 = "1800000" in any(),
        "group.max.session.timeout.ms", ReadOnly;
    /// How long an empty group waits for more members after its first one.
    group_initial_rebalance_delay_ms: i32 = "3000" in any(),
        "group.initial.rebalance.delay.ms", ReadOnly;
    /// The most members of one group.
    group_max_size: i32 = "2147483647" in at_least(1), "group.max.size", ReadOnly;
    /// The shortest time between two assignments of a consumer group that changes.
    group_consumer_assignment_interval_ms: i32 = "1000" in at_least(0),
        "group.consumer.assignment.interval.ms", ClusterWide;
    /// The assignors of consumer groups. The first is the default.
    group_consumer_assignors: AssignorNames = "uniform,range" in any(),
        "group.consumer.assignors", ReadOnly;
    /// How often a member of a consumer group sends a heartbeat.
    group_consumer_heartbeat_interval_ms: i32 = "5000" in at_least(1),
        "group.consumer.heartbeat.interval.ms", ReadOnly;
    /// The longest consumer.assignment.interval.ms that a group may have.
    group_consumer_max_assignment_interval_ms: i32 = "15000" in at_least(0),
        "group.consumer.max.assignment.interval.ms", ReadOnly;
    /// The longest consumer.heartbeat.interval.ms that a group may have.
    group_consumer_max_heartbeat_interval_ms: i32 = "15000" in at_least(1),
        "group.consumer.max.heartbeat.interval.ms", ReadOnly;
    /// The longest consumer.session.timeout.ms that a group may have.
    group_consumer_max_session_timeout_ms: i32 = "60000" in at_least(1),
        "group.consumer.max.session.timeout.ms", ReadOnly;
    /// The most members of one consumer group.
    group_consumer_max_size: i32 = "2147483647" in at_least(1),
        "group.consumer.max.size", ReadOnly;
    /// Whether a group with members may change from the classic protocol to the consumer protocol
    /// (upgrade), or back (downgrade).
    group_consumer_migration_policy: GroupMigration = "bidirectional" in any(),
        "group.consumer.migration.policy", ReadOnly;
    /// The shortest consumer.assignment.interval.ms that a group may have.
    group_consumer_min_assignment_interval_ms: i32 = "0" in at_least(0),
        "group.consumer.min.assignment.interval.ms", ReadOnly;
    /// The shortest consumer.heartbeat.interval.ms that a group may have.
    group_consumer_min_heartbeat_interval_ms: i32 = "5000" in at_least(1),
        "group.consumer.min.heartbeat.interval.ms", ReadOnly;
    /// The shortest consumer.session.timeout.ms that a group may have.
    group_consumer_min_session_timeout_ms: i32 = "45000" in at_least(1),
        "group.consumer.min.session.timeout.ms", ReadOnly;
    /// After this time without a heartbeat, a member is removed from its consumer group.
    group_consumer_session_timeout_ms: i32 = "45000" in at_least(1),
        "group.consumer.session.timeout.ms", ReadOnly;
    /// The shortest time between two assignments of a share group that changes.
    group_share_assignment_interval_ms: i32 = "1000" in at_least(0),
        "group.share.assignment.interval.ms", ClusterWide;
    /// The longest share.assignment.interval.ms that a group may have.
    group_share_max_assignment_interval_ms: i32 = "15000" in at_least(0),
        "group.share.max.assignment.interval.ms", ReadOnly;
    /// The shortest share.assignment.interval.ms that a group may have.
    group_share_min_assignment_interval_ms: i32 = "0" in at_least(0),
        "group.share.min.assignment.interval.ms", ReadOnly;
    /// How often a member of a share group sends a heartbeat.
    group_share_heartbeat_interval_ms: i32 = "5000" in at_least(1),
        "group.share.heartbeat.interval.ms", ReadOnly;
    /// The longest share.heartbeat.interval.ms that a group may have.
    group_share_max_heartbeat_interval_ms: i32 = "15000" in at_least(1),
        "group.share.max.heartbeat.interval.ms", ReadOnly;
    /// The shortest share.heartbeat.interval.ms that a group may have.
    group_share_min_heartbeat_interval_ms: i32 = "5000" in at_least(1),
        "group.share.min.heartbeat.interval.ms", ReadOnly;
    /// After this time without a heartbeat, a member is removed from its share group.
    group_share_session_timeout_ms: i32 = "45000" in at_least(1),
        "group.share.session.timeout.ms", ReadOnly;
    /// The longest share.session.timeout.ms that a group may have.
    group_share_max_session_timeout_ms: i32 = "60000" in at_least(1),
        "group.share.max.session.timeout.ms", ReadOnly;
    /// The shortest share.session.timeout.ms that a group may have.
    group_share_min_session_timeout_ms: i32 = "45000" in at_least(1),
        "group.share.min.session.timeout.ms", ReadOnly;
    /// The most members of one share group.
    group_share_max_size: i32 = "200" in between(1, 1000),
        "group.share.max.size", ReadOnly;
    /// How many times a share group delivers a record before it gives the record up.
    group_share_delivery_count_limit: i32 = "5" in between(2, 10),
        "group.share.delivery.count.limit", ReadOnly;
    /// The highest share.delivery.count.limit that a group may have.
    group_share_max_delivery_count_limit: i32 = "10" in between(5, 25),
        "group.share.max.delivery.count.limit", ReadOnly;
    /// The lowest share.delivery.count.limit that a group may have.
    group_share_min_delivery_count_limit: i32 = "2" in between(2, 5),
        "group.share.min.delivery.count.limit", ReadOnly;
    /// How many records a share group may read ahead of the first unfinished record of a partition.
    group_share_partition_max_record_locks: i32 = "2000" in between(100, 10_000),
        "group.share.partition.max.record.locks", ReadOnly;
    /// The highest share.partition.max.record.locks that a group may have.
    group_share_max_partition_max_record_locks: i32 = "4000" in between(2000, 10_000),
        "group.share.max.partition.max.record.locks", ReadOnly;
    /// The lowest share.partition.max.record.locks that a group may have.
    group_share_min_partition_max_record_locks: i32 = "100" in between(100, 2000),
        "group.share.min.partition.max.record.locks", ReadOnly;
    /// How long a member of a share group holds a record before it is delivered again.
    group_share_record_lock_duration_ms: i32 = "30000" in between(1000, 3_600_000),
        "group.share.record.lock.duration.ms", ReadOnly;
    /// The longest share.record.lock.duration.ms that a group may have.
    group_share_max_record_lock_duration_ms: i32 = "60000" in between(30_000, 3_600_000),
        "group.share.max.record.lock.duration.ms", ReadOnly;
    /// The shortest share.record.lock.duration.ms that a group may have.
    group_share_min_record_lock_duration_ms: i32 = "15000" in between(1000, 30_000),
        "group.share.min.record.lock.duration.ms", ReadOnly;
    /// The most members of share groups that fetch from this broker.
    group_share_max_share_sessions: i32 = "2000" in at_least(1),
        "group.share.max.share.sessions", ReadOnly;
    /// Whether a missing dead-letter topic is created.
    errors_deadletterqueue_auto_create_topics_enable: bool = "false" in any(),
        "errors.deadletterqueue.auto.create.topics.enable", ClusterWide;
    /// What the name of a dead-letter topic must begin with.
    errors_deadletterqueue_topic_name_prefix: String = "dlq." in any(),
        "errors.deadletterqueue.topic.name.prefix", ClusterWide;
    /// The bytes that a share coordinator reads at a time when it takes over.
    share_coordinator_load_buffer_size: i32 = "5242880" in at_least(1),
        "share.coordinator.load.buffer.size", ReadOnly;
    /// After this many updates, a share coordinator writes the whole state of a share group's
    /// partition again.
    share_coordinator_snapshot_update_records_per_snapshot: i32 = "500" in between(0, 500),
        "share.coordinator.snapshot.update.records.per.snapshot", ReadOnly;
    /// The compression of the topic for share groups: 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd.
    share_coordinator_state_topic_compression_codec: i32 = "0" in between(0, 4),
        "share.coordinator.state.topic.compression.codec", ReadOnly;
    /// The in-sync replicas that the topic for share groups needs. Used when the topic is created. If it is
    /// not set, it holds only for three replicas or more.
    share_coordinator_state_topic_min_isr: i16 = "2" in between(1, 32767),
        "share.coordinator.state.topic.min.isr", ReadOnly;
    /// The number of partitions of the topic for share groups. Used when the topic is created.
    share_coordinator_state_topic_num_partitions: i32 = "50" in at_least(1),
        "share.coordinator.state.topic.num.partitions", ReadOnly;
    /// How often old records of the topic for share groups are deleted.
    share_coordinator_state_topic_prune_interval_ms: i32 = "300000" in at_least(1),
        "share.coordinator.state.topic.prune.interval.ms", ReadOnly;
    /// The number of replicas of the topic for share groups. Used when the topic is created. If it is not
    /// set, a cluster of fewer than three brokers has one replica on each.
    share_coordinator_state_topic_replication_factor: i16 = "3" in between(1, 32767),
        "share.coordinator.state.topic.replication.factor", ReadOnly;
    /// The largest segment of the topic for share groups. Used when the topic is created.
    share_coordinator_state_topic_segment_bytes: i32 = "104857600" in at_least(1),
        "share.coordinator.state.topic.segment.bytes", ReadOnly;
    /// How long a share coordinator waits for the in-sync replicas.
    share_coordinator_write_timeout_ms: i32 = "5000" in at_least(1),
        "share.coordinator.write.timeout.ms", ReadOnly;
    /// The shortest time between two assignments of a streams group that changes.
    group_streams_assignment_interval_ms: i32 = "1000" in at_least(0),
        "group.streams.assignment.interval.ms", ClusterWide;
    /// The longest streams.assignment.interval.ms that a group may have.
    group_streams_max_assignment_interval_ms: i32 = "15000" in at_least(0),
        "group.streams.max.assignment.interval.ms", ReadOnly;
    /// The shortest streams.assignment.interval.ms that a group may have.
    group_streams_min_assignment_interval_ms: i32 = "0" in at_least(0),
        "group.streams.min.assignment.interval.ms", ReadOnly;
    /// How often a member of a streams group sends a heartbeat.
    group_streams_heartbeat_interval_ms: i32 = "5000" in at_least(1),
        "group.streams.heartbeat.interval.ms", ReadOnly;
    /// The longest streams.heartbeat.interval.ms that a group may have.
    group_streams_max_heartbeat_interval_ms: i32 = "15000" in at_least(1),
        "group.streams.max.heartbeat.interval.ms", ReadOnly;
    /// The shortest streams.heartbeat.interval.ms that a group may have.
    group_streams_min_heartbeat_interval_ms: i32 = "5000" in at_least(1),
        "group.streams.min.heartbeat.interval.ms", ReadOnly;
    /// After this time without a heartbeat, a member is removed from its streams group.
    group_streams_session_timeout_ms: i32 = "45000" in at_least(1),
        "group.streams.session.timeout.ms", ReadOnly;
    /// The longest streams.session.timeout.ms that a group may have.
    group_streams_max_session_timeout_ms: i32 = "60000" in at_least(1),
        "group.streams.max.session.timeout.ms", ReadOnly;
    /// The shortest streams.session.timeout.ms that a group may have.
    group_streams_min_session_timeout_ms: i32 = "45000" in at_least(1),
        "group.streams.min.session.timeout.ms", ReadOnly;
    /// The most members of one streams group.
    group_streams_max_size: i32 = "2147483647" in at_least(1),
        "group.streams.max.size", ReadOnly;
    /// How long an empty streams group waits for more members after the first one.
    group_streams_initial_rebalance_delay_ms: i32 = "3000" in at_least(0),
        "group.streams.initial.rebalance.delay.ms", ReadOnly;
    /// How many other processes of a streams group keep a copy of the state of each task.
    group_streams_num_standby_replicas: i32 = "0" in at_least(0),
        "group.streams.num.standby.replicas", ReadOnly;
    /// The highest streams.num.standby.replicas that a group may have.
    group_streams_max_standby_replicas: i32 = "2" in at_least(0),
        "group.streams.max.standby.replicas", ReadOnly;
    /// The client tags that each member of a streams group should have. A member that lacks one is
    /// told so in the response to its heartbeat. The tags do not change the assignment of tasks.
    group_streams_rack_aware_assignment_tags: Vec<String> = "" in any(),
        "group.streams.rack.aware.assignment.tags", ReadOnly;
    /// The most bytes of metadata that a member may commit with an offset.
    offset_metadata_max_bytes: i32 = "4096" in any(), "offset.metadata.max.bytes", ReadOnly;
    /// How long an offset commit may wait for the in-sync replicas.
    offsets_commit_timeout_ms: i32 = "5000" in at_least(1), "offsets.commit.timeout.ms", ReadOnly;
    /// The most memory for the groups that a node coordinates, and as much again for its transactional ids. New
    /// ones are refused above three quarters of it, and the log warns at half. Kafka has no such option.
    coordinator_memory_max_bytes: i64 = "1073741824" in at_least(1048576),
        "coordinator.memory.max.bytes", ClusterWide;
    /// Bytes that are read at a time when groups are loaded.
    offsets_load_buffer_size: i32 = "5242880" in at_least(1),
        "offsets.load.buffer.size", ReadOnly;
    /// How often the broker looks for committed offsets that have expired.
    offsets_retention_check_interval_ms: i64 = "600000" in at_least(1),
        "offsets.retention.check.interval.ms", ReadOnly;
    /// How long the committed offsets of a group are kept when they are no longer used.
    offsets_retention_minutes: i32 = "10080" in at_least(1), "offsets.retention.minutes", ReadOnly;
    /// The compression of groups and offsets: 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd.
    offsets_topic_compression_codec: i32 = "0" in between(0, 4),
        "offsets.topic.compression.codec", ReadOnly;
    /// The number of partitions of the topic for groups. Used when the topic is created.
    offsets_topic_num_partitions: i32 = "50" in at_least(1),
        "offsets.topic.num.partitions", ReadOnly;
    /// The number of replicas of the topic for groups. Used when the topic is created. If it is not set, a
    /// cluster of fewer than three brokers has one replica on each.
    offsets_topic_replication_factor: i16 = "3" in between(1, 32767),
        "offsets.topic.replication.factor", ReadOnly;
    /// The largest segment of the topic for groups. Used when the topic is created.
    offsets_topic_segment_bytes: i32 = "104857600" in at_least(1),
        "offsets.topic.segment.bytes", ReadOnly;

    /// How long a producer's request for its next transaction waits for its previous transaction to
    /// end.
    add_partitions_to_txn_retry_backoff_max_ms: i32 = "100" in at_least(0),
        "add.partitions.to.txn.retry.backoff.max.ms", ReadOnly;
    /// How often transactions that take too long are looked for.
    transaction_abort_timed_out_transaction_cleanup_interval_ms: i32 = "10000" in at_least(1),
        "transaction.abort.timed.out.transaction.cleanup.interval.ms", ReadOnly;
    /// The longest transaction timeout that a producer may choose.
    transaction_max_timeout_ms: i32 = "900000" in at_least(1),
        "transaction.max.timeout.ms", ReadOnly;
    /// Whether the broker checks that older clients have added a partition to their transaction before they
    /// write to it.
    transaction_partition_verification_enable: bool = "true" in any(),
        "transaction.partition.verification.enable", ClusterWide;
    /// How often unused transactional ids are looked for.
    transaction_remove_expired_transaction_cleanup_interval_ms: i32 = "3600000" in at_least(1),
        "transaction.remove.expired.transaction.cleanup.interval.ms", ReadOnly;
    /// Bytes that are read at a time when transactions are loaded.
    transaction_state_log_load_buffer_size: i32 = "5242880" in at_least(1),
        "transaction.state.log.load.buffer.size", ReadOnly;
    /// The in-sync replicas that the topic for transactions needs. Used when the topic is created. If it is
    /// not set, it holds only for three replicas or more.
    transaction_state_log_min_isr: i32 = "2" in at_least(1),
        "transaction.state.log.min.isr", ReadOnly;
    /// The number of partitions of the topic for transactions. Used when the topic is created.
    transaction_state_log_num_partitions: i32 = "50" in at_least(1),
        "transaction.state.log.num.partitions", ReadOnly;
    /// The number of replicas of the topic for transactions. Used when the topic is created. If it is not
    /// set, a cluster of fewer than three brokers has one replica on each.
    transaction_state_log_replication_factor: i16 = "3" in between(1, 32767),
        "transaction.state.log.replication.factor", ReadOnly;
    /// The largest segment of the topic for transactions. Used when the topic is created.
    transaction_state_log_segment_bytes: i32 = "104857600" in at_least(1),
        "transaction.state.log.segment.bytes", ReadOnly;
    /// How long an unused transactional id is kept.
    transactional_id_expiration_ms: i32 = "604800000" in at_least(1),
        "transactional.id.expiration.ms", ReadOnly;

    /// The object store for tiered topics and the backup, the same on all brokers:
    /// s3://BUCKET/PREFIX, az://CONTAINER/PREFIX, gs://BUCKET/PREFIX or file:///PATH.
    object_store_url: Option<StoreUrl> = "null" in any(),
        "object.store.url", ReadOnly;
    /// The address of the object store's server, such as https://minio:9000. Default: the address
    /// of the cloud that object.store.url names.
    object_store_endpoint: Option<StoreEndpoint> = "null" in any(),
        "object.store.endpoint", ReadOnly;
    /// The region of an S3 bucket.
    object_store_region: String = "us-east-1" in any(),
        "object.store.region", ReadOnly;
    /// Where the credentials for the object store come from. options: object.store.access.key.id
    /// and object.store.secret.access.key. environment: the cloud's variables, such as
    /// AWS_ACCESS_KEY_ID. role: the role of the pod, task or instance, from the cloud's metadata
    /// service.
    object_store_credentials: CredentialSource = "options" in any(),
        "object.store.credentials", ReadOnly;
    /// The access key id for an object store on S3, or the name of the storage account on Azure.
    object_store_access_key_id: Option<String> = "null" in any(),
        "object.store.access.key.id", ReadOnly;
    /// The secret access key for S3, or the access key of an Azure storage account. For Google it
    /// is the JSON key of a service account, or the path of a file with that key.
    object_store_secret_access_key: Option<SecretKey> = "null" in any(),
        "object.store.secret.access.key", ReadOnly;
    /// How long one request to the object store may take. Most requests carry at most 9 MiB. On a
    /// slow link, large requests take turns and get more time.
    object_store_request_timeout_ms: i32 = "30000" in at_least(1),
        "object.store.request.timeout.ms", ReadOnly;
    /// The memory that caches records and indexes that were read from the object store.
    object_store_cache_bytes: i64 = "134217728" in at_least(1 << 20),
        "object.store.cache.bytes", ReadOnly;
    /// How often a broker checks its objects in the object store, and deletes those that are no
    /// longer needed.
    object_store_sweep_interval_ms: i64 = "900000" in at_least(100),
        "object.store.sweep.interval.ms", ReadOnly;
    /// The id of the cluster's object store. The cluster sets it when it first uses a store, and
    /// then refuses any other store. Remove it to begin with an empty store.
    object_store_id: Option<String> = "null" in any(),
        "object.store.id", ClusterWide;
    /// Whether the whole cluster is backed up to the object store of object.store.url. Set it on
    /// all brokers.
    backup_enable: bool = "false" in any(),
        "backup.enable", ReadOnly;
    /// The time between two restore points of the backup.
    backup_interval_ms: i64 = "10000" in between(100, 86_400_000),
        "backup.interval.ms", ReadOnly;
    /// How long restore points are kept.
    backup_retention_ms: i64 = "604800000" in at_least(1000),
        "backup.retention.ms", ReadOnly;
    /// The longest time for which the backup delays acknowledgements while it makes a restore
    /// point. A point needs about two round trips between brokers.
    backup_hold_max_ms: i32 = "250" in between(10, 10_000),
        "backup.hold.max.ms", ReadOnly;
    /// Whether retention.ms is ignored in all topics. Set for all brokers at run time, it also keeps the
    /// offsets of groups. A restore sets this.
    log_retention_time_paused: bool = "false" in any(),
        "log.retention.time.paused", ClusterWide;
    /// How many bytes of a tiered partition stay on the disk; -2 means as retention.bytes.
    log_local_retention_bytes: i64 = "-2" in at_least(-2),
        "log.local.retention.bytes", ClusterWide;
    /// How long the records of a tiered topic stay on the disk; -2 means as retention.ms.
    log_local_retention_ms: i64 = "-2" in at_least(-2),
        "log.local.retention.ms", ClusterWide;
    /// A closed segment of a tiered topic is uploaded when this many bytes follow it; -1 means as
    /// local.retention.bytes.
    log_remote_copy_lag_bytes: i64 = "-1" in at_least(-1),
        "log.remote.copy.lag.bytes", ClusterWide;
    /// A closed segment of a tiered topic is uploaded when it has this age; -1 means as
    /// local.retention.ms.
    log_remote_copy_lag_ms: i64 = "0" in at_least(-1),
        "log.remote.copy.lag.ms", ClusterWide;
    /// With true, a node without object.store.url does not start. Tiered storage needs only
    /// object.store.url, and not this option.
    remote_log_storage_system_enable: bool = "false" in any(),
        "remote.log.storage.system.enable", ReadOnly;
    /// How often the age of the records in the object store is checked.
    remote_log_manager_task_interval_ms: i64 = "30000" in at_least(1),
        "remote.log.manager.task.interval.ms", ReadOnly;
    /// The most bytes in a second that a broker uploads to the object store.
    remote_log_manager_copy_max_bytes_per_second: i64 = "9223372036854775807" in at_least(1),
        "remote.log.manager.copy.max.bytes.per.second", ClusterWide;
    /// The most bytes in a second that a broker serves from the object store.
    remote_log_manager_fetch_max_bytes_per_second: i64 = "9223372036854775807" in at_least(1),
        "remote.log.manager.fetch.max.bytes.per.second", ClusterWide;
    /// How long a fetch that has no other records to return waits for the object store, if the
    /// client asked for a shorter wait.
    remote_fetch_max_wait_ms: i32 = "500" in at_least(1),
        "remote.fetch.max.wait.ms", ClusterWide;
    /// How long a search by time waits for the object store, if its request has no timeout.
    remote_list_offsets_request_timeout_ms: i64 = "30000" in at_least(1),
        "remote.list.offsets.request.timeout.ms", ClusterWide;

    /// The largest segment of the metadata log, in bytes.
    metadata_log_segment_bytes: i32 = "1073741824" in at_least(8 << 20),
        "metadata.log.segment.bytes", ReadOnly;
    /// After this time a new segment of the metadata log begins.
    metadata_log_segment_ms: i64 = "604800000" in at_least(1),
        "metadata.log.segment.ms", ReadOnly;
    /// Bytes of metadata records between two snapshots.
    metadata_log_max_record_bytes_between_snapshots: i64 = "20971520" in at_least(1),
        "metadata.log.max.record.bytes.between.snapshots", ReadOnly;
    /// The longest time between two snapshots of changed metadata; 0 means no limit.
    metadata_log_max_snapshot_interval_ms: i64 = "3600000" in at_least(0),
        "metadata.log.max.snapshot.interval.ms", ReadOnly;
    /// How many bytes of the metadata log are kept after a snapshot.
    metadata_max_retention_bytes: i64 = "104857600" in at_least(-1),
        "metadata.max.retention.bytes", ReadOnly;
    /// How long the metadata log is kept after a snapshot.
    metadata_max_retention_ms: i64 = "604800000" in at_least(-1),
        "metadata.max.retention.ms", ReadOnly;

    /// How long a majority of controllers that have all just restarted waits for the absent ones before it elects a
    /// leader. One of them may have an old copy of its disk. 0 turns this off.
    controller_quorum_restart_wait_ms: i64 = "45000" in at_least(0),
        "controller.quorum.restart.wait.ms", ReadOnly;
    /// How often the scrubber begins to check all segments for corrupt batches. An interrupted
    /// check resumes within ten minutes of a restart. 0 turns scrubbing off.
    log_scrub_interval_ms: i64 = "604800000" in at_least(0), "log.scrub.interval.ms", ReadOnly;
    /// The most bytes in a second that the scrubber reads in each log directory, while it checks
    /// segments for corrupt batches.
    log_scrub_io_max_bytes_per_second: i64 = "4194304" in at_least(1),
        "log.scrub.io.max.bytes.per.second", ReadOnly;

    /// Where this node serves the REST API of the schema registry: HOST:PORT, https://HOST:PORT, or
    /// off.
    schema_registry_listener: HttpListener = "off" in any(),
        "schema.registry.listener", ReadOnly;
    /// The replication factor of the schema registry's topic `_schemas`, which is created with the
    /// first schema. If it is not set, a cluster of fewer than three brokers has one replica on
    /// each.
    schema_registry_replication_factor: i32 = "3" in between(1, i16::MAX as i64),
        "schema.registry.replication.factor", ReadOnly;
    /// Another schema registry, from which the console and validation take their schemas:
    /// https://USER:PASSWORD@HOST:PORT.
    schema_registry_external_url: Option<RegistryUrl> = "null" in any(),
        "schema.registry.external.url", ReadOnly;

    /// How long a broker waits before it deletes an unused object from the object store, if no
    /// retention or deletion explains why the object is unused.
    object_store_quarantine_ms: i64 = "259200000" in at_least(1000),
        "object.store.quarantine.ms", ReadOnly;
    /// About how many bytes of uploaded segments a broker may read back in each
    /// object.store.sweep.interval.ms, to find corrupt ones. It checks a partition once in 24 such
    /// intervals. One broker also reads as many bytes of the backup's newest records.
    object_store_check_bytes: i64 = "67108864" in at_least(0),
        "object.store.check.bytes", ReadOnly;
    /// How many consecutive small segments in the object store are merged into one. With 0 no
    /// segments are merged.
    object_store_merge_segments: i32 = "16" in Range::IntOr { min: 2, max: 256, or: 0 },
        "object.store.merge.segments", ReadOnly;
    /// A manifest lists a partition's segments in the object store. Entries that only restore
    /// points need move out of it into separate objects, called pages, with this many entries each.
    /// With 0 all entries return to the manifest.
    object_store_page_segments: i32 = "64" in Range::IntOr { min: 1, max: 4096, or: 0 },
        "object.store.page.segments", ReadOnly;
    /// Of the restore points above this age, only one for each backup.thin.interval.ms is kept, if
    /// all running brokers have this option. With -1 all points are kept.
    backup_thin_after_ms: i64 = "-1" in Range::IntOr { min: 1000, max: i64::MAX, or: -1 },
        "backup.thin.after.ms", ReadOnly;
    /// Of the restore points older than backup.thin.after.ms, the first one in each interval of
    /// this length is kept.
    backup_thin_interval_ms: i64 = "3600000" in at_least(1000),
        "backup.thin.interval.ms", ReadOnly;
    /// Whether each new leader compares its records with those in the object store, and not only
    /// their leader epochs. The cluster sets this after `ottla backup repair
    /// --accept-older-cluster`.
    object_store_compare_records: bool = "false" in any(),
        "object.store.compare.records", ClusterWide;
    /// The topics whose records the backup leaves out, with commas between them. A name may have
    /// one *. Set it for all brokers, at run time.
    backup_exclude_topics: Option<TopicPatterns> = "null" in any(),
        "backup.exclude.topics", ClusterWide;
    /// Identifies the restore that created this cluster; `ottla restore` sets it. A node that was
    /// restored from another point, or with other flags, does not start.
    restore_id: Option<String> = "null" in any(),
        "restore.id", ClusterWide;
    /// The lowest producer id of a restored cluster; `ottla restore` sets it. Transactional
    /// producers with lower ids belong to the old cluster, and are fenced.
    restore_producer_id_min: i64 = "0" in at_least(0),
        "restore.producer.id.min", ClusterWide;
    /// The old object stores from which a restored cluster still copies records. `ottla restore`
    /// sets this, and the cluster removes it when all records are copied.
    restore_source_urls: Option<String> = "null" in any(),
        "restore.source.urls", ClusterWide;
    /// In place of object.store.endpoint, for the store that a cluster is restored from.
    restore_source_endpoint: Option<StoreEndpoint> = "null" in any(),
        "restore.source.endpoint", ReadOnly;
    /// In place of object.store.region, for the store that a cluster is restored from.
    restore_source_region: Option<Region> = "null" in any(),
        "restore.source.region", ReadOnly;
    /// In place of object.store.credentials, for the store that a cluster is restored from.
    restore_source_credentials: Option<CredentialSource> = "null" in any(),
        "restore.source.credentials", ReadOnly;
    /// In place of object.store.access.key.id, for the store that a cluster is restored from.
    restore_source_access_key_id: Option<AccessKeyId> = "null" in any(),
        "restore.source.access.key.id", ReadOnly;
    /// In place of object.store.secret.access.key, for the store that a cluster is restored from.
    restore_source_secret_access_key: Option<SecretKey> = "null" in any(),
        "restore.source.secret.access.key", ReadOnly;
}

impl BrokerConfig {
    /// Reads every option through all layers.
    pub fn resolve(layers: &Layers) -> Result<BrokerConfig, ConfigError> {
        BrokerConfig::read(|option| layers.effective(option))
    }

    /// The size of each pool of memory for the work of peers.
    pub fn queued_bytes_max(&self) -> usize {
        /// Used when `queued.max.request.bytes` sets no bound.
        const QUEUED_BYTES_MAX: usize = 1 << 30;

        usize::try_from(self.queued_max_request_bytes).unwrap_or(QUEUED_BYTES_MAX)
    }

    /// The data directories.
    pub fn data_dirs(&self) -> &[String] {
        self.log_dirs.as_deref().unwrap_or(&self.log_dir)
    }

    /// The directory that holds the metadata log.
    pub fn metadata_dir(&self) -> &str {
        let first = self.data_dirs().first().map_or("./data", String::as_str);
        self.metadata_log_dir.as_deref().unwrap_or(first)
    }
}

impl Default for BrokerConfig {
    fn default() -> BrokerConfig {
        BrokerConfig::resolve(&Layers::default()).expect("a test checks every default")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::layers::{Origin, Setting};

    fn layers(pairs: &[(&str, &str)]) -> Layers {
        let setting =
            |value: &str| Setting { value: value.to_owned(), origin: Origin::CommandLine };
        let pairs = pairs.iter().map(|(name, value)| ((*name).to_owned(), setting(value)));
        Layers::new(pairs.collect::<BTreeMap<_, _>>())
    }

    #[test]
    fn every_default_is_a_value_that_the_option_takes() {
        for option in BROKER_OPTIONS {
            if let Some(text) = option.default_text() {
                assert_eq!(option.check(text).as_deref(), Ok(text), "{}", option.name);
            }
        }
        let config = BrokerConfig::default();
        assert_eq!(config.num_partitions, 1);
        assert_eq!(config.log_flush_interval_messages, 1, "durable unless told otherwise");
        assert_eq!(config.log_retention_ms, None);
    }

    #[test]
    fn every_number_is_refused_just_outside_its_range() {
        for option in BROKER_OPTIONS {
            let (Range::Int { min, max } | Range::IntOr { min, max, .. }) = option.range else {
                continue;
            };
            let name = option.name;
            if let Range::Int { .. } = option.range {
                assert!(option.check(&(min - 1).to_string()).is_err(), "{name} below {min}");
            }
            assert!(option.check(&min.to_string()).is_ok(), "{name} at {min}");
            if max < i32::MAX.into() {
                assert!(option.check(&max.to_string()).is_ok(), "{name} at {max}");
                assert!(option.check(&(max + 1).to_string()).is_err(), "{name} above {max}");
            }
            assert!(option.check("many").is_err(), "{name} is a number");
        }
    }

    #[test]
    fn retention_of_nothing_is_refused() {
        let error = BrokerConfig::resolve(&layers(&[("log.retention.ms", "0")])).unwrap_err();
        assert!(error.to_string().contains("allowed: 1 or more, or -1"), "{error}");
        assert!(BrokerConfig::resolve(&layers(&[("log.retention.ms", "-1")])).is_ok());
    }

    #[test]
    fn data_directories_come_from_the_list_or_the_single_one() {
        let config = BrokerConfig::resolve(&layers(&[("log.dir", "/a")])).unwrap();
        assert_eq!((config.data_dirs(), config.metadata_dir()), (&["/a".to_owned()][..], "/a"));
        let both = [("log.dir", "/a"), ("log.dirs", "/b, /c"), ("metadata.log.dir", "/m")];
        let config = BrokerConfig::resolve(&layers(&both)).unwrap();
        assert_eq!(config.data_dirs(), ["/b", "/c"]);
        assert_eq!(config.metadata_dir(), "/m");
    }
}
