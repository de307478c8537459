//! Histories that must fail and pass. The tests act as two brokers, on the simulated disks.

use std::io::IoSlice;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::probe::Event;
use ottla_base::types::{LeaderEpoch, Offset, TopicId};
use ottla_metadata::replay::Replay;
use ottla_protocol::frame::encode_request;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use ottla_protocol::messages::delete_topics_request::DeleteTopicsRequest;
use ottla_protocol::messages::partition_record::PartitionRecord;
use ottla_protocol::messages::register_broker_record::RegisterBrokerRecord;
use ottla_protocol::messages::topic_record::TopicRecord;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{Request, Text};
use ottla_sim_plan::Plan;
use ottla_sim_world::disk::SimDisk;
use ottla_sim_world::world::{Hardware, Kill, World, client_program};
use ottla_storage::log::partition_metadata::{self, PARTITION_METADATA_FILE};

use super::LastCopyChecker;
use crate::budget::Budget;
use crate::objects::Key;
use crate::objects::tests::{self as objects, ID, TestStore};

const TOPIC: TopicId = ID.0;
const NAME: &str = "orders";
const DIR: &str = "/data/orders-0";
const STRAY: &str = "/data/orders-0.1-stray";

struct Bench {
    world: World,
    budget: Budget,
    checker: Arc<LastCopyChecker>,
    disks: Vec<SimDisk>,
    batch_bytes: u64,
}

/// Whether the history passes. It begins with these batches committed in one segment on two nodes.
fn passes_with(batches: fn(i64) -> Vec<Batch>, history: impl FnOnce(&mut Bench)) -> bool {
    World::run(1, |world| async move {
        let mut bench = Bench::new(world);
        for batch in batches(bench.world.clock(0).wall_ms()) {
            bench.append(&batch);
            bench.commit(batch.next_offset());
        }

        history(&mut bench);
        bench.checker.verdict().is_ok()
    })
}

/// The same with the keys a, b and a, which are three, two and one seconds old.
fn passes(history: impl FnOnce(&mut Bench)) -> bool {
    let batches = |now_ms| {
        let keys = (0..).zip(["a", "b", "a"]);
        keys.map(|(offset, key)| batch(offset, key, now_ms - 3000 + 1000 * offset)).collect()
    };
    passes_with(batches, history)
}

fn batch(offset: i64, key: &'static str, timestamp_ms: i64) -> Batch {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let value = Some(Bytes::from(offset.to_string()));
    builder.push(NewRecord { key: Some(key.into()), value, timestamp_ms, ..NewRecord::default() });
    builder.build_batch().at_offset(Offset(offset), LeaderEpoch(0))
}

fn segment() -> PathBuf {
    Path::new(DIR).join("00000000000000000000.log")
}

impl Bench {
    fn new(world: World) -> Bench {
        let plan = Plan::draw_without_story(1, 1000, 2);
        let budget = Budget::of(&Plan { has_no_budget: true, ..plan.clone() });
        let checker = LastCopyChecker::new(&world, &plan, &budget);
        let mut bench = Bench { world, budget, checker, disks: vec![], batch_bytes: 0 };

        let hardware = Hardware { drift_ppm: 0, wall_offset_ms: 0, disk_bytes: 1 << 20 };
        for node in 0..2 {
            bench.world.add_node("broker", &hardware, client_program(|_| std::future::pending()));
            bench.checker.watch_disk(node);
            bench.disks.push(bench.world.disk(node).boot(1));
            bench.disks[node].create_dir_all(Path::new(DIR)).unwrap();
            bench.open(node, 0..0);
        }
        bench.assign(0, &[1, 2], &[]);
        bench
    }

    fn open(&self, node: usize, offsets: Range<i64>) {
        let opened = Event::LogOpened {
            topic: TOPIC,
            partition: 0,
            dir: DIR.into(),
            start: Offset(offsets.start),
            end: Offset(offsets.end),
            epochs: vec![],
            producers: Default::default(),
        };
        self.checker.observe(node, &opened);
    }

    /// Another process runs on the node, which has not opened the log.
    fn restart(&self, node: usize) {
        let mut state = self.checker.state();
        state.ledgers.get_mut(&ID).unwrap().replicas.get_mut(&node).unwrap().opened_by += 1;
    }

