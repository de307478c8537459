//! What may befall the world, and the classes by which a run is spared or not.
//!
//! A fault says everything about itself: what, where, how long, when. What is left to chance when
//! it strikes (which sectors, which connection) comes from a stream of its own, named by its id,
//! so that a plan without some of its faults leaves the others as they were.

use std::time::Duration;

use ottla_sim_world::disk::damage::{FileDamage, FileKind};
use ottla_sim_world::disk::device::StalledCalls;
use ottla_sim_world::disk::faults::Fault as DiskFault;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::triggers::Window;
use ottla_sim_world::world::Kill;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedFault {
    /// Unique in the plan, and kept when others are taken out of it.
    pub id: u64,
    /// Strikes then, or at the first moment after it.
    pub at_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trigger: Option<Trigger>,
    /// Without it the fault names nodes by their places in the plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roles: Option<Roles>,
    pub fault: Fault,
}

/// Numbers the nodes by what they were at one time: 0 is the leader, then come its followers, then the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Roles {
    pub of: ReplicatedLog,
    /// Faults with the same time mean the same nodes. The first of them finds out which.
    pub at_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicatedLog {
    /// Partition 0 of the first topic.
    FirstPartition,
    Metadata,
}

/// A time at which the target is easily hurt. When none comes the fault is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trigger {
    pub window: Window,
    /// How long after the window opened; it may be closed again by then.
    pub into_micros: u64,
}

/// Hosts are numbered: the nodes first, then the clients, then the reader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// The broker ends and comes back after `down_ms`. 0 is a crash loop's pace.
    Kill {
        node: usize,
        how: Kill,
        down_ms: u64,
    },
    /// The broker is asked to end in order, and started again `down_ms` later. When it has not ended
    /// after `patience_ms` it is killed.
    Stop {
        node: usize,
        patience_ms: u64,
        down_ms: u64,
        /// The machine is turned off meanwhile.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        power: Option<SurvivingWrites>,
    },
    Pause {
        node: usize,
        ms: u64,
    },
    DiskStall {
        node: usize,
        ms: u64,
    },
    /// Only reads and syncs of the topics' segments wait, so the node follows the metadata while they are under way.
    SegmentsStall {
        node: usize,
        ms: u64,
        #[serde(default)]
        calls: StalledCalls,
    },
    /// The results of work on other threads wait, while the node's tasks go on.
    ThreadsStall {
        node: usize,
        ms: u64,
    },
    /// Some kinds of tasks now and then run late, while the others go on.
    LateTasks {
        node: usize,
        ms: u64,
    },
    /// Some requests that the node receives meanwhile arrive again, up to 10 s later.
    Echo {
        node: usize,
        ms: u64,
    },
    /// Members and producers of this node's coordinators also go on with their earlier epochs.
    StaleClients {
        node: usize,
        ms: u64,
    },
    /// Some requests that the node receives also come from a user who lacks one of their rights.
    OneRightLess {
        node: usize,
        ms: u64,
    },
    DiskSlow {
        node: usize,
        slowness: u32,
        ms: u64,
    },
    /// A call of that kind fails. A broker that stops over it is started again.
    DiskError {
        node: usize,
        error: DiskFault,
        /// So many succeed first.
        #[serde(default)]
        calls_before: u32,
        repair: Repair,
    },
    /// No more than `spare_bytes` can be stored, and no more than `spare_files` be made.
    DiskFull {
        node: usize,
        spare_bytes: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        spare_files: Option<usize>,
        ms: u64,
        repair: Repair,
    },
    /// No more than `spare` files can be opened beside those that are open.
    FewFiles {
        node: usize,
        spare: u32,
        ms: u64,
        repair: Repair,
    },
    /// Destroys what was durable: needs a permit.
    Damage {
        node: usize,
        damage: Damage,
        repair: Repair,
    },
    /// The process dies, and its replica of the first partition loses records below the recovery point. Only
    /// if all replicas are in sync, and there are others.
    DamageReplica {
        node: usize,
        down_ms: u64,
    },
    /// A bit flips in the records of a committed batch. Only if the other replicas of its partition are intact.
    FlipBatch {
        node: usize,
    },
    /// After `after_ms` the power fails, and the disk has lost what was written since now, or everything. Only if
    /// all its partitions have another complete replica, and `min.insync.replicas` above 1.
    RollBack {
        node: usize,
        how: Rollback,
        after_ms: u64,
        down_ms: u64,
    },
    /// A drawn file of this kind is damaged, whether or not its broker runs. Only without a budget.
    DamageFile {
        node: usize,
        kind: FileKind,
        damage: FileDamage,
    },
    /// The broker dies, and returns with an empty disk. Only without a budget.
    LoseDisk {
        node: usize,
        down_ms: u64,
    },
    /// A broker that is down gets an empty disk, if no partition needs it.
    ReplaceDisk {
        node: usize,
    },
    /// All other faults end, and this one stays for the rest of the run. The other nodes must go on meanwhile
    /// (`lasting.rs`).
    Lasting {
        node: usize,
        kind: Lasting,
    },
    /// Breaks about this share of the host's connections.
    Reset {
        host: usize,
        percent: u32,
    },
    /// One connection's bytes arrive late.
    Hold {
        host: usize,
        ms: u64,
    },
    /// One connection breaks off when so many more bytes were sent: within a frame.
    Sever {
        host: usize,
        after_bytes: u32,
    },
    /// The host forgets one connection, and its peer hears nothing of that.
    Forget {
        host: usize,
    },
    /// One direction between two hosts; or only what belongs to connections to this port.
    Cut {
        from: usize,
        to: usize,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        port: Option<u16>,
        ms: u64,
    },
    /// Nobody answers a SYN; what is established goes on.
    ConnectsHang {
        from: usize,
        to: usize,
        ms: u64,
    },
    SlowLink {
        from: usize,
        to: usize,
        latency_ms: u64,
        bytes_per_second: u64,
        ms: u64,
    },
    /// A proxy before the node is down: the connections of nodes to it break, and new ones are refused.
    Refuse {
        node: usize,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        port: Option<u16>,
        ms: u64,
    },
    /// The connections of nodes to this one break, and new ones lead to node `to`. They stay when the address
    /// is right again.
    Misroute {
        node: usize,
        to: usize,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        port: Option<u16>,
        ms: u64,
    },
    /// Another machine runs with the options of this broker.
    Twin {
        node: usize,
        ms: u64,
    },
    WallJump {
        node: usize,
        by_ms: i64,
    },
    /// Both clocks of all hosts move on at once, and all timers that are due then fire.
    Leap {
        ms: u64,
    },
    Drift {
        node: usize,
        ppm: i64,
    },
}

