use ottla_base::limits::steps;

use super::*;
use crate::runtime::partition_of;

fn nobody() -> Text {
    Text::default()
}
const DAY_MS: u64 = 24 * 3_600_000;

fn committed(world: &World) -> Option<i64> {
    Some(world.shard.machine().get("g")?.offsets.get("topic", 0)?.offset)
}

#[test]
fn only_a_member_of_this_generation_commits() {
    let mut world = World::new();
    let member = world.settle_one();
    assert_eq!(world.commit((&member.member_id, 1), 5), Ok(vec![ErrorCode::None]));
    assert_eq!(world.commit((&member.member_id, 0), 6), Err(ErrorCode::IllegalGeneration));
    assert_eq!(world.commit((&Text::from("x"), 1), 6), Err(ErrorCode::UnknownMemberId));
    assert_eq!(world.commit((&nobody(), -1), 6), Err(ErrorCode::UnknownMemberId));
    assert_eq!(committed(&world), Some(5));
}

#[test]
fn without_members_anybody_commits() {
    let mut world = World::new();
    assert_eq!(world.commit((&nobody(), 3), 6), Err(ErrorCode::GroupIdNotFound));
    assert_eq!(world.commit((&nobody(), -1), 6), Ok(vec![ErrorCode::None]));
    assert_eq!(committed(&world.fail_over()), Some(6));
}

#[test]
fn what_the_log_refuses_is_not_committed() {
    let mut world = World::new();
    world.commit((&nobody(), -1), 6).unwrap();
    world.log.refuses = Some(WriteError::Unavailable);
    assert_eq!(world.commit((&nobody(), -1), 7), Err(ErrorCode::CoordinatorNotAvailable));
    assert_eq!(committed(&world), Some(6));
}

#[test]
fn long_metadata_is_refused_alone() {
    let mut world = World::new();
    let mut request = commit((&nobody(), -1), 3, &"x".repeat(4096));
    let mut long = request.topics[0].clone();
    long.partitions[0].partition_index = 1;
    long.partitions[0].committed_metadata = Some(Text::from("ä".repeat(4097)));
    request.topics.push(long);
    let codes = world.on_event(|groups, ctx| groups.on_commit(&request, 9, ctx)).unwrap();
    assert_eq!(codes, [ErrorCode::None, ErrorCode::OffsetMetadataTooLarge]);
    assert_eq!(committed(&world), Some(3));
}

#[test]
fn offsets_age_from_when_the_group_was_left() {
    let mut world = World::new();
    let member = world.settle_one();
    world.commit((&member.member_id, 1), 5).unwrap();
    for _ in 0..9 * DAY_MS / 9000 {
        world.pass(9000);
        world.heartbeat(&member).unwrap();
    }
    assert_eq!(committed(&world), Some(5), "its topic is subscribed");
    world.pass(6 * DAY_MS);
    assert_eq!(world.state(), State::Empty);
    assert_eq!(committed(&world), Some(5));
    world.pass(DAY_MS + 1_200_000);
    assert!(world.shard.machine().get("g").is_none(), "the group goes with its last offset");
    assert!(world.fail_over().shard.machine().get("g").is_none());
}

#[test]
fn offsets_without_members_age_from_their_commit() {
    let mut world = World::new();
    world.commit((&nobody(), -1), 5).unwrap();
    world.pass(6 * DAY_MS);
    world.commit((&nobody(), -1), 6).unwrap();
    world.pass(6 * DAY_MS);
    assert_eq!(committed(&world), Some(6));
    world.pass(2 * DAY_MS);
    assert_eq!(committed(&world), None);
}

#[test]
fn a_group_with_members_is_not_deleted() {
    let mut world = World::new();
    let member = world.settle_one();
    let delete =
        |world: &mut World| world.on_event(|groups, ctx| groups.on_delete(&Text::from("g"), ctx));
    assert_eq!(delete(&mut world), Err(ErrorCode::NonEmptyGroup));
    let topic = [(Text::from("topic"), 0)];
    let codes = world.on_event(|groups, ctx| groups.on_delete_offsets("g", &topic, ctx));
    assert_eq!(codes, Ok(vec![ErrorCode::GroupSubscribedToTopic]));
    world.commit((&member.member_id, 1), 5).unwrap();
    world.pass(60_000);
    assert_eq!(delete(&mut world), Ok(()));
    assert_eq!(delete(&mut world), Err(ErrorCode::GroupIdNotFound));
    assert!(world.fail_over().shard.machine().get("g").is_none());
}

#[test]
fn offsets_outlive_the_record_of_a_classic_group() {
    let mut world = World::new();
    world.commit((&nobody(), -1), 5).unwrap();
    let deletion = record::group_deletion(&Text::from("g")).unwrap();
    world.log.entries.push(Entry::Record(deletion, None));
    assert_eq!(committed(&world.fail_over()), Some(5));
}

