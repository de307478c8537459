"""Transactions: by the rules of old clients and of new ones, rightly and wrongly, and what operators see of them."""

import time

from batches import batch
from .cases_consumer_groups import _enter, _group
from .cases_groups import _commit as _plain_commit
from .cases_groups import _settled

TRANSACTION = 1
ANNOUNCED, EACH_ITS_EPOCH = "announced", "each its epoch"
TRANSACTIONAL = 0x10


def _wait_for_coordinator(peer, name, kind=TRANSACTION):
    """The first question creates the topic, and its partitions have to be loaded."""
    for _ in range(6000):
        [found] = peer.quietly("FindCoordinator", 4, key_type=kind, coordinator_keys=[name])["coordinators"]
        if found["error_code"] == 0:
            if kind != TRANSACTION:
                described = peer.quietly("DescribeGroups", 0, groups=[name])["groups"]
            else:
                described = peer.quietly("DescribeTransactions", 0, transactional_ids=[name])["transaction_states"]
            if described[0]["error_code"] in (0, 105):
                return
        time.sleep(0.02)


def _settle(peer, name):
    """Until the transaction has its markers."""
    for _ in range(6000):
        [state] = peer.quietly("DescribeTransactions", 0, transactional_ids=[name])["transaction_states"]
        if not state["transaction_state"].startswith("Prepare"):
            return
        time.sleep(0.01)
    raise TimeoutError(f"{name} does not end")


def _init(peer, version, name, note="", timeout_ms=60_000, producer=None):
    had = {"producer_id": producer[0], "producer_epoch": producer[1]} if producer else {}
    answer = peer.ask("InitProducerId", version, note, transactional_id=name, transaction_timeout_ms=timeout_ms, **had)
    return answer["producer_id"], answer["producer_epoch"]


def _begin(peer, name, note="begins"):
    """A producer whose predecessor, if there is one, has left nothing open."""
    _wait_for_coordinator(peer, name)
    for _ in range(6000):
        answer = peer.quietly("InitProducerId", 4, transactional_id=name, transaction_timeout_ms=60_000)
        if answer["error_code"] == 0:
            peer.record(f"{name} {note}", answer)
            return answer["producer_id"], answer["producer_epoch"]
        time.sleep(0.02)
    raise TimeoutError(f"{name} does not begin")


def _add(peer, version, name, producer, topics, note="", **more):
    topics = [{"name": topic, "partitions": partitions} for topic, partitions in topics]
    if version < 4:
        names = ["transactional_id", "producer_id", "producer_epoch", "topics"]
        values = zip(names, (name, *producer, topics))
        return peer.ask("AddPartitionsToTxn", version, note, **{f"v3_and_below_{key}": value for key, value in values})
    asked = {"transactional_id": name, "producer_id": producer[0], "producer_epoch": producer[1], "topics": topics}
    return peer.ask("AddPartitionsToTxn", version, note, transactions=[{"verify_only": False, **asked, **more}])


def _produce(peer, version, topic, name, producer, sequence=0, note="", attributes=TRANSACTIONAL, partition=0):
    records = batch(producer_id=producer[0], epoch=producer[1], sequence=sequence, attributes=attributes)
    return peer.produce(version, topic, records, partition=partition, note=note, transactional_id=name)


def _end(peer, version, name, producer, committed, note=""):
    """What the producer goes on with."""
    body = {"transactional_id": name, "producer_id": producer[0], "producer_epoch": producer[1]}
    note = f"{note} {'commit' if committed else 'abort'}".strip()
    answer = peer.ask("EndTxn", version, note, **body, committed=committed)
    if version < 5 or answer["error_code"] != 0:
        return producer
    return answer["producer_id"], answer["producer_epoch"]


def _describe(peer, *names, note=""):
    peer.ask("DescribeTransactions", 0, note, transactional_ids=list(names))


def _read(peer, topic, note):
    for isolation in (0, 1):
        peer.fetch(11, topic, note=f"{note}, isolation {isolation}", isolation_level=isolation)
        asked = [{"name": topic, "partitions": [{"partition_index": 0, "timestamp": -1}]}]
        peer.ask("ListOffsets", 7, f"{note}, isolation {isolation}", replica_id=-1, isolation_level=isolation, topics=asked)