/// What one node of three may suffer for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lasting {
    /// Its disk has no space but the reserve.
    Full,
    /// Another program also takes every byte that becomes free, so the reserve runs out.
    KeptFull,
    /// Its process ends, and its ports refuse connections.
    Dead,
    /// Its process stops running, and its connections stay open.
    Frozen,
    /// From the other nodes. Clients still reach it.
    CutOff,
    /// From the listeners of controllers, so it cannot follow the metadata. Brokers and clients still reach it.
    WithoutMetadata,
    /// Bits flip in old batches of two partitions that it leads, and both get a new replica. Only one
    /// has another copy, whose other batches are corrupt if the scrubber runs.
    CorruptBatches,
    /// Each sync of one log directory takes two seconds.
    SlowDisk,
    /// No sync of one log directory returns.
    HangingDisk,
    /// Each sync of the second log directory takes two seconds, on all nodes. Nobody may leave an ISR for that.
    AllDisksSlow,
    /// Its process pauses for a second, again and again. It must not be fenced.
    Pauses,
}

/// What the operator does about a broker that stopped over a fault of its disk: he looks into it
/// for a while, perhaps he turns the machine off and on, then he starts the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {
    pub after_ms: u64,
    /// `None`: the kernel goes on with what it has in its cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub power: Option<SurvivingWrites>,
}

/// How a disk loses synced writes without any sign of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rollback {
    /// It is reverted to a snapshot of the running machine.
    Snapshot,
    /// It has confirmed syncs and not carried them out.
    LyingSyncs,
    /// It is empty, and formatted with the same directory ids.
    Empty,
}

impl Rollback {
    pub const ALL: [Rollback; 3] = [Rollback::Snapshot, Rollback::LyingSyncs, Rollback::Empty];
}