#[test]
fn offsets_go_with_their_topic() {
    let mut world = World::new();
    world.commit((&nobody(), -1), 5).unwrap();
    world.on_event(|groups, ctx| groups.on_topics_deleted(&[Text::from("other")], ctx));
    assert_eq!(committed(&world), Some(5));
    world.on_event(|groups, ctx| groups.on_topics_deleted(&[Text::from("topic")], ctx));
    assert_eq!(committed(&world.fail_over()), None);
}

#[test]
fn groups_are_spread_as_java_spreads_them() {
    assert_eq!(partition_of("", 50), 0);
    assert_eq!(partition_of("a", 50), 47);
    assert_eq!(partition_of("console-consumer-12345", 50), 6);
    // Its hash is the smallest number.
    assert_eq!(partition_of("polygenelubricants", 50), 0);
    assert_eq!(partition_of("größe", 50), 7);
}

fn in_transaction(producer: i64) -> InTransaction {
    let producer = ProducerIdAndEpoch { id: ProducerId(producer), epoch: 0 };
    InTransaction { producer, guard: None }
}

impl World {
    fn txn_commit(&mut self, producer: i64, member: (&Text, i32), offset: i64) -> ErrorCode {
        let request = commit(member, offset, "");
        let committed = self
            .on_event(|groups, ctx| groups.on_txn_commit(&request, in_transaction(producer), ctx));
        committed.map_or_else(|error| error, |codes| codes[0])
    }

    fn end(&mut self, producer: i64, aborts: bool) {
        let InTransaction { producer, .. } = in_transaction(producer);
        let marker = TxnMarker {
            producer,
            aborts,
            coordinator_epoch: 0,
            raises_epoch: false,
            decided_ms: None,
        };
        self.on_event(|groups, ctx| groups.on_marker(&marker, ctx)).unwrap();
    }

    fn is_pending(&self) -> bool {
        let group = self.shard.machine().get("g");
        group.is_some_and(|group| group.pending.contains("topic", 0))
    }
}

#[test]
fn offsets_of_a_transaction_count_once_it_is_committed() {
    let mut world = World::new();
    for aborts in [true, false] {
        assert_eq!(world.txn_commit(7, (&nobody(), -1), 5), ErrorCode::None);
        assert_eq!((committed(&world), world.is_pending()), (None, true));
        world = world.fail_over();
        assert_eq!((committed(&world), world.is_pending()), (None, true));
        world.end(7, aborts);
        assert_eq!((committed(&world), world.is_pending()), ((!aborts).then_some(5), false));
        world = world.fail_over();
        assert_eq!((committed(&world), world.is_pending()), ((!aborts).then_some(5), false));
    }
}

/// Compaction keeps the last record, so a coordinator that reads the log later would find that one.
#[test]
fn the_later_record_counts_and_not_the_later_marker() {
    let mut world = World::new();
    world.txn_commit(7, (&nobody(), -1), 5);
    world.txn_commit(8, (&nobody(), -1), 6);
    world.commit((&nobody(), -1), 7).unwrap();
    world.txn_commit(9, (&nobody(), -1), 8);
    world.end(9, false);
    world.end(8, false);
    world.end(7, false);
    assert_eq!(committed(&world), Some(8));
    assert_eq!(committed(&world.fail_over()), Some(8));
}

#[test]
fn a_transaction_is_checked_for_the_generation_that_it_names() {
    let mut world = World::new();
    assert_eq!(world.txn_commit(7, (&nobody(), 1), 5), ErrorCode::GroupIdNotFound);
    let member = world.settle_one();
    let id = &member.member_id;
    assert_eq!(world.txn_commit(7, (id, 0), 5), ErrorCode::IllegalGeneration);
    assert_eq!(world.txn_commit(7, (&Text::from("x"), 1), 5), ErrorCode::UnknownMemberId);
    assert_eq!(world.txn_commit(7, (id, 1), 5), ErrorCode::None);
    assert_eq!(world.txn_commit(7, (&nobody(), -1), 6), ErrorCode::None, "it names none");
}

#[test]
fn a_deleted_offset_does_not_come_back_with_its_transaction() {
    let mut world = World::new();
    world.txn_commit(7, (&nobody(), -1), 5);
    world.on_event(|groups, ctx| groups.on_topics_deleted(&[Text::from("topic")], ctx));
    world.end(7, false);
    assert_eq!(committed(&world), None);
    assert_eq!(committed(&world.fail_over()), None);
}

