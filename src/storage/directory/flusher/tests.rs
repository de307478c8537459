//! Tests of the flusher with a disk that records its syncs, and can delay them or let them fail.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ottla_os::TokioEnv;
use ottla_testkit::with_disk::WithDisk;
use tokio::sync::Semaphore;

use super::*;
use crate::env::disk::{Entry, File, Open, Space};
use crate::env::erased::disk::DynFile;

type FakeEnv = WithDisk<FakeDisk>;

#[derive(Clone)]
struct FakeDisk(Arc<FakeState>);

struct FakeState {
    synced: Mutex<Vec<String>>,
    /// One permit for each sync.
    permits: Semaphore,
    fails: AtomicBool,
    /// The same for the file "slow", which needs both.
    slow_permits: Semaphore,
}

#[derive(Clone)]
struct FakeFile(FakeDisk, String);

impl FakeDisk {
    async fn sync(&self, what: String) -> io::Result<()> {
        if what == "slow" {
            self.0.slow_permits.acquire().await.unwrap().forget();
        }
        self.0.permits.acquire().await.unwrap().forget();
        self.0.synced.lock().unwrap().push(what);
        if self.0.fails.load(Ordering::SeqCst) {
            return Err(io::Error::other("the device is gone"));
        }
        Ok(())
    }
}

impl Disk for FakeDisk {
    type File = FakeFile;
    type Lock = ();