def coordinators_of_transactions(peer):
    name = peer.name("id")
    _wait_for_coordinator(peer, name)
    for version in range(1, 7):
        for key in (name, ""):
            named = {"coordinator_keys": [key]} if version >= 4 else {"key": key}
            peer.ask("FindCoordinator", version, repr(key), key_type=TRANSACTION, **named)


def producers_of_a_transactional_id(peer):
    # A Kafka that has just started has no ids to give yet.
    _begin(peer, peer.name("first"))
    for version in range(6):
        name = peer.name(f"id{version}")
        _wait_for_coordinator(peer, name)
        first = _init(peer, version, name, "first")
        _init(peer, version, name, "again")
        _init(peer, version, name, "no time", timeout_ms=0)
        _init(peer, version, name, "less than no time", timeout_ms=-1)
        _init(peer, version, name, "15 minutes", timeout_ms=900_000)
        _init(peer, version, name, "more", timeout_ms=900_001)
        _init(peer, version, "", "no name")
        if version >= 3:
            last = _init(peer, version, name, "last")
            _init(peer, version, name, "goes on", producer=last)
            _init(peer, version, name, "goes on, a retry", producer=last)
            _init(peer, version, name, "old epoch", producer=first)
            _init(peer, version, name, "another id", producer=(first[0] + 99, 0))
            _init(peer, version, name, "id without epoch", producer=(first[0], -1))
            _init(peer, version, peer.name("new"), "brings an id to a new name", producer=(7, 3))
        _describe(peer, name)


def life_of_announced_transactions(peer):
    for version in range(5):
        topic, name = peer.create(peer.name(f"topic{version}")), peer.name(f"id{version}")
        producer, sequence = _begin(peer, name), 0
        for committed in (True, False):
            _describe(peer, name, note="before")
            _add(peer, min(version, 3), name, producer, [(topic, [0])])
            _add(peer, min(version, 3), name, producer, [(topic, [0])], note="again")
            for _ in range(2):
                _produce(peer, 3 + version * 2, topic, name, producer, sequence)
                sequence += 1
            _describe(peer, name, note="open")
            _read(peer, topic, "open")
            _end(peer, version, name, producer, committed)
            _settle(peer, name)
            _end(peer, version, name, producer, committed, note="retry")
            _end(peer, version, name, producer, not committed, note="the opposite")
            _read(peer, topic, "ended")
        _describe(peer, name, note="ended")
        peer.ask("DescribeProducers", 0, topics=[{"name": topic, "partition_indexes": [0, 5]}])


def life_of_transactions_with_epochs(peer):
    topic, name = peer.create(), peer.name("id")
    producer = _begin(peer, name)
    for committed in (True, False, True):
        _produce(peer, 12, topic, name, producer, 0)
        _produce(peer, 13, topic, name, producer, 1)
        _describe(peer, name, note="open")
        _read(peer, topic, "open")
        after = _end(peer, 5, name, producer, committed)
        _settle(peer, name)
        _end(peer, 5, name, producer, committed, note="retry")
        _end(peer, 5, name, producer, not committed, note="the opposite")
        _read(peer, topic, "ended")
        _produce(peer, 12, topic, name, producer, 2, note="late")
        _end(peer, 5, name, after, True, note="nothing")
        producer = _end(peer, 5, name, after, False, note="nothing")
        _settle(peer, name)
        _describe(peer, name, note="ended")
    peer.ask("DescribeProducers", 0, topics=[{"name": topic, "partition_indexes": [0]}])


def a_producer_and_its_successor(peer):
    topic = peer.create()
    for rules, end in ((ANNOUNCED, 4), (EACH_ITS_EPOCH, 5)):
        name = peer.name(rules.replace(" ", "-"))
        old = _begin(peer, name)
        _add(peer, 3, name, old, [(topic, [0])])
        _produce(peer, 11 if rules == ANNOUNCED else 12, topic, name, old)
        _init(peer, 4, name, "while a transaction is open")
        _settle(peer, name)
        _describe(peer, name, note="fenced")
        new = _begin(peer, name, "begins again")
        for version in range(6):
            _end(peer, version, name, old, True, note="old")
            _end(peer, version, name, old, False, note="old")
            _add(peer, version, name, old, [(topic, [0])], note="old")
        for version in range(3, 14):
            _produce(peer, version, topic, name, old, 1, note="old")
        for version in range(3, 6):
            _init(peer, version, name, "old", producer=old)
        _add(peer, 3, name, new, [(topic, [0])])
        _end(peer, end, name, new, True)
        _settle(peer, name)