    fn append(&mut self, batch: &Batch) {
        self.batch_bytes = u64::from(batch.size_bytes());
        for disk in &self.disks {
            let file = disk.open(&segment(), Open::OrCreate).unwrap();
            file.write_at(file.len().unwrap(), &[IoSlice::new(&batch.to_bytes())]).unwrap();
        }

        let base = batch.base_offset();
        let end = batch.next_offset();
        let epoch = batch.leader_epoch();
        self.checker.observe(0, &Event::Appended { topic: TOPIC, partition: 0, base, end, epoch });
        self.checker
            .observe(1, &Event::Replicated { topic: TOPIC, partition: 0, base, end, epoch });
    }

    fn commit(&self, offset: Offset) {
        let epoch = LeaderEpoch(0);
        self.checker
            .observe(0, &Event::HighWatermark { topic: TOPIC, partition: 0, epoch, offset });
    }

    /// Commits metadata in which the first of the replicas leads. Node 0 has the id 1.
    fn assign(&self, epoch: i32, replicas: &[i32], fenced: &[i32]) {
        let brokers = [1, 2].map(|broker_id| {
            let fenced = fenced.contains(&broker_id);
            RegisterBrokerRecord { broker_id, fenced, ..Default::default() }.into()
        });
        let topic = TopicRecord { name: Text::new(NAME), topic_id: TOPIC };
        let partition = PartitionRecord {
            topic_id: TOPIC,
            partition_id: 0,
            replicas: replicas.to_vec(),
            isr: replicas.to_vec(),
            leader: replicas[0],
            leader_epoch: epoch,
            partition_epoch: epoch,
            ..Default::default()
        };

        let mut replay = Replay::default();
        let records: [MetadataRecord; 2] = [topic.into(), partition.into()];
        for record in records.into_iter().chain(brokers) {
            replay.replay_record(&record, 0).unwrap();
        }
        self.checker.on_image(Arc::new(replay.into_image()));
    }

    fn send(&self, version: i16, request: &impl Request) {
        let frame = encode_request(&mut Writer::new(), version, 1, None, request).unwrap();
        self.checker.on_request(&frame.to_bytes()[4..]);
    }

    fn request_option(&self, name: &str, value: &str) {
        let config = CreatableTopicConfig { name: Text::new(name), value: Some(Text::new(value)) };
        let topic =
            CreatableTopic { name: Text::new(NAME), configs: vec![config], ..Default::default() };
        self.send(5, &CreateTopicsRequest { topics: vec![topic], ..Default::default() });
    }

    fn request_move(&self) {
        let partitions = vec![ReassignablePartition { partition_index: 0, replicas: None }];
        let topics = vec![ReassignableTopic { name: Text::new(NAME), partitions }];
        self.send(0, &AlterPartitionReassignmentsRequest { topics, ..Default::default() });
    }

    fn corrupt(&self, node: usize, offset: u64) {
        self.budget.permit_partition(node, &((NAME.to_owned(), 0), [].into()));
        self.world.disk(node).flip_bit(&segment(), self.batch_bytes * offset + 30, 0);
    }

    fn lose_disk(&self, node: usize) {
        self.world.kill(node, Kill::Process);
        self.world.disk(node).wipe();
    }

    fn quarantine(&self, node: usize) {
        self.disks[node].rename(Path::new(DIR), Path::new(STRAY)).unwrap();
    }

    fn truncate(&self, node: usize, end: u64) {
        let file = self.disks[node].open(&segment(), Open::Existing).unwrap();
        file.set_len(self.batch_bytes * end).unwrap();
    }

    /// Both nodes swap in a segment without the first batches, as compaction does.
    fn drop_first(&self, count: u64) {
        let swap = segment().with_extension("log.swap");
        for (node, disk) in self.disks.iter().enumerate() {
            let content = self.world.disk(node).with_volume(|volume| volume.get(&segment()));
            let kept = IoSlice::new(&content[(self.batch_bytes * count) as usize..]);
            disk.open(&swap, Open::New).unwrap().write_at(0, &[kept]).unwrap();

            disk.rename(&segment(), &segment().with_extension("log.deleted")).unwrap();
            disk.rename(&swap, &segment()).unwrap();
        }
    }
}