    fn open(&self, path: &Path, _: Open) -> io::Result<FakeFile> {
        Ok(FakeFile(self.clone(), path.display().to_string()))
    }
    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn remove(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn remove_dir_all(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn list(&self, _: &Path) -> io::Result<Vec<Entry>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn exists(&self, _: &Path) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn modified_ms(&self, _: &Path) -> io::Result<i64> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn space(&self, _: &Path) -> io::Result<Space> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn lock(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.sync(format!("dir {}", dir.display())).await
    }
    async fn sync_all(&self, dir: &Path) -> io::Result<()> {
        self.sync(format!("all {}", dir.display())).await
    }
}

impl File for FakeFile {
    fn len(&self) -> io::Result<u64> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn write_at(&self, _: u64, _: &[io::IoSlice<'_>]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn try_read_at(&self, _: u64, _: u32, _: &mut BytesMut) -> io::Result<Option<u32>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    async fn read_at(&self, _: u64, _: u32) -> io::Result<Bytes> {
        Err(io::ErrorKind::Unsupported.into())
    }
    async fn sync(&self) -> io::Result<()> {
        self.0.sync(self.1.clone()).await
    }
}

/// A log that is appended to by counting.
struct Member {
    mark: FlushFlags,
    file: DynFile,
    directory: Option<PathBuf>,
    state: Mutex<MemberState>,
    told: Notify,
}

#[derive(Debug, Default)]
struct MemberState {
    end: Offset,
    durable_end: Offset,
    syncing: Option<Offset>,
    begun: u64,
    failed: u64,
}

impl Member {
    fn new(file: DynFile) -> Arc<Member> {
        let (mark, state, told) = (FlushFlags::default(), Mutex::default(), Notify::new());
        Arc::new(Member { mark, file, directory: None, state, told })
    }

    fn append(self: &Arc<Self>, flusher: &Flusher) -> Result<Offset, Arc<DirectoryOffline>> {
        let mut state = self.state.lock().unwrap();
        state.end = state.end.plus(1);
        flusher.request_flush(self)?;
        Ok(state.end)
    }

    async fn durable(&self, end: Offset) {
        while self.state.lock().unwrap().durable_end < end {
            self.told.notified().await;
        }
    }
}

impl Flushable for Member {
    fn flush_flags(&self) -> &FlushFlags {
        &self.mark
    }

    fn begin_flush(&self, round: &mut FlushBatch<DynFile>) -> Option<Offset> {
        let mut state = self.state.lock().unwrap();
        state.begun += 1;
        assert_eq!(state.syncing, None, "one sync of a member at a time");
        if state.end == state.durable_end {
            return None;
        }
        round.add_file(self.file.clone());
        self.directory.iter().for_each(|directory| round.add_directory(directory));
        state.syncing = Some(state.end);
        Some(state.end)
    }

    fn on_flushed(self: Arc<Self>, end: Offset) {
        let mut state = self.state.lock().unwrap();
        assert_eq!(state.syncing.take(), Some(end));
        state.durable_end = end;
        self.told.notify_one();
    }

    fn on_flush_failed(&self, _: &Arc<DirectoryOffline>) {
        self.state.lock().unwrap().failed += 1;
    }
}

fn fake(permits: usize) -> (FakeEnv, Flusher) {
    let state = FakeState {
        synced: Mutex::default(),
        permits: Semaphore::new(permits),
        fails: AtomicBool::new(false),
        slow_permits: Semaphore::new(0),
    };
    let real = TokioEnv::new(tokio::runtime::Handle::current());
    let env = FakeEnv::new(real, FakeDisk(Arc::new(state)));
    let flusher =
        Flusher::start(&DynEnv::new(env.clone()), Path::new("/data"), DirectoryId([7; 16]));
    (env, flusher)
}

fn members<const N: usize>(env: &FakeEnv, names: [&'static str; N]) -> [Arc<Member>; N] {
    let erased = DynEnv::new(env.clone());
    names.map(|name| Member::new(erased.disk().open(Path::new(name), Open::New).unwrap()))
}

fn synced(env: &FakeEnv) -> Vec<String> {
    std::mem::take(&mut env.disk().0.synced.lock().unwrap())
}

/// Waits until the loop needs a permit, or has nothing to do.
async fn settle() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}

const FOREVER: usize = 1 << 20;

#[tokio::test]
async fn what_is_marked_is_synced_and_told() {
    let (env, flusher) = fake(FOREVER);
    let [log] = members(&env, ["a"]);
    let end = log.append(&flusher).unwrap();
    log.durable(end).await;
    assert_eq!(synced(&env), ["a"]);
    assert_eq!(flusher.counts(), FlushCounts { flushes: 1, logs: 1 });
}

#[tokio::test]
async fn while_one_sync_runs_the_next_one_gathers() {
    let (env, flusher) = fake(0);
    let [a, b] = members(&env, ["a", "b"]);
    a.append(&flusher).unwrap();
    settle().await;
    // On a busy machine the first flush may count as slow by now.
    flusher.shared.queue().overtaken_from = Some(Instant(Duration::from_secs(3600)));
    for _ in 0..1000 {
        a.append(&flusher).unwrap();
        b.append(&flusher).unwrap();
    }
    assert_eq!(a.state.lock().unwrap().durable_end, Offset(0), "the first sync is under way");
    env.disk().0.permits.add_permits(1);
    a.durable(Offset(1)).await;
    assert_eq!(a.state.lock().unwrap().durable_end, Offset(1), "what came later is not covered");
    env.disk().0.permits.add_permits(2);
    a.durable(Offset(1001)).await;
    b.durable(Offset(1000)).await;
    assert_eq!(synced(&env), ["a", "a", "b"]);
    assert_eq!(flusher.counts(), FlushCounts { flushes: 2, logs: 3 });
    assert_eq!(a.state.lock().unwrap().begun, 2, "marked once however often it asked");
}

/// A log whose flush has been running for long.
async fn slow_log(env: &FakeEnv, flusher: &Flusher) -> Arc<Member> {
    let [slow] = members(env, ["slow"]);
    slow.append(flusher).unwrap();
    settle().await;
    env.clock().sleep(2 * SLOW_FLUSH).await;
    slow
}

#[tokio::test]
async fn a_slow_flush_holds_up_only_its_own_logs() {
    let (env, flusher) = fake(FOREVER);
    let slow = slow_log(&env, &flusher).await;
    let [quick] = members(&env, ["quick"]);
    for _ in 0..2 {
        slow.append(&flusher).unwrap();
        quick.append(&flusher).unwrap();
        settle().await;
    }
    assert_eq!(synced(&env), ["quick", "quick"]);
    assert_eq!(quick.state.lock().unwrap().durable_end, Offset(2));

    env.disk().0.slow_permits.add_permits(2);
    slow.durable(Offset(3)).await;
}

#[tokio::test]
async fn a_log_that_comes_just_after_many_busy_ones_does_not_wait_for_them() {
    let (env, flusher) = fake(FOREVER);
    let busy = members(&env, ["slow"; 20]);
    for _ in 0..2 {
        busy.iter().for_each(|log| _ = log.append(&flusher).unwrap());
        settle().await;
    }

    let [quick] = members(&env, ["quick"]);
    let end = quick.append(&flusher).unwrap();
    assert!(env.clock().timeout(Duration::from_secs(60), quick.durable(end)).await.is_ok());
    assert_eq!(synced(&env), ["quick"]);
}

#[tokio::test]
async fn a_directory_is_not_synced_beside_a_flush_that_may_fail_for_it() {
    let (env, flusher) = fake(FOREVER);
    slow_log(&env, &flusher).await;
    let [mut new] = members(&env, ["new"]);
    Arc::get_mut(&mut new).unwrap().directory = Some("/data".into());
    new.append(&flusher).unwrap();
    settle().await;

    env.disk().0.fails.store(true, Ordering::SeqCst);
    env.disk().0.slow_permits.add_permits(1);
    assert!(flusher.ended().await.is_some());
    assert_eq!(synced(&env), ["slow"]);
    assert_eq!(new.state.lock().unwrap().failed, 1);
}

#[tokio::test]
async fn a_failure_beside_a_slow_flush_fails_that_one_too() {
    let (env, flusher) = fake(FOREVER);
    let slow = slow_log(&env, &flusher).await;
    let [quick] = members(&env, ["quick"]);
    env.disk().0.fails.store(true, Ordering::SeqCst);
    quick.append(&flusher).unwrap();
    settle().await;

    env.disk().0.fails.store(false, Ordering::SeqCst);
    env.disk().0.slow_permits.add_permits(1);
    assert!(flusher.ended().await.is_some());
    for log in [slow, quick] {
        let state = log.state.lock().unwrap();
        assert_eq!((state.failed, state.durable_end), (1, Offset(0)));
    }
}

#[tokio::test]
async fn connections_that_are_ready_append_before_the_sync_begins() {
    let (env, flusher) = fake(FOREVER);
    let logs = members(&env, ["a", "b", "c"]);
    let tasks = logs.clone().map(|log| {
        let flusher = flusher.clone();
        tokio::spawn(async move {
            let end = log.append(&flusher).unwrap();
            log.durable(end).await;
        })
    });
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(flusher.counts(), FlushCounts { flushes: 1, logs: 3 });
}

#[tokio::test]
async fn few_are_synced_one_by_one_and_many_all_at_once() {
    let (env, flusher) = fake(FOREVER);
    let [a, b] = members(&env, ["a", "b"]);
    for log in [&a, &b] {
        log.append(&flusher).unwrap();
    }
    b.durable(Offset(1)).await;
    assert_eq!(synced(&env), ["a", "b"]);
    let many = members(&env, ["c"; 100]);
    many.iter().for_each(|log| _ = log.append(&flusher).unwrap());
    many[99].durable(Offset(1)).await;
    assert_eq!(synced(&env), ["all /data"]);
}

#[tokio::test]
async fn directories_are_synced_once_with_the_files() {
    let (env, flusher) = fake(FOREVER);
    let logs = members(&env, ["a", "b"]).map(|mut log| {
        Arc::get_mut(&mut log).unwrap().directory = Some("/data/new".into());
        log
    });
    let [a, b] = &logs;
    a.append(&flusher).unwrap();
    a.durable(Offset(1)).await;
    assert_eq!(synced(&env), ["a", "dir /data/new"]);
    a.append(&flusher).unwrap();
    b.append(&flusher).unwrap();
    b.durable(Offset(1)).await;
    assert_eq!(synced(&env), ["all /data"]);
}

#[tokio::test]
async fn a_failed_sync_takes_the_directory_offline_for_good() {
    let (env, flusher) = fake(0);
    let [covered, queued, timed, late] = members(&env, ["covered", "queued", "timed", "late"]);
    env.disk().0.fails.store(true, Ordering::SeqCst);
    covered.append(&flusher).unwrap();
    settle().await;
    flusher.shared.queue().overtaken_from = Some(Instant(Duration::from_secs(3600)));
    queued.append(&flusher).unwrap();
    flusher.request_flush_by(&timed, env.clock().now().after(Duration::from_secs(3600))).unwrap();
    assert!(flusher.offline().is_none());
    env.disk().0.permits.add_permits(FOREVER);
    let offline = flusher.ended().await.unwrap();
    assert_eq!(offline.to_string(), "log directory /data is offline: the device is gone");
    for log in [&covered, &queued, &timed] {
        let state = log.state.lock().unwrap();
        assert_eq!((state.failed, state.durable_end), (1, Offset(0)));
    }
    env.disk().0.fails.store(false, Ordering::SeqCst);
    for log in [&covered, &late] {
        assert!(log.append(&flusher).is_err());
        assert!(flusher.request_flush_by(log, Instant::default()).is_err());
    }
    assert!(flusher.close().await.is_err());
    assert_eq!(synced(&env), ["covered"], "never retried");
}

#[tokio::test]
async fn a_failed_write_takes_the_directory_offline_too() {
    let (env, flusher) = fake(FOREVER);
    let [log] = members(&env, ["a"]);
    flusher.take_offline(io::ErrorKind::StorageFull.into());
    let offline = flusher.ended().await.unwrap();
    assert_eq!(offline.error.kind(), io::ErrorKind::StorageFull);
    assert!(log.append(&flusher).is_err());
    assert_eq!(synced(&env), [""; 0]);
}

#[tokio::test]
async fn a_mark_for_later_is_carried_out_in_time_and_not_before() {
    let (env, flusher) = fake(FOREVER);
    let [log] = members(&env, ["a"]);
    log.state.lock().unwrap().end = Offset(1);
    let deadline = env.clock().now().after(Duration::from_millis(20));
    flusher.request_flush_by(&log, deadline).unwrap();
    flusher.request_flush_by(&log, Instant::default()).unwrap();
    settle().await;
    assert!(synced(&env).is_empty() || env.clock().now() >= deadline, "the first deadline counts");
    log.durable(Offset(1)).await;
    assert!(env.clock().now() >= deadline);
    log.state.lock().unwrap().end = Offset(2);
    flusher.request_flush_by(&log, env.clock().now()).unwrap();
    log.durable(Offset(2)).await;
    assert_eq!(synced(&env), ["a", "a"]);
}

#[tokio::test]
async fn closing_syncs_what_is_marked_now_or_for_later() {
    let (env, flusher) = fake(FOREVER);
    let [now, later] = members(&env, ["now", "later"]);
    later.state.lock().unwrap().end = Offset(1);
    flusher.request_flush_by(&later, env.clock().now().after(Duration::from_secs(3600))).unwrap();
    now.append(&flusher).unwrap();
    flusher.close().await.unwrap();
    assert_eq!(synced(&env), ["now", "later"]);
    let error = now.append(&flusher).unwrap_err();
    assert!(error.to_string().ends_with("the log directory was closed"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_append_becomes_durable_on_a_real_disk() {
    let env = DynEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
    let dir = tempfile::tempdir().unwrap();
    let flusher = Flusher::start(&env, dir.path(), DirectoryId([7; 16]));
    let logs: Vec<_> = (0..6)
        .map(|n| {
            let file = env.disk().open(&dir.path().join(n.to_string()), Open::New).unwrap();
            Member::new(file)
        })
        .collect();
    let tasks: Vec<_> = logs
        .iter()
        .map(|log| {
            let (log, flusher) = (log.clone(), flusher.clone());
            tokio::spawn(async move {
                for n in 0..50 {
                    log.file.write_at(n, &[io::IoSlice::new(b"x")]).unwrap();
                    let end = log.append(&flusher).unwrap();
                    log.durable(end).await;
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    flusher.close().await.unwrap();
    assert!(logs.iter().all(|log| log.state.lock().unwrap().durable_end == Offset(50)));
    assert_eq!(flusher.counts().logs, 300);
    assert!(flusher.counts().flushes < 300, "commits are shared");
}