def partitions_that_cannot_join(peer):
    topic, name = peer.create(partitions=2), peer.name("id")
    producer = _begin(peer, name)
    wrong = {
        "unknown topic": (name, producer, [(topic, [0]), ("missing", [0])]),
        "unknown partition": (name, producer, [(topic, [0, 9])]),
        "another producer": (name, (producer[0] + 99, 0), [(topic, [0])]),
        "a later epoch": (name, (producer[0], producer[1] + 1), [(topic, [0])]),
        "unknown name": (peer.name("unknown"), producer, [(topic, [0])]),
        "no name": ("", producer, [(topic, [0])]),
        "nothing": (name, producer, []),
    }
    for version in range(6):
        for note, asked in wrong.items():
            _add(peer, version, *asked, note=note)
    _add(peer, 3, name, producer, [(topic, [0])])
    for version in (4, 5):
        for note, asked in wrong.items():
            _add(peer, version, *asked, note=f"{note}?", verify_only=True)
        _add(peer, version, name, producer, [(topic, [0, 1])], note="one of two?", verify_only=True)
    _end(peer, 4, name, producer, False)


def several_transactions_in_one_request(peer):
    topic = peer.create(partitions=2)
    for version in (4, 5):
        transactions = []
        for suffix, later, index, verify_only in [("a", 0, 0, False), ("b", 1, 0, False), ("c", 0, 9, False), ("d", 0, 1, True)]:
            name = peer.name(f"{suffix}{version}")
            producer_id, epoch = _begin(peer, name)
            topics = [{"name": topic, "partitions": [index]}]
            its = {"transactional_id": name, "producer_id": producer_id, "producer_epoch": epoch + later}
            transactions.append({**its, "topics": topics, "verify_only": verify_only})
        answer = peer.quietly("AddPartitionsToTxn", version, transactions=transactions)
        # Kafka lists them as they are decided.
        answer["results_by_transaction"].sort(key=lambda each: each["transactional_id"])
        peer.record(f"AddPartitionsToTxn v{version}", answer)


def ends_of_what_is_not_open(peer):
    name = peer.name("id")
    producer = _begin(peer, name)
    for version in range(6):
        for committed in (True, False):
            _end(peer, version, name, (producer[0] + 99, 0), committed, note="another producer")
            _end(peer, version, name, (producer[0], producer[1] + 5), committed, note="a later epoch")
            _end(peer, version, peer.name("unknown"), producer, committed, note="unknown name")
            _end(peer, version, "", producer, committed, note="no name")
    for version in range(5):
        _end(peer, version, name, producer, True, note="nothing")
        _end(peer, version, name, producer, False, note="nothing")


def records_that_no_transaction_has(peer):
    topic, name = peer.create(partitions=2), peer.name("id")
    producer = _begin(peer, name)
    for version in range(3, 12):
        _produce(peer, version, topic, name, producer, note="not announced")
    for version in range(3, 14):
        _produce(peer, version, topic, name, (producer[0] + 99, 0), note="another producer")
        _produce(peer, version, topic, name, (producer[0], producer[1] + 1), note="a later epoch")
        _produce(peer, version, topic, peer.name("unknown"), producer, note="unknown name")
        _produce(peer, version, topic, None, producer, note="no name")
        _produce(peer, version, topic, "", producer, note="empty name")
    _produce(peer, 12, topic, name, producer, 5, note="does not begin at 0")
    _produce(peer, 12, topic, name, producer)
    _produce(peer, 12, topic, name, producer, 1, note="outside of the transaction", attributes=0)
    _produce(peer, 12, topic, name, producer, 3, note="a gap")
    _produce(peer, 12, topic, name, producer, note="a retry")
    _end(peer, 5, name, producer, False)
    _settle(peer, name)


def _commit(peer, version, name, producer, group, topic, offset=7, note="", **more):
    committed = {"partition_index": 0, "committed_offset": offset, "committed_metadata": "m"}
    named = {"topic_id": peer.topic_id(topic)} if version >= 6 else {"name": topic}
    body = {"transactional_id": name, "group_id": group, "producer_id": producer[0], "producer_epoch": producer[1]}
    topics = [{**named, "partitions": [committed]}]
    return peer.ask("TxnOffsetCommit", version, note, **{**body, "topics": topics, **more})


