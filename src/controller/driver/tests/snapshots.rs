//! Tests of metadata snapshots: when they are written, and which records and files they replace.

use ottla_base::env::disk::Disk;
use ottla_protocol::error::ErrorCode;
use ottla_storage::directory::name::METADATA_LOG;

use super::*;

/// Names of complete snapshots, or of segments, oldest first.
fn files(env: &MemoryEnv, suffix: &str) -> Vec<String> {
    let paths = env.disk().paths();
    let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
    names.filter(|name| name.ends_with(suffix)).map(str::to_owned).collect()
}

fn snapshots(env: &MemoryEnv) -> Vec<String> {
    files(env, ".checkpoint")
}

#[tokio::test]
async fn a_snapshot_is_written_when_enough_was_appended() {
    let env = memory_env();
    let node = start_node_with(&env, 1, |options| options.snapshot_after_bytes = 3000).await;
    let bootstrap = SnapshotId::BOOTSTRAP.to_string();
    assert_eq!(snapshots(&env), [&*bootstrap]);
    let mut created = 0;
    while snapshots(&env).len() == 1 {
        assert_eq!(node.create(&format!("topic-{created}")).await, 0);
        settle().await;
        created += 1;
        assert!(created < 100, "3000 bytes are not so many topics");
    }
    assert!(created > 3, "not for each of them: {created}");
    let first = snapshots(&env);
    assert_eq!(node.create("one-more").await, 0);
    settle().await;
    assert_eq!(snapshots(&env), first, "it counts from the last one");
    for n in 0..2 * created {
        assert_eq!(node.create(&format!("later-{n}")).await, 0);
        settle().await;
    }
    assert!(snapshots(&env).len() > first.len());
}

#[tokio::test]
async fn a_snapshot_is_written_after_a_time_if_anything_changed() {
    let (env, held) =
        MemoryEnv::with_manual_clock(TokioEnv::new(tokio::runtime::Handle::current()));
    let minute = Duration::from_secs(60);
    let node = start_node_with(&env, 1, |options| options.snapshot_interval = Some(minute)).await;
    assert_eq!(node.create("a").await, 0);
    settle().await;
    assert_eq!(snapshots(&env).len(), 1, "too early");
    held.advance(minute);
    settle().await;
    assert_eq!(snapshots(&env).len(), 1, "an idle controller leaves its disk alone");
    assert_eq!(node.create("b").await, 0);
    settle().await;
    assert_eq!(snapshots(&env).len(), 2);
    assert_eq!(node.create("c").await, 0);
    settle().await;
    assert_eq!(snapshots(&env).len(), 2, "not so soon again");
}

#[tokio::test]
async fn a_snapshot_that_found_no_room_is_written_after_the_next_commit() {
    let env = memory_env();
    let node = start_node_with(&env, 1, |options| options.snapshot_after_bytes = 1).await;
    assert_eq!(node.create("a").await, 0);
    settle().await;
    let before = snapshots(&env);
    // Enough for the log, and not for a snapshot, which says everything again.
    env.disk().set_space(Some(1000));
    assert_eq!(node.create("b").await, 0);
    settle().await;
    assert_eq!(snapshots(&env), before);
    assert_eq!(files(&env, ".part"), [""; 0], "what was cut short is gone");
    assert_eq!(node.create("refused").await, ErrorCode::KafkaStorageError.code());
    env.disk().set_space(None);
    node.flusher.reserve().refill().unwrap();
    assert_eq!(node.create("c").await, 0, "the controller goes on");
    settle().await;
    assert!(snapshots(&env).len() > before.len());
    assert!(node.topic("refused").is_none() && node.topic("b").is_some());
}

/// Writes `count` snapshots, with changes between them, over a log of small segments.
async fn written(env: &MemoryEnv, count: usize, set: impl FnOnce(&mut Options)) -> Node {
    let node = start_node_with(env, 1, |options| {
        options.log.segment_bytes = 500;
        set(options);
    })
    .await;
    for n in 0..count {
        for name in ["a", "b", "c"] {
            assert_eq!(node.create(&format!("{name}-{n}")).await, 0);
        }
        write_snapshot(&env.erased(), &node.started.quorum, node.image()).await.unwrap();
    }
    settle().await;
    node
}

/// Checks that a restarted node has the same metadata.
async fn check_restart(env: &MemoryEnv, node: Node) {
    node.started.quorum.close().await.unwrap();
    node.flusher.close().await.unwrap();
    let (again, _) = try_start(&env.with_disk(env.disk().copy())).await.unwrap();
    assert!(again.image.has_same_contents(&node.image()));
}

#[tokio::test]
async fn without_a_bound_every_snapshot_and_all_of_the_log_stay() {
    let env = memory_env();
    let node = written(&env, 4, |_| ()).await;
    assert_eq!(snapshots(&env).len(), 5);
    assert_eq!(files(&env, ".log")[0], "00000000000000000000.log");
    check_restart(&env, node).await;
}

#[tokio::test]
async fn too_large_a_log_is_cut_up_to_its_last_snapshot() {
    let env = memory_env();
    let node = written(&env, 4, |options| options.retention_bytes = Some(1)).await;
    let last = node.started.quorum.latest_snapshot().unwrap();
    assert_eq!(snapshots(&env), [last.to_string()], "the last one stays, however large");
    let oldest = &files(&env, ".log")[0];
    assert!(**oldest > *"00000000000000000000.log", "segments below it are gone");
    check_restart(&env, node).await;
}

