use super::*;
use crate::coordinator::runtime::partition_of;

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
        let marker = TxnMarker { producer, aborts, coordinator_epoch: 0, raises_epoch: false };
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
    assert_eq!(world.txn_commit(7, (&nobody(), 1), 5), ErrorCode::IllegalGeneration);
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