def _offsets(peer, group, topic, note=""):
    for stable in (False, True):
        asked = [{"group_id": group, "topics": [{"name": topic, "partition_indexes": [0]}]}]
        peer.ask("OffsetFetch", 9, f"{note}, stable {stable}", groups=asked, require_stable=stable)
    peer.ask("OffsetFetch", 9, f"{note}, all", groups=[{"group_id": group, "topics": None}], require_stable=True)


def offsets_in_transactions(peer):
    topic = peer.create()
    for version in range(7):
        name, group = peer.name(f"id{version}"), peer.name(f"group{version}")
        _wait_for_coordinator(peer, group, 0)
        producer = _begin(peer, name)
        if version < 5:
            _commit(peer, version, name, producer, group, topic, note="not announced")
        for offset, committed in ((5, False), (6, True)):
            if version < 5:
                body = {"transactional_id": name, "producer_id": producer[0], "producer_epoch": producer[1]}
                peer.ask("AddOffsetsToTxn", version, group_id=group, **body)
            _commit(peer, version, name, producer, group, topic, offset)
            _offsets(peer, group, topic, "open")
            _describe(peer, name)
            producer = _end(peer, 5 if version >= 5 else 4, name, producer, committed)
            _settle(peer, name)
            _offsets(peer, group, topic, "ended")


def offsets_that_cannot_join(peer):
    topic, name, group = peer.create(), peer.name("id"), peer.name("group")
    _wait_for_coordinator(peer, group, 0)
    producer = _begin(peer, name)
    for version in range(5):
        for note, (who, by) in {
            "another producer": (name, (producer[0] + 99, 0)),
            "a later epoch": (name, (producer[0], producer[1] + 1)),
            "unknown name": (peer.name("unknown"), producer),
            "no name": ("", producer),
        }.items():
            body = {"transactional_id": who, "producer_id": by[0], "producer_epoch": by[1]}
            peer.ask("AddOffsetsToTxn", version, note, group_id=group, **body)
    for version in range(7):
        _commit(peer, version, name, (producer[0] + 99, 0), group, topic, note="another producer")
        _commit(peer, version, name, (producer[0], producer[1] + 1), group, topic, note="a later epoch")
        _commit(peer, version, peer.name("unknown"), producer, group, topic, note="unknown name")
        _commit(peer, version, name, producer, "", topic, note="no group")
        _commit(peer, version, name, producer, group, "missing", note="unknown topic")
    for version in range(3, 7):
        member = {"generation_id_or_member_epoch": 1, "member_id": "x"}
        _commit(peer, version, name, producer, group, topic, note="unknown member", **member)
        _commit(peer, version, name, producer, group, topic, note="a generation", generation_id_or_member_epoch=1)
    _end(peer, 5, name, producer, False)


def members_that_commit_in_transactions(peer):
    """What a program gets whose group has changed since it polled. After an unknown code it cannot even abort."""
    topic, name = peer.create(), peer.name("id")
    classic, consumer, missing = _group(peer, "classic"), _group(peer, "consumer"), _group(peer, "missing")
    member, generation = _settled(peer, classic, group_instance_id="one")
    # Its partition is newer than the epoch before its own.
    epoch = _enter(peer, consumer, "a", topic)["member_epoch"]
    committers = [
        ("current", classic, member, generation, "one"),
        ("an old generation", classic, member, generation - 1, "one"),
        ("a later generation", classic, member, generation + 1, "one"),
        ("unknown member", classic, "x", generation, None),
        ("fenced instance", classic, "x", generation, "one"),
        ("current epoch", consumer, "a", epoch, None),
        ("an old epoch", consumer, "a", epoch - 1, None),
        ("a later epoch", consumer, "a", epoch + 1, None),
        ("unknown consumer", consumer, "x", epoch, None),
        ("no group", missing, "x", 1, None),
    ]
    producer = _begin(peer, name)
    for group in (classic, consumer, missing):
        body = {"transactional_id": name, "producer_id": producer[0], "producer_epoch": producer[1]}
        peer.ask("AddOffsetsToTxn", 3, group_id=group, **body)
    for note, group, who, sent, instance in committers:
        its = {"member_id": who, "generation_id_or_member_epoch": sent, "group_instance_id": instance}
        for version in range(3, 7):
            _commit(peer, version, name, producer, group, topic, note=note, **its)
        for version in range(2, 11):
            static = {"group_instance_id": instance} if version >= 7 else {}
            _plain_commit(peer, version, group, topic, note=note, member=who, generation=sent, **static)
    for version in range(7):
        for group in (classic, consumer):
            _commit(peer, version, name, producer, group, topic, note=f"no member of {group}")
    _end(peer, 4, name, producer, False)


