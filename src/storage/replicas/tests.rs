//! The storage alone, on a disk in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Offset;
use ottla_protocol::records::batch::Batch;
use ottla_testkit::memory::{Call, MemoryDisk, MemoryEnv};

use self::node::{Node, run};
use super::*;
use crate::directory::reserve::ReserveUse;

mod from_kafka;
mod journal;
mod node;
mod sweep;

#[test]
fn a_truncation_that_meets_a_corrupt_segment_waits_for_its_repair() {
    run(&MemoryDisk::default(), 1, async |env| {
        let mut node = Node::with_records(&env, &[]).await;
        node.follow().await;
        let first = Path::new("/a/t-0/00000000000000000000.log");
        let intact = env.disk().contents(first).unwrap();
        env.disk().put(first, vec![0xff; intact.len()]);

        assert!(!node.truncate(1, 0).await);
        assert!(node.storage.directories[0].flusher.offline().is_none());
        let partition = node.hosted().expect("the replica stays open").partition;
        assert!(partition.is_truncation_blocked());

        // The divergent records of the segment need no copy.
        node.repair(0, &Batch::split_all(intact.into()).unwrap()[..1]).await.unwrap();
        assert_eq!(partition.survey(Offset(0)).await.unwrap().unwrap().holes, []);
        assert!(!partition.is_truncation_blocked());
    });
}

#[test]
fn a_deletion_is_completed_however_long_its_calls_fail() {
    for failing in [Call::Write, Call::Remove] {
        run(&MemoryDisk::default(), 1, async |env| {
            let mut node = Node::start(&env, node::image(&[])).await.unwrap();
            env.disk().set_hook(move |_, call| {
                if call == failing { Err(io::Error::other("EIO")) } else { Ok(()) }
            });
            node.delete().await;
            let has_files =
                || env.disk().paths().iter().any(|path| path.to_str().unwrap().contains("t-0"));
            env.clock().sleep(Duration::from_secs(400)).await;
            assert!(has_files());
            env.disk().set_hook(|_, _| Ok(()));
            node.storage.retry_deletions().await;
            env.clock().sleep(Duration::from_secs(400)).await;
            assert!(!has_files(), "{failing:?}");
        });
    }
}

#[test]
fn a_stop_is_clean_while_a_new_log_waits_for_space() {
    run(&MemoryDisk::default(), 1, async |env| {
        let mut node = Node::start(&env, node::Promises::default()).await.unwrap();
        let full = io::Error::from(io::ErrorKind::StorageFull);
        node.storage.directories.iter().for_each(|directory| {
            directory.flusher.reserve().release_if_full(&full, ReserveUse::Essential);
        });
        node.promises.create(node::TOPIC_ID, &[]);
        node.apply().await;
        assert_eq!(node.storage.partitions.unopened_count(), 1);

        node.storage.stop(None, || (Offset(0), None)).await;
        for directory in ["/a", "/b"] {
            assert!(
                env.disk().contents(&Path::new(directory).join(".kafka_cleanshutdown")).is_some()
            );
        }
    });
}

#[test]
fn a_move_is_completed_whenever_the_start_of_its_log_rises() {
    for turns in 0..60 {
        run(&MemoryDisk::default(), 1, async |env| {
            let node = Node::with_records(&env, &[]).await;
            let partition = node.hosted().unwrap().partition;
            let trim_to = |offset| {
                partition.delete_records(offset).unwrap();
                partition.on_log_start_checkpointed(Offset(offset));
            };
            trim_to(2);

            let to = node.storage.directories[1].clone();
            env.disk().set_calls_waiting(true);
            node.storage.move_log(&partition, &to);
            let moving = node.storage.clone().move_logs(to.clone());
            let trimming = async {
                for _ in 0..turns {
                    tokio::task::yield_now().await;
                }
                if partition.unavailable().is_none() {
                    trim_to(4);
                }
                env.clock().sleep(Duration::from_secs(5)).await;
            };
            tokio::select! {
                biased;
                () = moving => {}
                () = trimming => {}
            }

            assert!(Arc::ptr_eq(&node.hosted().unwrap().directory, &to), "after {turns} turns");
        });
    }
}
