"""Runs every case against both brokers and compares the transcripts."""

import contextlib

import pytest

from . import cases_admin
from . import cases_cluster
from . import cases_connection
from . import cases_consumer_groups
from . import cases_delivery
from . import cases_fetch
from . import cases_fetch_waits
from . import cases_fields
from . import cases_group_migration
from . import cases_groups
from . import cases_metadata
from . import cases_options
from . import cases_produce
from . import cases_quotas
from . import cases_share_groups
from . import cases_streams_groups
from . import cases_transactions
from . import cases_waits
import wire
from .compare import differences
from .peer import Peer, TooSlow

MODULES = [cases_connection, cases_metadata, cases_produce, cases_fetch, cases_fetch_waits, cases_fields, cases_groups]
MODULES += [cases_consumer_groups, cases_admin, cases_options, cases_waits, cases_transactions, cases_cluster]
MODULES += [cases_delivery, cases_group_migration, cases_quotas]
MODULES += [cases_share_groups, cases_streams_groups]
CASES = {
    name: case
    for module in MODULES
    for name, case in vars(module).items()
    if callable(case) and getattr(case, "__module__", "") == module.__name__ and not name.startswith("_")
}

COORDINATOR_APIS = """FindCoordinator JoinGroup SyncGroup Heartbeat LeaveGroup OffsetCommit OffsetFetch OffsetDelete DescribeGroups
ListGroups DeleteGroups ConsumerGroupHeartbeat ConsumerGroupDescribe InitProducerId AddPartitionsToTxn AddOffsetsToTxn EndTxn
TxnOffsetCommit WriteTxnMarkers DescribeTransactions ListTransactions
ShareFetch ShareAcknowledge InitializeShareGroupState ReadShareGroupState WriteShareGroupState DeleteShareGroupState
ReadShareGroupStateSummary""".split()
COORDINATOR_MODULES = [cases_delivery, cases_groups, cases_consumer_groups, cases_transactions]
COORDINATOR_APIS += """ShareGroupHeartbeat ShareGroupDescribe DescribeShareGroupOffsets AlterShareGroupOffsets DeleteShareGroupOffsets
StreamsGroupHeartbeat StreamsGroupDescribe StreamsGroupTopologyDescriptionUpdate""".split()
COORDINATOR_MODULES += [cases_share_groups, cases_streams_groups]
# The API and the version of each step so far, such as "EndTxn v3".
SENT = set()
# The cases that were given up as too slow, and may have left a topic on only one of the brokers.
INTERRUPTED = set()


# A busy machine makes an answer late, never early: what differs in time alone is asked again.
ATTEMPTS = 3
# How much longer a case may take after `TooSlow`. Beside a build, one sync can take seconds.
SLOWNESS = (1, 3, 10)


def marked(name):
    return pytest.param(name, marks=[pytest.mark.on_clusters] if CASES[name].__module__ == cases_cluster.__name__ else [])


@pytest.mark.parametrize("name", [marked(name) for name in CASES])
def test_agrees(name, request, accepted):
    pair = request.getfixturevalue("clusters" if request.node.get_closest_marker("on_clusters") else "pair")
    for attempt in range(ATTEMPTS):
        transcripts = run_on_both(CASES[name], pair, f"{name}-{attempt}" if attempt else name)
        assert transcripts[1], "the case asked nothing"
        SENT.update(" ".join(label.split()[:2]) for label, _ in transcripts[1])
        found = [d for d in differences(*transcripts) if not is_leftover(name, d[0]) and not accepted.covers(name, d[0])]
        if not found or any(not path.endswith(".waited") for path, *_ in found):
            break
    report = "\n".join(
        f"  {path}\n      kafka {str(kafka)[:300]}\n      ours  {str(ours)[:300]}"
        for path, kafka, ours in found[:40]
    )
    assert not found, f"{len(found)} fields differ\n{report}"


def test_migration_agrees_under_each_policy(pair_with_policy):
    case = cases_group_migration.a_member_of_the_other_protocol_comes
    assert differences(*run_on_both(case, pair_with_policy, "migration")) == []


def is_leftover(name, path):
    """Whether a listing of all topics shows one of another case that was interrupted."""
    return any(f"topics.{other.replace('_', '-')}-" in path for other in INTERRUPTED - {name})


def run_on_both(case, pair, name):
    for slowness in SLOWNESS[:-1]:
        with contextlib.suppress(TooSlow):
            return [transcript(case, broker, name, slowness) for broker in pair]
        INTERRUPTED.add(case.__name__)
    return [transcript(case, broker, name, SLOWNESS[-1]) for broker in pair]


def transcript(case, broker, name, slowness):
    peer = Peer(broker, name if slowness == 1 else f"{name}-slow-{slowness}", slowness)
    try:
        case(peer)
    finally:
        peer.disconnect()
    return peer.transcript


@pytest.mark.sums_up
def test_groups_and_transactions_are_sent_in_every_version(request, pair):
    ran = {item.callspec.params["name"] for item in request.session.items if item.name.startswith("test_agrees")}
    modules = {module.__name__ for module in COORDINATOR_MODULES}
    if not ran >= {name for name, case in CASES.items() if case.__module__ in modules}:
        pytest.skip("not all cases of groups and transactions were chosen")
    served = {api["api_key"]: api for api in Peer(pair[0], "versions").quietly("ApiVersions", 0)["api_keys"]}
    for name in COORDINATOR_APIS:
        api = served[wire.APIS[name].key]
        assert {f"{name} v{version}" for version in range(api["min_version"], api["max_version"] + 1)} - SENT == set()


@pytest.mark.sums_up
def test_every_accepted_difference_is_still_one(request, accepted):
    """Runs last. A row of docs/contributing/responses.md that nothing needs is out of date."""
    ran = {item.callspec.params["name"] for item in request.session.items if item.name.startswith("test_agrees")}
    if ran != set(CASES) or request.config.getoption("--broker") != "ottla":
        return
    assert accepted.unused() == []