#[tokio::test]
async fn snapshots_a_stop_and_a_start_wait_for_no_removal() {
    let env = memory_env();
    let removals = env.disk().hold_removals().await;
    let life = async {
        let node = written(&env, 4, |options| options.retention_bytes = Some(1)).await;
        check_restart(&env, node).await;
    };
    tokio::time::timeout(Duration::from_secs(120), life).await.expect("the quorum waits");
    assert_eq!(snapshots(&env).len(), 5);
    assert!(!files(&env, ".deleted").is_empty());

    drop(removals);
    settle().await;
    assert_eq!(snapshots(&env).len(), 1);
    assert!(files(&env, ".deleted").is_empty());
}

#[tokio::test]
async fn snapshots_go_when_they_are_too_old_and_others_follow_them() {
    let env = memory_env();
    let hour_ms = 3_600_000;
    env.disk().set_modified_ms(env.clock().wall_ms() - hour_ms);
    let node = written(&env, 3, |options| options.retention_ms = Some(2 * hour_ms as u64)).await;
    assert_eq!(snapshots(&env).len(), 4, "they are young enough");
    env.disk().set_modified_ms(env.clock().wall_ms() - 3 * hour_ms);
    node.started.quorum.delete_old_snapshots().await.unwrap();
    settle().await;
    let last = node.started.quorum.latest_snapshot().unwrap();
    assert_eq!(snapshots(&env), [last.to_string()]);
    check_restart(&env, node).await;
}

/// A follower received its leader's snapshot, and crashed before it restarted its own log.
#[tokio::test]
async fn a_log_that_its_snapshot_has_overtaken_begins_anew_there() {
    let env = memory_env();
    let node = start_node(&env, 1).await;
    assert_eq!(node.create("old").await, 0);
    let (short, leader_env) = (env.disk().copy(), env.with_disk(env.disk().copy()));
    let leader = start_node(&leader_env, 2).await;
    assert_eq!(leader.create("new").await, 0);
    write_snapshot(&leader_env.erased(), &leader.started.quorum, leader.image()).await.unwrap();
    let id = leader.started.quorum.latest_snapshot().unwrap();
    for n in 0..20 {
        assert_eq!(node.create(&format!("lost-{n}")).await, 0);
    }
    // One log ends before the snapshot, the other continues in an older epoch.
    for disk in [short, env.disk().copy()] {
        for name in [&*id.to_string(), "quorum-state"] {
            let path = Path::new(DIR).join(METADATA_LOG).join(name);
            disk.put(&path, leader_env.disk().contents(&path).unwrap());
        }
        let beyond = env.with_disk(disk.copy());
        let refused = try_start_with(&beyond, |options| options.committed_end = id.end.plus(1));
        let error = refused.await.map(|_| ()).unwrap_err();
        assert!(error.is_damage(), "{error}");
        for incarnation in 3..5 {
            let again = start_node(&env.with_disk(disk.copy()), incarnation).await;
            assert!(again.topic("old").is_some() && again.topic("new").is_some());
            assert!(again.topic("lost-0").is_none());
            assert!(again.started.quorum.describe().epoch > id.epoch);
        }
    }
}

/// A follower crashed while it replaced its log with its leader's snapshot.
#[tokio::test]
async fn an_interrupted_restart_from_a_snapshot_is_completed() {
    let env = memory_env();
    let node = written(&env, 2, |_| ()).await;
    let id = node.started.quorum.latest_snapshot().unwrap();
    let logs = files(&env, ".log");
    assert!(logs.len() > 1, "{logs:?}");
    for remaining in 0..logs.len() {
        let disk = env.disk().copy();
        let dir = Path::new(DIR).join(METADATA_LOG);
        disk.put(&dir.join(format!("{id}.restart")), vec![]);
        for name in &logs[remaining..] {
            disk.remove(&dir.join(name)).unwrap();
        }
        let env = env.with_disk(disk);
        let committed = try_start_with(&env, |options| options.committed_end = id.end).await;
        let (again, _) = committed.unwrap();
        assert!(again.image.has_same_contents(&node.image()));
        assert_eq!(files(&env, ".restart"), [""; 0]);
        assert_eq!(files(&env, ".log"), [format!("{:020}.log", id.end.0)]);
        assert_eq!(snapshots(&env), [id.to_string()], "older ones have no log that continues them");
    }
}

#[tokio::test]
async fn a_restart_counts_only_what_follows_the_snapshot() {
    let env = memory_env();
    let node = start_node(&env, 1).await;
    for n in 0..20 {
        assert_eq!(node.create(&format!("before-{n}")).await, 0);
    }
    let all = node.started.quorum.bytes_since_snapshot();
    write_snapshot(&env.erased(), &node.started.quorum, node.image()).await.unwrap();
    assert_eq!(node.create("after").await, 0);
    let left = node.started.quorum.bytes_since_snapshot();
    assert!(left > 0 && left < all / 4, "{left} of {all}");
    let (again, _) = try_start(&env.with_disk(env.disk().copy())).await.unwrap();
    let found = again.quorum.bytes_since_snapshot();
    assert!((left..all / 4).contains(&found), "{found} after {left}");
}