def markers_from_outside(peer):
    topic = peer.create(partitions=2)
    for version in (1, 2):
        name = peer.name(f"id{version}")
        _begin(peer, name)
        producer = _begin(peer, name, "again")
        _produce(peer, 12, topic, name, producer)

        def mark(note, epoch=producer[1], coordinator_epoch=-1, partitions=(0,), of=topic, **more):
            marker = {
                "producer_id": producer[0],
                "producer_epoch": epoch,
                "transaction_result": False,
                "topics": [{"name": of, "partition_indexes": list(partitions)}],
                "coordinator_epoch": coordinator_epoch,
                **(more if version >= 2 else {}),
            }
            peer.ask("WriteTxnMarkers", version, note, markers=[marker])

        mark("unknown topic", of="missing")
        mark("unknown partition", partitions=(9,))
        if version >= 2:
            mark("does not raise the epoch", transaction_version=2)
        mark("of an operator")
        _read(peer, topic, "marked")
        mark("again")
        mark("an old epoch", epoch=producer[1] - 1)
        _end(peer, 5, name, producer, False)
        _settle(peer, name)
        mark("a later coordinator", epoch=producer[1] + 5, coordinator_epoch=9)
        mark("an earlier coordinator", epoch=producer[1] + 5, coordinator_epoch=3)


def lists_of_transactions(peer):
    """Of this case alone: others come and go."""

    def ask(version, note="", **filters):
        listed = peer.quietly("ListTransactions", version, **filters)
        mine = [each for each in listed["transaction_states"] if each["transactional_id"].startswith(peer.name(""))]
        listed["transaction_states"] = sorted(mine, key=lambda each: each["transactional_id"])
        peer.record(f"ListTransactions v{version} {note}", listed)

    topic = peer.create()
    idle, busy = peer.name("idle"), peer.name("busy")
    _begin(peer, idle)
    producer = _begin(peer, busy)
    _produce(peer, 12, topic, busy, producer)
    for version in range(3):
        ask(version)
        for states in (["Ongoing"], ["ongoing"], ["Empty", "Ongoing"], ["No such", "Dead"], [""]):
            ask(version, str(states), state_filters=states)
        ask(version, "of a producer", producer_id_filters=[producer[0]])
        ask(version, "of another producer", producer_id_filters=[producer[0] + 99])
    for duration in (-5, 0, 3_600_000):
        ask(1, f"open for {duration}", duration_filter=duration)
    for pattern in ("", ".*busy", "busy", ".*(idle|busy)$", "[", None):
        ask(2, f"like {pattern}", transactional_id_pattern=pattern)
    _describe(peer, idle, busy, peer.name("unknown"), "")
    peer.ask("DescribeProducers", 0, topics=[{"name": "missing", "partition_indexes": [0]}])
    _end(peer, 5, busy, producer, False)


def a_transaction_across_thousands_of_partitions(peer):
    topic, name = peer.create(partitions=2000), peer.name("id")
    producer = _begin(peer, name)
    _add(peer, 3, name, producer, [(topic, list(range(20_000)))], "most are not there")
    _add(peer, 3, name, producer, [(topic, list(range(2000)))])
    _produce(peer, 11, topic, name, producer, partition=1999)
    _end(peer, 4, name, producer, True)
    _settle(peer, name)
    ends = [{"partition_index": index, "timestamp": -1} for index in range(2000)]
    peer.ask("ListOffsets", 7, replica_id=-1, isolation_level=1, topics=[{"name": topic, "partitions": ends}])
    peer.quietly("DeleteTopics", 1, topic_names=[topic], timeout_ms=10_000)
