//! For each operation, each call of the disk fails in turn, by an I/O error and for lack of space. Then the power
//! fails, and the next start is interrupted before each call that changes something. Whatever disk is left must
//! start, with all acknowledged records and no deleted one.

use std::path::PathBuf;
use std::sync::atomic::AtomicUsize;

use super::journal::is_locked;
use super::node::{NEW_ID, Promises};
use super::*;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    IoError,
    NoSpace,
    /// The power fails at the call, so all later ones fail, too.
    PowerLoss,
}

/// A disk, with the promises that it was checked against.
type Checked = (Vec<(PathBuf, Option<Vec<u8>>)>, Offset, BTreeMap<i64, u8>, BTreeSet<u8>);

/// Says where a panic has happened.
struct Case(String);

impl Drop for Case {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("in this case: {}", self.0);
        }
    }
}

fn sweep(options: &[(&str, &str)], operation: impl AsyncFn(&mut Node)) {
    let (mut interrupted, mut checked) = (BTreeSet::new(), BTreeSet::new());
    for fault in [Fault::IoError, Fault::NoSpace, Fault::PowerLoss] {
        for nth in 0.. {
            let _case = Case(format!("{fault:?} at call {nth}"));
            let (disk, calls) = (MemoryDisk::default(), Arc::new(AtomicUsize::new(0)));
            disk.set_hook(|_, _| Ok(()));
            let promises = run(&disk, 1, async |env| {
                let mut node = Node::with_records(&env, options).await;
                arm(&disk, fault, nth, calls.clone());
                operation(&mut node).await;
                // Files are removed in the background.
                env.clock().sleep(Duration::from_secs(2)).await;
                node.promises
            });
            for disk in power_losses(&disk) {
                if !interrupted.insert(key(&disk, &promises)) {
                    continue;
                }
                for (at, disk) in start_and_check(&disk, &promises, true).iter().enumerate() {
                    let _case = Case(format!(
                        "power loss {at} of the next start, with {:#?}",
                        disk.paths()
                    ));
                    let key = key(disk, &promises);
                    if !interrupted.contains(&key) && checked.insert(key) {
                        start_and_check(disk, &promises, false);
                    }
                }
            }
            if calls.load(Ordering::Relaxed) <= nth {
                assert!(nth > 3, "the operation uses the disk");
                assert_eq!(promises.uncertain, BTreeSet::new(), "without a fault it succeeds");
                break;
            }
        }
    }
}

/// `calls` counts those that the fault fits.
fn arm(disk: &MemoryDisk, fault: Fault, nth: usize, calls: Arc<AtomicUsize>) {
    disk.set_hook(move |_, call| {
        let fits = match fault {
            Fault::IoError => true,
            Fault::NoSpace => call == Call::Write,
            Fault::PowerLoss => call != Call::Read,
        };
        match (fault, fits.then(|| calls.fetch_add(1, Ordering::Relaxed))) {
            (Fault::NoSpace, Some(at)) if at == nth => Err(io::ErrorKind::StorageFull.into()),
            (_, Some(at)) if at == nth || (fault == Fault::PowerLoss && at > nth) => {
                Err(io::Error::other("EIO"))
            }
            _ => Ok(()),
        }
    });
}

/// Of what is not synced, nothing survives, everything, or every other change.
fn power_losses(disk: &MemoryDisk) -> [MemoryDisk; 3] {
    let mut draws = 0;
    let mixed = disk.after_power_loss(|bound| {
        draws += 1;
        draws % bound
    });
    [disk.after_power_loss(|_| 0), disk.after_power_loss(|_| 1), mixed]
}

/// A start never reads temporary files, nor logs that have lost their names.
fn key(disk: &MemoryDisk, promises: &Promises) -> Checked {
    let is_read = |path: &PathBuf| {
        ![".tmp", "-stray/", "-delete/", "-future/"]
            .iter()
            .any(|it| path.to_str().unwrap().contains(it))
    };
    let files =
        disk.paths().into_iter().filter(is_read).map(|path| (path.clone(), disk.contents(&path)));
    (
        files.collect(),
        promises.image.provenance.end,
        promises.acknowledged.clone(),
        promises.uncertain.clone(),
    )
}