/// Acts after which no copy of something acknowledged may be left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Damage {
    /// A bit of a partition's files flips, for good.
    Rot,
    /// A bit of what is read next from a partition's files flips; the disk itself is sound.
    Flip,
    /// A write to a partition's files is confirmed and never carried out.
    LoseWrite,
    /// A closed segment of a partition loses its end, or its file.
    LoseSegment,
    /// The process dies, and a bit of its metadata log flips.
    RotMetadata,
    /// The process dies, and of its metadata log the first half is left, as of an old backup.
    CutMetadata,
    /// The disk is replaced by an empty one.
    Wipe,
}

impl Fault {
    pub fn class(&self) -> Class {
        match self {
            Fault::Kill { how: Kill::Process, .. } => Class::Crash,
            Fault::Kill { how: Kill::Power(_), .. } => Class::PowerLoss,
            Fault::Lasting { kind, .. } => match kind {
                Lasting::Full | Lasting::KeptFull => Class::Shortage,
                Lasting::Dead => Class::Crash,
                Lasting::Frozen | Lasting::Pauses => Class::Pause,
                Lasting::SlowDisk | Lasting::HangingDisk | Lasting::AllDisksSlow => Class::SlowDisk,
                Lasting::CutOff | Lasting::WithoutMetadata => Class::Partition,
                Lasting::CorruptBatches => Class::Damage,
            },
            Fault::Stop { .. } => Class::Stop,
            Fault::Pause { .. } | Fault::ThreadsStall { .. } | Fault::LateTasks { .. } => {
                Class::Pause
            }
            Fault::DiskStall { .. } | Fault::SegmentsStall { .. } | Fault::DiskSlow { .. } => {
                Class::SlowDisk
            }
            Fault::DiskError { .. } => Class::DiskErrors,
            Fault::DiskFull { .. } | Fault::FewFiles { .. } => Class::Shortage,
            Fault::Damage { .. } | Fault::DamageReplica { .. } | Fault::ReplaceDisk { .. } => {
                Class::Damage
            }
            Fault::RollBack { .. } | Fault::DamageFile { .. } | Fault::LoseDisk { .. } => {
                Class::Damage
            }
            Fault::FlipBatch { .. } => Class::Damage,
            Fault::Reset { .. }
            | Fault::Hold { .. }
            | Fault::Sever { .. }
            | Fault::Echo { .. }
            | Fault::StaleClients { .. }
            | Fault::OneRightLess { .. }
            | Fault::Forget { .. } => Class::Connections,
            Fault::Cut { .. } | Fault::ConnectsHang { .. } => Class::Partition,
            Fault::SlowLink { .. } => Class::SlowLinks,
            Fault::Refuse { .. } | Fault::Misroute { .. } | Fault::Twin { .. } => Class::Addresses,
            Fault::WallJump { .. } | Fault::Leap { .. } | Fault::Drift { .. } => Class::Clock,
        }
    }

    /// The node whose windows it may wait for.
    pub fn node(&self) -> Option<usize> {
        self.clone().node_mut().copied()
    }

    /// For how many milliseconds it lasts, unless it is over at once.
    pub fn lasts_ms(&mut self) -> Option<&mut u64> {
        match self {
            Fault::Kill { down_ms: ms, .. }
            | Fault::Stop { down_ms: ms, .. }
            | Fault::DamageReplica { down_ms: ms, .. }
            | Fault::RollBack { down_ms: ms, .. }
            | Fault::LoseDisk { down_ms: ms, .. }
            | Fault::Pause { ms, .. }
            | Fault::DiskStall { ms, .. }
            | Fault::SegmentsStall { ms, .. }
            | Fault::ThreadsStall { ms, .. }
            | Fault::LateTasks { ms, .. }
            | Fault::Echo { ms, .. }
            | Fault::StaleClients { ms, .. }
            | Fault::OneRightLess { ms, .. }
            | Fault::DiskSlow { ms, .. }
            | Fault::DiskFull { ms, .. }
            | Fault::FewFiles { ms, .. }
            | Fault::Hold { ms, .. }
            | Fault::Cut { ms, .. }
            | Fault::ConnectsHang { ms, .. }
            | Fault::Refuse { ms, .. }
            | Fault::Misroute { ms, .. }
            | Fault::Twin { ms, .. }
            | Fault::SlowLink { ms, .. } => Some(ms),
            _ => None,
        }
    }