#[test]
fn each_way_to_destroy_a_copy_passes_only_while_another_one_is_intact() {
    let ways: [fn(&Bench); 6] = [
        |bench| bench.quarantine(0),
        |bench| bench.truncate(0, 1),
        |bench| bench.disks[0].remove(&segment()).unwrap(),
        |bench| bench.disks[0].remove_dir_all(Path::new(DIR)).unwrap(),
        |bench| {
            let file = bench.disks[0].open(&segment(), Open::Existing).unwrap();
            file.write_at(bench.batch_bytes, &[IoSlice::new(&[9; 30])]).unwrap();
        },
        |bench| {
            bench.disks[0].open(Path::new("/empty"), Open::New).unwrap();
            bench.disks[0].rename(Path::new("/empty"), &segment()).unwrap();
        },
    ];
    let faults: [fn(&Bench); 4] = [
        |bench| bench.corrupt(1, 1),
        |bench| bench.lose_disk(1),
        |bench| bench.world.disk(1).add_bad_sector(&segment(), 0..2 * bench.batch_bytes),
        // No checksum covers the leader epoch.
        |bench| bench.world.disk(1).flip_bit(&segment(), bench.batch_bytes + 15, 0),
    ];

    for destroy in ways {
        assert!(passes(|bench| destroy(bench)));
        for fault in faults {
            assert!(!passes(|bench| {
                fault(bench);
                destroy(bench);
            }));
        }
    }
}

#[test]
fn a_damaged_replica_may_go_only_if_it_has_nothing_that_its_peer_lacks() {
    let with_peer_damaged_at = |offset| {
        passes(|bench| {
            bench.corrupt(0, 0);
            bench.corrupt(1, offset);
            bench.quarantine(0);
        })
    };
    assert!(with_peer_damaged_at(0));
    assert!(!with_peer_damaged_at(2));
}

#[test]
fn only_uncommitted_records_may_be_truncated_everywhere() {
    let truncated_to = |end| {
        passes(|bench| {
            bench.append(&batch(3, "c", 0));
            (0..2).for_each(|node| bench.truncate(node, end));
        })
    };
    assert!(truncated_to(3));
    assert!(!truncated_to(2));
}

#[test]
fn an_option_gives_up_the_records_that_it_names_and_no_more() {
    let two_batches = (2 * batch(0, "a", 0).size_bytes()).to_string();
    let options = [
        ("retention.ms", "2500"),
        ("retention.bytes", &two_batches),
        ("cleanup.policy", "compact"),
    ];

    assert!(passes(|bench| bench.drop_first(0)));
    assert!(!passes(|bench| bench.drop_first(1)));
    for (name, value) in options {
        let without_first = |count| {
            passes(|bench| {
                bench.request_option(name, value);
                bench.drop_first(count);
            })
        };
        assert!(without_first(1) && !without_first(2), "{name}");
    }
}

#[test]
fn a_log_start_counts_only_if_a_client_has_requested_it() {
    let after_request_of = |offset| {
        passes(|bench| {
            let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset }];
            let topics = vec![DeleteRecordsTopic { name: Text::new(NAME), partitions }];
            bench.send(1, &DeleteRecordsRequest { topics, ..Default::default() });

            let start = Offset(2);
            let believed = Event::DeleteRecordsRequested { topic: TOPIC, partition: 0, start };
            bench.checker.observe(0, &believed);
            bench.drop_first(2);
        })
    };
    assert!(after_request_of(2));
    assert!(!after_request_of(1));
}

#[test]
fn a_topic_may_go_only_if_a_client_has_deleted_it() {
    let after_deletion_of = |name| {
        passes(|bench| {
            let topic_names = vec![Text::new(name)];
            bench.send(4, &DeleteTopicsRequest { topic_names, ..Default::default() });
            bench.checker.on_image(Arc::default());
            bench.drop_first(3);
        })
    };
    assert!(after_deletion_of(NAME));
    assert!(!after_deletion_of("other"));
}

#[test]
fn only_a_requested_move_may_rely_on_a_replica_and_only_on_a_live_one() {
    let moved = |request: fn(&Bench), fenced: &[i32]| {
        passes(|bench| {
            request(bench);
            bench.lose_disk(1);
            bench.assign(1, &[2], fenced);
            bench.quarantine(0);
        })
    };
    assert!(moved(Bench::request_move, &[]));
    assert!(!moved(Bench::request_move, &[2]));
    assert!(!moved(|_| {}, &[]));
}