#[test]
fn a_commit_whose_keys_would_be_huge_is_refused_before_they_are_made() {
    let mut world = World::new();
    let mut request = commit((&nobody(), -1), 6, "");
    request.group_id = Text::new(&"g".repeat(30_000));
    request.topics[0].partitions = vec![request.topics[0].partitions[0].clone(); 1000];
    let refused = world.on_event(|groups, ctx| groups.on_commit(&request, 9, ctx));
    assert_eq!(refused, Err(WriteError::TooLarge.code()));
}

impl World {
    /// What a reader sees of the offset, and whether it is unstable.
    fn visible(&self) -> (Option<i64>, bool) {
        let offsets = self.shard.machine().visible_offsets("g", self.log.high_watermark());
        let offset = offsets.get("topic", 0).map(|it| it.offset);
        let all = offsets.by_topic().into_values().flat_map(BTreeMap::into_values);
        assert_eq!(all.map(|it| it.offset).collect::<Vec<_>>(), Vec::from_iter(offset));
        (offset, offsets.is_unstable("topic", 0))
    }

    fn commit_partitions(&mut self, group: &str, count: i32) {
        for partition in 0..count {
            let mut request = commit((&nobody(), -1), 5, "");
            request.group_id = Text::new(group);
            request.topics[0].partitions[0].partition_index = partition;
            self.on_event(|groups, ctx| groups.on_commit(&request, 9, ctx)).unwrap();
        }
    }
}

#[test]
fn a_reader_sees_each_change_of_an_offset_when_it_is_committed() {
    let mut world = World::new();
    world.log.high_watermark = Some(Offset(0));
    world.commit((&nobody(), -1), 5).unwrap();
    world.commit((&nobody(), -1), 6).unwrap();
    world.txn_commit(7, (&nobody(), -1), 7);
    world.end(7, false);
    world.on_event(|groups, ctx| groups.on_delete(&Text::from("g"), ctx)).unwrap();
    let seen = [0, 1, 2, 3, 4, 5].map(|committed| {
        world.log.high_watermark = Some(Offset(committed));
        // A write makes the coordinator forget what is committed.
        world.commit_partitions("other", 1);
        world.visible()
    });
    let (offsets, unstable): (Vec<_>, Vec<_>) = seen.into_iter().unzip();
    assert_eq!(offsets, [None, Some(5), Some(6), Some(6), Some(7), None]);
    assert_eq!(unstable, [true, true, true, true, false, false]);
}

#[test]
fn deletions_fit_the_batches_of_the_log_and_one_group_does_not_stop_the_others() {
    let long = "a".repeat(500);
    let deletions: [fn(&mut World); 3] = [
        |world| world.pass(8 * DAY_MS),
        |world| world.on_event(|groups, ctx| groups.on_topics_deleted(&["topic".into()], ctx)),
        |world| {
            for listed in world.shard.machine().list(&[], &[]) {
                let deleted = world.on_event(|it, ctx| it.on_delete(&listed.group_id, ctx));
                assert_eq!(deleted.is_ok(), listed.group_id.len() < 500);
            }
        },
    ];
    for delete in deletions {
        let mut world = World::new();
        for (id, count) in [(&*long, 1), ("large", 480), ("small", 1)] {
            world.commit_partitions(id, count);
        }
        world.log.batch_bytes_max = Some(400);
        delete(&mut world);
        assert_eq!(*world.shard.take_failed_append().unwrap().owner, *long);
        let world = world.fail_over();
        let has_offsets =
            |id| world.shard.machine().get(id).is_some_and(|it| !it.offsets.is_empty());
        assert_eq!([&*long, "large", "small"].map(has_offsets), [true, false, false]);
    }
}

#[test]
fn offsets_of_a_deleted_topic_go_when_the_log_takes_records_again_and_its_successor_keeps_its_own()
{
    let mut world = World::new();
    world.commit_partitions("g", 2);
    world.log.refuses = Some(WriteError::Unavailable);
    world.on_event(|groups, ctx| groups.on_topics_deleted(&[Text::from("topic")], ctx));
    world.pass(20_000);
    world.log.refuses = None;
    world.commit((&nobody(), -1), 9).unwrap();
    world.pass(5000);
    let offsets = world.shard.machine().get("g").unwrap().offsets.iter();
    assert_eq!(offsets.map(|(_, i, it)| (i, it.offset)).collect::<Vec<_>>(), [(0, 9)]);
}

#[test]
fn the_deletion_of_a_topic_does_not_look_at_the_offsets_of_others() {
    let mut world = World::new();
    world.commit_partitions("g", 1000);
    let of_all = steps::measure(|| drop(world.shard.machine().get("g").unwrap().partitions()));
    let of_deletion = steps::measure(|| {
        world.on_event(|groups, ctx| groups.on_topics_deleted(&["other".into()], ctx));
    });
    assert!(of_all > 900 && of_deletion < 10, "{of_all} and {of_deletion} steps");
}