/// With `interrupts`, returns what a power loss during this start could leave.
fn start_and_check(disk: &MemoryDisk, promises: &Promises, interrupts: bool) -> Vec<MemoryDisk> {
    for directory in ["/a", "/b"] {
        if disk.contents(&Path::new(directory).join("unsynced-segments")).is_some() {
            assert!(is_locked(disk, directory) && is_locked(disk, "/a"), "others are locked out");
        }
    }

    let losses = Arc::new(Mutex::new(Vec::new()));
    let recorded = losses.clone();
    disk.set_hook(move |disk, call| {
        if interrupts && call != Call::Read {
            recorded.lock().unwrap().extend(power_losses(disk));
        }
        Ok(())
    });
    run(disk, 2 + u64::from(interrupts), async |env| {
        let node = Node::start(&env, promises.clone()).await.unwrap();
        let logs = disk.paths().iter().filter(|path| path.ends_with("t-0")).count();
        assert_eq!(logs, promises.image.topics.len(), "logs with the name of the partition");
        if logs > 0 {
            let mut records = node.read().await;
            records.retain(|_, value| !promises.uncertain.contains(value));
            assert_eq!(records, promises.acknowledged);
        }
    });
    std::mem::take(&mut losses.lock().unwrap())
}

#[test]
fn open() {
    sweep(&[], async |node| {
        // The process is killed, and its unsynced writes stay in the page cache.
        node.env.disk().release_locks();
        if let Ok(next) = Node::start(&node.env, node.promises.clone()).await {
            *node = next;
            node.storage.retry_opening().await;
            node.write(1).await;
        }
    });
}

#[test]
fn roll() {
    sweep(&[], async |node| node.write(3).await);
}

#[test]
fn checkpoint() {
    sweep(&[], async |node| {
        node.checkpoint().await;
        node.write(1).await;
    });
}

#[test]
fn journal_and_its_writeback() {
    sweep(&[], async |node| {
        node.write_to_journal(2).await;
        node.env.clock().sleep(Duration::from_secs(25)).await;
        node.write_to_journal(1).await;
    });
}

#[test]
fn replay() {
    sweep(&[], async |node| {
        node.write_to_journal(1).await;
        node.storage.directories[0].flusher.take_offline(io::Error::other("the process ends"));
        node.env.disk().release_locks();
        _ = Node::start(&node.env, node.promises.clone()).await;
    });
}

#[test]
fn replay_and_unlock() {
    sweep(&[], async |node| {
        node.storage.directories[0].flusher.take_offline(io::Error::other("the process ends"));
        node.env.disk().release_locks();
        _ = journal::replay_and_unlock(&node.env).await;
    });
}

#[test]
fn stop() {
    sweep(&[], async |node| node.storage.stop(None, || (Offset(0), None)).await);
}

async fn truncate_and_lead(node: &mut Node, to: i64, leader_start: i64) {
    node.follow().await;
    if node.truncate(to, leader_start).await {
        node.promises.elect(1);
        node.apply().await;
        node.write(1).await;
    }
}

#[test]
fn truncate() {
    sweep(&[], async |node| truncate_and_lead(node, 1, 0).await);
}

#[test]
fn truncate_fully() {
    sweep(&[], async |node| truncate_and_lead(node, 3, 3).await);
}

#[test]
fn repair() {
    sweep(&[], async |node| {
        // A repair that fails is retried later, and must only leave the log as it was.
        _ = node.repair(0, &[]).await;
        node.write(1).await;
    });
}

#[test]
fn delete_records() {
    sweep(&[], async |node| {
        let hosted = node.hosted().unwrap();
        node.promises.release(0..3);
        hosted.partition.delete_records(3).unwrap();
        node.storage.make_log_starts_durable(std::slice::from_ref(&hosted.partition)).await;
        if hosted.partition.log_start() == Offset(3) {
            node.promises.uncertain.clear();
        }
        node.storage.apply_retention(&hosted).await;
    });
}

#[test]
fn delete_and_create_again() {
    sweep(&[], async |node| {
        node.delete().await;
        node.promises.create(NEW_ID, &[]);
        node.apply().await;
        node.storage.retry_opening().await;
        node.write(1).await;
    });
}

#[test]
fn move_to_another_directory() {
    sweep(&[], async |node| {
        let (storage, to) = (node.storage.clone(), node.storage.directories[1].clone());
        storage.move_log(&node.hosted().unwrap().partition, &to);
        let _ = storage
            .env
            .clock()
            .timeout(Duration::from_secs(3), storage.clone().move_logs(to))
            .await;
        node.write(1).await;
    });
}

#[test]
fn clean() {
    sweep(&[("cleanup.policy", "compact")], async |node| {
        node.checkpoint().await;
        node.promises.release(0..2);
        let (storage, hosted) = (node.storage.clone(), node.hosted().unwrap());
        let cleaning = storage.clone().clean_logs_periodically(hosted.directory);
        let _ = storage.env.clock().timeout(Duration::from_secs(4), cleaning).await;
        if hosted.partition.copy_source().replacements > 0
            && storage.directories[0].flusher.offline().is_none()
        {
            node.promises.uncertain.clear();
        }
    });
}