#[test]
fn an_empty_leader_may_cost_records_only_if_unclean_elections_are_allowed() {
    let with_unclean = |value| {
        passes(|bench| {
            bench.request_option("unclean.leader.election.enable", value);
            bench.lose_disk(1);
            bench.open(1, 0..0);
            bench.assign(1, &[2, 1], &[]);
            bench.truncate(0, 0);
        })
    };
    assert!(with_unclean("true"));
    assert!(!with_unclean("false"));
}

#[test]
fn the_store_is_a_copy_while_it_has_the_manifest_and_the_objects() {
    let after_deletion_of = |suffix: &str| {
        let history = |bench: &mut Bench| {
            let mut objects = TestStore::with_segments(1).objects;
            bench.checker.observe_store(&Key::Manifest(ID).url(), &objects);
            bench.drop_first(1);

            if let Some(url) = objects.keys().find(|url| url.ends_with(suffix)).cloned() {
                objects.remove(&url);
                bench.checker.observe_store(&url, &objects);
            }
        };
        passes_with(|_| vec![objects::batch(0, b"stored")], history)
    };
    assert!(after_deletion_of("nothing"));
    assert!(!after_deletion_of("manifest"));
    assert!(!after_deletion_of("abc-0"));
}

#[test]
fn recovery_may_cut_only_at_damage_that_no_checkpoint_has_reached() {
    let with_checkpoint = |name: &str, text: &str| {
        passes(|bench| {
            let file = bench.disks[0].open(&Path::new("/data").join(name), Open::New).unwrap();
            file.write_at(0, &[IoSlice::new(text.as_bytes())]).unwrap();

            bench.lose_disk(1);
            bench.corrupt(0, 1);
            bench.restart(0);
            bench.truncate(0, 1);
        })
    };
    for name in ["recovery-point-offset-checkpoint", "replication-offset-checkpoint"] {
        assert!(with_checkpoint(name, "0\n1\norders 0 1\n"));
        assert!(with_checkpoint(name, "0\n5\norders 0 3\n"), "the checkpoint is damaged, too");
        assert!(!with_checkpoint(name, "0\n1\norders 0 3\n"));
    }
}

#[test]
fn the_last_copy_may_be_quarantined_only_if_it_cannot_be_opened_and_names_its_topic() {
    let after = |steps: &[fn(&Bench)]| {
        passes(|bench| {
            bench.lose_disk(1);
            steps.iter().for_each(|step| step(bench));
            bench.quarantine(0);
        })
    };
    let corrupt: fn(&Bench) = |bench| bench.corrupt(0, 1);
    let restart: fn(&Bench) = |bench| bench.restart(0);
    let name_topic: fn(&Bench) = |bench| {
        let text = partition_metadata::render(TOPIC);
        let file = bench.disks[0].open(&Path::new(DIR).join(PARTITION_METADATA_FILE), Open::New);
        file.unwrap().write_at(0, &[IoSlice::new(text.as_bytes())]).unwrap();
    };

    assert!(after(&[corrupt, restart, name_topic]));
    assert!(!after(&[restart, name_topic]));
    assert!(!after(&[corrupt, name_topic]));
    assert!(!after(&[corrupt, restart]));
}

#[test]
fn a_follower_may_truncate_to_a_short_replica_only_if_that_leads() {
    let with_replicas = |replicas: &[i32]| {
        passes(|bench| {
            bench.world.disk(1).lose_second_half(&segment());
            bench.open(1, 0..1);
            bench.assign(1, replicas, &[]);
            bench.truncate(0, 1);
        })
    };
    assert!(with_replicas(&[2, 1]));
    assert!(!with_replicas(&[1, 2]));
}

#[test]
fn a_follower_may_adopt_a_later_start_only_if_the_segment_before_it_has_vanished() {
    let after = |fault: fn(&Bench)| {
        passes(|bench| {
            bench.world.disk(1).put_empty_file(&Path::new(DIR).join("00000000000000000003.log"));
            bench.corrupt(1, 0);
            fault(bench);
            bench.open(1, 3..3);
            bench.disks[0].remove(&segment()).unwrap();
        })
    };
    assert!(after(|bench| bench.world.disk(1).remove_file(&segment())));
    assert!(!after(|_| {}));
}