    /// Where the fault names node `n`, it will name `nodes[n]`.
    pub fn renumber(&mut self, nodes: &[usize]) {
        let hosts = match self {
            Fault::Cut { from, to, .. }
            | Fault::ConnectsHang { from, to, .. }
            | Fault::SlowLink { from, to, .. } => vec![from, to],
            Fault::Misroute { node, to, .. } => vec![node, to],
            Fault::Reset { host, .. }
            | Fault::Hold { host, .. }
            | Fault::Sever { host, .. }
            | Fault::Forget { host } => vec![host],
            other => other.node_mut().into_iter().collect(),
        };
        for host in hosts {
            *host = nodes.get(*host).copied().unwrap_or(*host);
        }
    }

    fn node_mut(&mut self) -> Option<&mut usize> {
        match self {
            Fault::Kill { node, .. }
            | Fault::Stop { node, .. }
            | Fault::Pause { node, .. }
            | Fault::DiskStall { node, .. }
            | Fault::SegmentsStall { node, .. }
            | Fault::ThreadsStall { node, .. }
            | Fault::LateTasks { node, .. }
            | Fault::Echo { node, .. }
            | Fault::StaleClients { node, .. }
            | Fault::OneRightLess { node, .. }
            | Fault::DiskSlow { node, .. }
            | Fault::DiskError { node, .. }
            | Fault::DiskFull { node, .. }
            | Fault::FewFiles { node, .. }
            | Fault::Damage { node, .. }
            | Fault::DamageReplica { node, .. }
            | Fault::FlipBatch { node }
            | Fault::RollBack { node, .. }
            | Fault::DamageFile { node, .. }
            | Fault::LoseDisk { node, .. }
            | Fault::ReplaceDisk { node }
            | Fault::Refuse { node, .. }
            | Fault::Twin { node, .. }
            | Fault::Lasting { node, .. }
            | Fault::WallJump { node, .. }
            | Fault::Drift { node, .. } => Some(node),
            _ => None,
        }
    }
}

impl PlannedFault {
    /// What is left to chance when it strikes.
    pub fn prng(&self, seed: u64) -> Prng {
        Prng::stream(seed, Subsystem::Fault, self.id, 0)
    }
}

impl Trigger {
    pub fn delay(&self) -> Duration {
        Duration::from_micros(self.into_micros)
    }
}

/// Faults are switched on and off by class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Class {
    Crash,
    PowerLoss,
    Stop,
    Pause,
    SlowDisk,
    DiskErrors,
    Shortage,
    Connections,
    Partition,
    SlowLinks,
    Clock,
    /// Only in clusters.
    Addresses,
    /// Not one of the swarm: a single node with it is over budget.
    Damage,
}

impl Class {
    pub const ALL: [Class; 13] = [
        Class::Crash,
        Class::PowerLoss,
        Class::Stop,
        Class::Pause,
        Class::SlowDisk,
        Class::DiskErrors,
        Class::Shortage,
        Class::Connections,
        Class::Partition,
        Class::SlowLinks,
        Class::Clock,
        Class::Damage,
        Class::Addresses,
    ];

    pub fn describe(self) -> &'static str {
        match self {
            Class::Crash => "kill -9, also during recovery and in loops: the page cache stays",
            Class::PowerLoss => "unsynced sectors and names are kept, lost, torn or noise",
            Class::Stop => "SIGTERM, perhaps with the power off before the next start",
            Class::Pause => "the process stands still for up to a minute, or some tasks run late",
            Class::SlowDisk => "syncs and reads stall for seconds or take up to 100 times as long",
            Class::DiskErrors => "a write, read, open, rename, removal or sync fails",
            Class::Shortage => "no space, no files to make or to open, for up to ten minutes",
            Class::Connections => {
                "resets, ends within a frame, half-open peers, late bytes, echoes"
            }
            Class::Partition => "links are cut one way, both ways or in turn; connects hang",
            Class::SlowLinks => "a link has seconds of latency and a trickle of bandwidth",
            Class::Addresses => "an address refuses or leads to another node; a broker has a twin",
            Class::Clock => "a wall clock jumps a day, clocks drift 5 %, all clocks leap a week",
            Class::Damage => {
                "rot, bad sectors, lost writes, old and empty disks, also of last copies"
            }
        }
    }
}
