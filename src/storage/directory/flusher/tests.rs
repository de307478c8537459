//! Tests of the flusher with a disk that records its syncs, and can delay them or let them fail.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ottla_base::env::disk::{Disk, Entry, File, Open, Space};
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::TopicId;
use ottla_os::TokioEnv;
use ottla_testkit::with_disk::WithDisk;
use tokio::sync::Semaphore;

use super::*;
use crate::log::small_appends::{AppendedBytes, BatchMark, SmallFlush};

type FakeEnv = WithDisk<FakeDisk>;

#[derive(Clone)]
struct FakeDisk(Arc<FakeState>);

struct FakeState {
    synced: Mutex<Vec<String>>,
    /// One permit for each sync.
    permits: Semaphore,
    fails: AtomicBool,
    /// The same for the file "slow", which needs both, and for each `write_out`.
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
        let path = path.to_str().unwrap();
        let name = if path.starts_with("/data/journal-") { "journal" } else { path };
        Ok(FakeFile(self.clone(), name.to_owned()))
    }
    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Ok(())
    }
    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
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
        Ok(Space { total_bytes: 4 << 20, usable_bytes: 4 << 20, usable_files: 100 })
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
        Ok(0)
    }
    fn set_len(&self, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn write_at(&self, _: u64, _: &[io::IoSlice<'_>]) -> io::Result<()> {
        Ok(())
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
    fn needs_write_out(&self) -> bool {
        self.1 == "bulk"
    }
    async fn write_out(&self) {
        self.0.0.slow_permits.acquire().await.unwrap().forget();
    }
}

/// A log that is appended to by counting.
struct Member {
    mark: FlushFlags,
    id: Option<TopicIdPartition>,
    size: Size,
    file: DynFile,
    directory: Option<PathBuf>,
    state: Mutex<MemberState>,
    told: Notify,
}

#[derive(Clone, Copy, PartialEq)]
enum Size {
    Small,
    Large,
    /// As `Small`, and the writeback needs no flush in place.
    OnlyAppends,
}

#[derive(Debug, Default)]
struct MemberState {
    is_journaled: bool,
    end: Offset,
    durable_end: Offset,
    syncing: Option<Offset>,
    begun: u64,
    failed: u64,
}

impl Member {
    fn new(file: DynFile) -> Arc<Member> {
        let (mark, state, told) = (FlushFlags::default(), Mutex::default(), Notify::new());
        Arc::new(Member { mark, id: None, size: Size::Large, file, directory: None, state, told })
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

    fn journal_id(&self) -> Option<TopicIdPartition> {
        self.id
    }

    fn begin_small_flush(&self) -> Unflushed<DynFile> {
        if self.size == Size::Large {
            return Unflushed::InPlace;
        }

        let mut state = self.state.lock().unwrap();
        let end = state.end;
        assert_eq!(state.syncing.replace(end), None, "one sync of a member at a time");
        state.is_journaled = true;

        let follows = BatchMark { size_bytes: 1, header_crc: 0 };
        let copy = AppendedBytes { position: 1, follows, bytes: vec![0] };
        let dir = Path::new("/data/t-0").into();
        Unflushed::Small(SmallFlush { dir, segment: Offset(0), file: self.file.clone(), copy, end })
    }

    fn plan_writeback(&self) -> Writeback<DynFile> {
        match self.size {
            Size::OnlyAppends => Writeback::Prefix(SegmentPrefix::empty(self.file.clone())),
            Size::Small | Size::Large => Writeback::InPlace,
        }
    }

    fn bulk_to_write(&self) -> Option<DynFile> {
        self.file.needs_write_out().then(|| self.file.clone())
    }

    fn begin_flush(&self, round: &mut FlushBatch<DynFile>) -> Option<Offset> {
        let mut state = self.state.lock().unwrap();
        state.begun += 1;
        assert_eq!(state.syncing, None, "one sync of a member at a time");
        if !std::mem::take(&mut state.is_journaled) && state.end == state.durable_end {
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

fn partitions<const N: usize>(
    env: &FakeEnv,
    names: [&'static str; N],
    size: Size,
) -> [Arc<Member>; N] {
    let mut logs = members(env, names);
    for (index, log) in (0..).zip(&mut logs) {
        let log = Arc::get_mut(log).unwrap();
        log.id = Some((TopicId([size as u8; 16]), index));
        log.size = size;
    }
    logs
}

/// The first flush of a partition makes the flusher create its journal.
async fn with_journal() -> (FakeEnv, Flusher) {
    let (env, flusher) = fake(FOREVER);
    let [first] = partitions(&env, ["first"], Size::Large);
    first.append(&flusher).unwrap();
    settle().await;

    assert!(flusher.shared.queue().journaled.has_room());
    synced(&env);
    (env, flusher)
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
    let [a] = members(&env, ["a"]);
    a.append(&flusher).unwrap();
    settle().await;
    for _ in 0..1000 {
        a.append(&flusher).unwrap();
    }
    assert_eq!(a.state.lock().unwrap().durable_end, Offset(0), "the first sync is under way");
    env.disk().0.permits.add_permits(1);
    a.durable(Offset(1)).await;
    assert_eq!(a.state.lock().unwrap().durable_end, Offset(1), "what came later is not covered");
    env.disk().0.permits.add_permits(1);
    a.durable(Offset(1001)).await;
    assert_eq!(synced(&env), ["a", "a"]);
    assert_eq!(flusher.counts(), FlushCounts { flushes: 2, logs: 2 });
    assert_eq!(a.state.lock().unwrap().begun, 2, "marked once however often it asked");
}

/// A log whose flush has been running for long.
async fn slow_log(env: &FakeEnv, flusher: &Flusher) -> Arc<Member> {
    let [slow] = members(env, ["slow"]);
    slow.append(flusher).unwrap();
    settle().await;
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
async fn logs_that_wait_for_the_bulk_budget_hold_up_no_other_and_are_synced_before_the_end() {
    let (env, flusher) = with_journal().await;
    let [quick, bulk @ ..] = partitions(&env, ["bulk"; 21], Size::Large);
    let [quick_file] = members(&env, ["quick"]);
    let quick = Arc::new(Member { id: quick.id, ..Arc::into_inner(quick_file).unwrap() });
    bulk.iter().chain([&quick]).for_each(|log| _ = log.append(&flusher).unwrap());
    settle().await;
    assert_eq!(synced(&env), ["quick"]);

    let closing = tokio::spawn(async move { flusher.close().await });
    settle().await;
    assert!(!closing.is_finished());

    env.disk().0.slow_permits.add_permits(FOREVER);
    closing.await.unwrap().unwrap();
    assert!(bulk.iter().all(|log| log.state.lock().unwrap().durable_end == Offset(1)));
}

#[tokio::test]
async fn many_slow_logs_hold_up_neither_the_metadata_log_nor_a_small_one() {
    let (env, flusher) = with_journal().await;
    let busy = partitions(&env, ["slow"; 20], Size::Large);
    for _ in 0..2 {
        busy.iter().for_each(|log| _ = log.append(&flusher).unwrap());
        settle().await;
    }

    for log in [members(&env, ["metadata"]), partitions(&env, ["small"], Size::Small)].concat() {
        let end = log.append(&flusher).unwrap();
        assert!(env.clock().timeout(Duration::from_secs(60), log.durable(end)).await.is_ok());
    }
    assert_eq!(synced(&env), ["metadata", "journal"]);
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
    settle().await;
    for log in [slow, quick] {
        let state = log.state.lock().unwrap();
        assert_eq!((state.failed, state.durable_end), (1, Offset(0)));
    }
}

#[tokio::test]
async fn connections_that_are_ready_share_one_sync_of_the_journal() {
    let (env, flusher) = with_journal().await;
    let before = flusher.counts();
    let tasks = partitions(&env, ["a"; 100], Size::Small).map(|log| {
        let end = log.append(&flusher).unwrap();
        tokio::spawn(async move { log.durable(end).await })
    });
    for task in tasks {
        task.await.unwrap();
    }

    assert_eq!(synced(&env), ["journal"]);
    let expected = FlushCounts { flushes: before.flushes + 1, logs: before.logs + 100 };
    assert_eq!(flusher.counts(), expected);
}

#[tokio::test]
async fn many_large_logs_that_wait_are_synced_all_at_once() {
    let (env, flusher) = with_journal().await;
    let many = partitions(&env, ["c"; 100], Size::Large);
    many.iter().for_each(|log| _ = log.append(&flusher).unwrap());
    settle().await;

    let mut synced = synced(&env);
    synced.sort();
    assert_eq!(synced, [&["all /data"][..], &["c"; 16]].concat());
    assert!(many.iter().all(|log| log.state.lock().unwrap().durable_end == Offset(1)));
}

#[tokio::test]
async fn directories_are_synced_with_the_files() {
    let (env, flusher) = fake(FOREVER);
    let [mut log] = members(&env, ["a"]);
    Arc::get_mut(&mut log).unwrap().directory = Some("/data/new".into());
    log.append(&flusher).unwrap();
    log.durable(Offset(1)).await;
    assert_eq!(synced(&env), ["a", "dir /data/new"]);
}

#[tokio::test]
async fn a_log_leaves_the_journal_after_its_flush_in_place_and_a_void() {
    let (env, flusher) = with_journal().await;
    let [log] = partitions(&env, ["slow"], Size::Small);
    log.durable(log.append(&flusher).unwrap()).await;
    assert_eq!(synced(&env), ["journal"]);

    let leaving = tokio::spawn({
        let (flusher, log) = (flusher.clone(), log.clone());
        async move { flusher.leave_journal(&[log]).await.unwrap() }
    });
    settle().await;
    assert!(!leaving.is_finished());

    // The void would hit this record, if that went to the journal.
    let end = log.append(&flusher).unwrap();
    env.disk().0.slow_permits.add_permits(1);
    leaving.await.unwrap();
    assert_eq!(synced(&env)[..2], ["slow", "journal"]);
    assert!(log.state.lock().unwrap().durable_end < end);
}

#[tokio::test]
async fn small_logs_wait_for_a_slow_writeback_instead_of_syncing_in_place() {
    let (env, flusher) = with_journal().await;
    let slow = partitions(&env, ["slow"; 20], Size::OnlyAppends);
    let [.., log] = partitions(&env, ["a"; 21], Size::OnlyAppends);
    slow.iter().for_each(|log| _ = log.append(&flusher).unwrap());
    settle().await;

    let disk = env.disk().clone();
    tokio::spawn(async move {
        loop {
            settle().await;
            disk.0.slow_permits.add_permits(1);
        }
    });

    // Each file has 16 blocks, so both would be full long before the slow logs are synced.
    for _ in 0..40 {
        let before = flusher.counts().flushes;
        synced(&env);
        log.durable(log.append(&flusher).unwrap()).await;

        assert!(synced(&env).contains(&"journal".to_owned()));
        assert_eq!(flusher.counts().flushes, before + 1);
    }
}

#[tokio::test]
async fn a_full_journal_sends_small_logs_in_place_until_it_is_recycled() {
    let (env, flusher) = with_journal().await;
    let [slow, log] = partitions(&env, ["slow", "a"], Size::Small);
    slow.durable(slow.append(&flusher).unwrap()).await;
    let flush = async || {
        synced(&env);
        log.durable(log.append(&flusher).unwrap()).await;
        settle().await;
        synced(&env)
    };

    // Each file has 16 blocks, and the first one cannot be recycled.
    for _ in 0..32 {
        flush().await;
    }
    assert_eq!(flush().await, ["a"]);

    env.disk().0.slow_permits.add_permits(1);
    flusher.shared.until(|queue| queue.journaled.is_empty()).await.unwrap();
    assert_eq!(flush().await, ["journal"]);
}

#[tokio::test]
async fn a_sync_begins_only_when_the_other_one_of_its_log_has_reported_its_failure() {
    let (env, flusher) = fake(FOREVER);
    let [log] = members(&env, ["a"]);
    let (fail, failed) = tokio::sync::oneshot::channel();
    let writeback = tokio::spawn({
        let (flusher, log) = (flusher.clone(), log.clone());
        let sync = async { Err(failed.await.unwrap()) };
        async move { flusher.shared.sync_alone(&[log.flush_flags()], sync).await }
    });
    settle().await;

    log.append(&flusher).unwrap();
    settle().await;
    fail.send(io::Error::other("the device is gone")).unwrap();
    writeback.await.unwrap();
    settle().await;

    assert_eq!(synced(&env), [""; 0]);
    let state = log.state.lock().unwrap();
    assert_eq!((state.failed, state.durable_end), (1, Offset(0)));
}

#[tokio::test]
async fn a_failed_sync_takes_the_directory_offline_for_good() {
    let (env, flusher) = fake(0);
    let [covered, timed, late] = members(&env, ["covered", "timed", "late"]);
    let [queued] = partitions(&env, ["queued"], Size::Large);
    env.disk().0.fails.store(true, Ordering::SeqCst);
    covered.append(&flusher).unwrap();
    settle().await;
    queued.append(&flusher).unwrap();
    flusher.request_flush_by(&timed, env.clock().now().after(Duration::from_secs(3600))).unwrap();
    assert!(flusher.offline().is_none());
    env.disk().0.permits.add_permits(FOREVER);
    let offline = flusher.ended().await.unwrap();
    settle().await;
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
}

#[tokio::test]
async fn logs_beyond_the_limit_of_the_journal_sync_in_place() {
    let (env, flusher) = with_journal().await;
    flusher.shared.queue().journaled_logs_max = 1;
    let [first, second] = partitions(&env, ["a", "b"], Size::Small);

    for log in [&first, &second, &first] {
        log.durable(log.append(&flusher).unwrap()).await;
    }
    assert_eq!(synced(&env), ["journal", "b", "journal"]);
}
