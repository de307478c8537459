"""Every option of every kind of resource, with good and bad values, by every way to set one."""

import time

from brokers import ROOT

TOPIC, BROKER, LOGGER, METRICS, GROUP = 2, 4, 8, 16, 32
SET, DELETE, APPEND, SUBTRACT = range(4)
NUMBERS = (
    " x -3 -2 -1 0 1 2 4 7 10 17 100 5000 15000 45000 60000 1048577 2147483647 2147483648 9223372036854775808 1.5"
).split(" ") + [" 7 ", "+7"]
# The values that are tried, by Kafka's type of the option.
VALUES = {
    "boolean": ["", "x", "true", " FALSE "],
    "int": NUMBERS,
    "short": NUMBERS,
    "long": NUMBERS,
    "double": [*NUMBERS, "0.5", "1e3"],
    "string": ["", "x"],
    "class": ["", "x"],
    "password": ["x"],
    "list": ["", "x", "x,x", "x,,y", ",", "compact", "delete, compact", "delete,delete", "delete,", "0:1", "0:1,1:1"]
    + ["0:1,*", "0:x", "*"],
}
WORDS = {
    "compression.type": ["gzip", "GZIP", "none", "producer"],
    "message.timestamp.type": ["LogAppendTime", "createtime"],
    "log.message.timestamp.type": ["LogAppendTime", "createtime"],
    "share.auto.offset.reset": ["earliest", "Latest", "none"]
    + [f"by_duration:{text}" for text in ("PT1H", "P1DT2H", "PT0S", "", "P", "-PT1H", "P1Y", "1H")],
    "share.isolation.level": ["read_committed", "READ_COMMITTED"],
    "streams.assignor.name": ["sticky", "highly_available"],
    "errors.deadletterqueue.topic.name": ["__x", "dead"],
    "match": ["client_id=x", "client_id=[", "client_id", "client_id=", "=x", "id=x", "client_id=a=b"]
    + ["client_id=a.*, client_source_port=9"],
    "interval.ms": ["99", "3600000", "3600001"],
    "max.connections.per.ip.overrides": ["127.0.0.1:5", "127.0.0.1", "127.0.0.1:x", "::1:5", "[::1]:5"],
}

def _options(entity):
    """Name, type, and whether it changes while a broker runs, of every option that Kafka describes."""
    rows = (ROOT / "tests/golden/configs-4.4.0.tsv").read_text().splitlines()[1:]
    rows = [row.split("\t") for row in rows]
    return [(name, kind, entity != "broker" or dynamic == "yes") for of, name, kind, dynamic, *_ in rows if of == entity]


def _alter(peer, kind, resource, key, operation, value, validate_only=True):
    config = {"name": key, "config_operation": operation, "value": value}
    resources = [{"resource_type": kind, "resource_name": resource, "configs": [config]}]
    [answer] = peer.connect().ask(
        "IncrementalAlterConfigs", 1, {"resources": resources, "validate_only": validate_only}
    )["responses"]
    return answer["error_code"]


def _every_option(peer, entity, kind, resource):
    """Only tried, not set: an option that is set changes what others may be."""
    for key, type_, is_dynamic in _options(entity):
        codes = {}
        values = VALUES[type_] + WORDS.get(key, []) if is_dynamic else ["1"]
        for value in values:
            codes[f"set {value!r}"] = _alter(peer, kind, resource, key, SET, value)
        if is_dynamic:
            for value in VALUES["list"] if type_ == "list" else ["1"]:
                codes[f"append {value!r}"] = _alter(peer, kind, resource, key, APPEND, value)
                codes[f"subtract {value!r}"] = _alter(peer, kind, resource, key, SUBTRACT, value)
        codes["delete"] = _alter(peer, kind, resource, key, DELETE, None)
        peer.record(f"{entity} {key}", codes)


def every_option_of_topics(peer):
    topic = peer.create()
    _every_option(peer, "topic", TOPIC, topic)


def every_option_of_a_broker(peer):
    _every_option(peer, "broker", BROKER, "1")


def every_option_of_all_brokers(peer):
    _every_option(peer, "broker", BROKER, "")


def every_option_of_client_metrics(peer):
    _every_option(peer, "client_metrics", METRICS, "subscription")


def every_option_of_groups(peer):
    _every_option(peer, "group", GROUP, "group")


def every_option_by_the_older_request(peer):
    """AlterConfigs, and for topics CreateTopics."""
    topic = peer.create()
    for entity, kind, resource in [
        ("topic", TOPIC, topic),
        ("broker", BROKER, "1"),
        ("client_metrics", METRICS, "m"),
        ("group", GROUP, "g"),
    ]:
        for key, type_, is_dynamic in _options(entity):
            codes = {}
            for value in VALUES[type_][:4] + WORDS.get(key, []) if is_dynamic else ["1"]:
                configs = [{"name": key, "value": value}]
                resources = [{"resource_type": kind, "resource_name": resource, "configs": configs}]
                asked = {"resources": resources, "validate_only": True}
                [answer] = peer.connect().ask("AlterConfigs", 2, asked)["responses"]
                codes[f"alter {value!r}"] = answer["error_code"]
                if kind == TOPIC:
                    created = {"num_partitions": 1, "replication_factor": 1, "configs": configs}
                    asked = {"topics": [{"name": peer.name("new"), **created}], "validate_only": True}
                    [answer] = peer.connect().ask("CreateTopics", 7, {**asked, "timeout_ms": 10_000})["topics"]
                    codes[f"create {value!r}"] = answer["error_code"]
            peer.record(f"{entity} {key}", codes)


def _described(peer, kind, resource, key):
    asked = [{"resource_type": kind, "resource_name": resource, "configuration_keys": [key]}]
    [result] = peer.quietly("DescribeConfigs", 4, resources=asked, include_synonyms=True)["results"]
    return result["configs"]


def _set_and_describe(peer, entity, kind, resource, value_of):
    """What is set is shown, with where it comes from, until it is removed."""
    for key, type_, is_dynamic in _options(entity):
        value = value_of.get(key, {"boolean": "true", "list": "", "string": "x"}.get(type_))
        if not is_dynamic or value is None:
            continue
        code = _alter(peer, kind, resource, key, SET, value, validate_only=False)
        for _ in range(100 if code == 0 else 1):
            shown = _described(peer, kind, resource, key)
            if shown and shown[0]["config_source"] not in (4, 5):
                break
            time.sleep(0.02)
        peer.record(f"{entity} {key} set to {value!r}", {"error_code": code, "configs": shown if code == 0 else []})
        _alter(peer, kind, resource, key, DELETE, None, validate_only=False)


def options_of_groups_are_shown(peer):
    numbers = {"consumer.heartbeat.interval.ms": " 6000 ", "share.delivery.count.limit": "7"}
    words = {"share.isolation.level": "read_committed", "share.auto.offset.reset": "earliest"}
    _set_and_describe(peer, "group", GROUP, peer.name(), {**numbers, **words, "streams.assignor.name": "sticky"})


def options_of_client_metrics_are_shown(peer):
    values = {"interval.ms": " 5000 ", "match": "client_id=a , client_id=b", "metrics": "a,b"}
    _set_and_describe(peer, "client_metrics", METRICS, peer.name(), values)


def options_of_brokers_are_shown(peer):
    """One that is honoured, one that is kept, one that nobody knows."""
    for resource in ("1", ""):
        for key, value in [
            ("log.segment.bytes", "2000000"),
            ("log.cleaner.threads", "2"),
            ("num.io.threads", "9"),
            ("unclean.leader.election.enable", "true"),
            ("leader.replication.throttled.rate", "7"),
            ("no.such.option", "1"),
        ]:
            code = _alter(peer, BROKER, resource, key, SET, value, validate_only=False)
            for _ in range(100):
                shown = _described(peer, BROKER, resource, key)
                # Kafka tells where a value comes from a moment before the value counts.
                if shown and (shown[0]["value"] or value).strip().lower() == value.strip().lower():
                    break
                time.sleep(0.02)
            peer.record(f"{resource!r} {key}", {"error_code": code, "configs": shown})
            _alter(peer, BROKER, resource, key, DELETE, None, validate_only=False)


def lists_grow_and_shrink(peer):
    for key, *steps in [
        ("cleanup.policy", (SUBTRACT, "delete"), (APPEND, "compact"), (SUBTRACT, "compact"), (APPEND, "delete")),
        ("cleanup.policy", (APPEND, ""), (APPEND, ","), (APPEND, "compact"), (SUBTRACT, ""), (SUBTRACT, "delete,compact")),
        ("cleanup.policy", (SET, ""), (APPEND, "delete"), (APPEND, "delete,delete"), (SUBTRACT, "delete,delete")),
        ("leader.replication.throttled.replicas", (APPEND, "0:1"), (APPEND, "1:1,0:1"), (APPEND, "*"), (SUBTRACT, "0:1")),
        ("leader.replication.throttled.replicas", (SET, "*"), (APPEND, "0:1"), (SUBTRACT, "*"), (SUBTRACT, "9:9")),
    ]:
        topic = peer.create(peer.name(f"{len(peer.transcript)}"))
        for operation, value in steps:
            code = _alter(peer, TOPIC, topic, key, operation, value, validate_only=False)
            time.sleep(0.1)
            shown = [config["value"] for config in _described(peer, TOPIC, topic, key)]
            peer.record(f"{key} {operation} {value!r}", {"error_code": code, "value": shown})


def options_that_must_agree(peer):
    topic = peer.create(min_compaction_lag_ms=100)
    for note, kind, resource, *pairs in [
        ("shorter than the least", TOPIC, topic, ("max.compaction.lag.ms", "50")),
        ("both", TOPIC, topic, ("max.compaction.lag.ms", "50"), ("min.compaction.lag.ms", "50")),
        ("another", TOPIC, topic, ("retention.ms", "50")),
        ("nobody may connect", BROKER, "1", ("max.connections.per.ip", "0")),
        ("one may", BROKER, "1", ("max.connections.per.ip", "0"), ("max.connections.per.ip.overrides", "127.0.0.1:5")),
        ("good and bad", BROKER, "1", ("message.max.bytes", "5"), ("num.io.threads", "x")),
        ("good and fixed", BROKER, "", ("message.max.bytes", "5"), ("node.id", "5")),
    ]:
        configs = [{"name": key, "config_operation": SET, "value": value} for key, value in pairs]
        resources = [{"resource_type": kind, "resource_name": resource, "configs": configs}]
        peer.ask("IncrementalAlterConfigs", 1, note, resources=resources, validate_only=True)


def loggers(peer):
    for resource in ("1", "", "9", "x"):
        for key, operation, value in [("no.such.logger", SET, "INFO"), ("no.such.logger", DELETE, None)]:
            code = _alter(peer, LOGGER, resource, key, operation, value)
            peer.record(f"{resource!r} {key} {operation}", {"error_code": code})


def describe_configs_without_a_name(peer):
    for kind in (LOGGER, METRICS, GROUP):
        asked = [{"resource_type": kind, "resource_name": "", "configuration_keys": None}]
        peer.ask("DescribeConfigs", 4, f"kind {kind}", resources=asked)
