"""What programs rely on: flags, variables, options, API versions, exit codes and JSON. The release says what these are."""

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import brokers
import clusters
import pytest
from confluent_kafka import Consumer

from . import builds, stored
from .builds import RELEASED, TODAY


def commands(binary: str, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    yield path
    listed = re.search(r"^Commands:\n((?:  .*\n)+)", builds.output(binary, *path, "--help"), re.MULTILINE)
    for name in re.findall(r"^  (\S+)", listed[1] if listed else "", re.MULTILINE):
        if name != "help":
            yield from commands(binary, (*path, name))


def flags(binary: str, path: tuple[str, ...]) -> set[tuple[str, str]]:
    """Each flag with each thing that its help promises: a short form, a value or none, a variable, possible values."""
    found = set()
    text = builds.output(binary, *path, "-h")
    for entry in re.findall(r"^ {2,6}(-.*(?:\n {8,}.*)*)", text, re.MULTILINE):
        head = re.split(r"\s{2,}", entry)[0]
        names = re.findall(r"(?<![\w<-])--?\w[\w-]*", head)
        kind = "optional value" if "[=" in head else "value" if "<" in head else "no value"
        possible = re.search(r"\[possible values: (.*?)\]", entry)
        facts = [*names, kind, *re.findall(r"\[env: (\w+)", entry), *(possible[1].split(", ") if possible else [])]
        found |= {(name, fact) for name in names for fact in facts}
    return found


def test_every_command_keeps_its_flags() -> None:
    promised = {path: flags(RELEASED, path) for path in commands(RELEASED)}
    assert {("-b", "OTTLA_BROKERS"), ("--compression", "zstd"), ("-Z", "no value")} <= promised[("produce",)]
    for path, before in promised.items():
        assert before - flags(TODAY, path) == set(), path


# Only the cluster may set these options. The release refuses them in a file, too.
CLUSTER_FACTS = {"object.store.compare.records", "restore.producer.id.min"}


def options(broker: brokers.Ottla, resource_type: int, name: str) -> dict[str, dict[str, Any]]:
    resource = {"resource_type": resource_type, "resource_name": name, "configuration_keys": None}
    [result] = clusters.ask(broker, "DescribeConfigs", 4, {"resources": [resource]})["results"]
    return {option["name"]: option for option in result["configs"]}


def api_versions(broker: brokers.Ottla) -> set[tuple[int, int]]:
    apis = clusters.ask(broker, "ApiVersions", 0, {})["api_keys"]
    return {(api["api_key"], version) for api in apis for version in range(api["min_version"], api["max_version"] + 1)}


def test_options_and_api_versions_stay(released: brokers.Ottla) -> None:
    builds.output(RELEASED, "topic", "create", "t", "-b", released.address)
    # With the port that it was given, the listener is the same at the next start.
    released.stop()
    released.start()
    resources = [(4, "1"), (2, "t")]
    before, versions = [options(released, *resource) for resource in resources], api_versions(released)
    assert len(before[0]) > 100 and len(before[1]) > 20 and len(versions) > 100
    released.stop()
    released.binary = TODAY
    released.start()
    assert versions - api_versions(released) == set()
    for resource, promised in zip(resources, before, strict=True):
        now = options(released, *resource)
        for name, old in promised.items():
            assert (now[name]["value"], now[name]["config_type"]) == (old["value"], old["config_type"]), name
            assert old["read_only"] or not now[name]["read_only"], f"{name} is no longer dynamic"
    released.stop()

    values = {name: option["value"] for name, option in before[0].items() if option["value"] is not None}
    file = released.directory / "all.properties"
    file.write_text("".join(f"{name}={value}\n" for name, value in values.items() if name not in CLUSTER_FACTS))
    released.launcher = ("env", f"OTTLA_CONFIG={file}", "OTTLA_STRICT_CONFIG=true")
    released.start().stop()


def shape(value: Any, path: str = "") -> set[tuple[str, str]]:
    """The paths of a JSON value with their types. A null promises only that the field is there."""
    found = {(path, "present")}
    if isinstance(value, dict):
        found.update(*(shape(inner, f"{path}.{key}") for key, inner in value.items()))
    elif isinstance(value, list):
        found.update(*(shape(inner, f"{path}[]") for inner in value))
    return found if value is None else found | {(path, type(value).__name__)}


def is_within(old: Any, new: Any) -> bool:
    """Whether `new` has the values of `old`. Objects may have more fields."""
    if isinstance(old, dict):
        return isinstance(new, dict) and all(key in new and is_within(value, new[key]) for key, value in old.items())
    if isinstance(old, list):
        return isinstance(new, list) and len(old) == len(new) and all(map(is_within, old, new))
    return bool(old == new)


# Commands whose values do not depend on the time, and then those of which only the shape is compared.
STEADY = [
    "topic list",
    "consume t -p 0 -e",
    "config get --topic t",
    "config get --broker 1 num.partitions",
    "group lag idle",
    "group seek idle --to start --dry-run",
]
CHANGING = ["cluster describe", "cluster health", "topic describe t", "group list", "group describe live", "group lag live"]


def printed(broker: brokers.Ottla) -> dict[str, list[Any]]:
    """The JSON of a broker and of its own command line."""
    member = Consumer({**stored.client(broker.address), "group.id": "live", "auto.offset.reset": "earliest"})
    try:
        member.subscribe(["t"])
        clusters.wait_until(lambda: member.poll(0.05) is not None or member.assignment(), builds.SECONDS_MAX)
        texts = {
            line: builds.output(broker.binary, *line.split(), "-b", broker.address, "--json")
            for line in STEADY + CHANGING
        }
    finally:
        member.close()
    texts["ports file"] = broker.ports_file.read_text()
    texts["ready"] = [line for line in broker.log.read_text().splitlines() if '"message":"ready"' in line][-1]
    return {name: [json.loads(line) for line in text.splitlines()] for name, text in texts.items()}


def test_json_keeps_its_fields(released: brokers.Ottla) -> None:
    at = ("-b", released.address)
    builds.output(RELEASED, "topic", "create", "t", "-p", 2, "-c", "retention.ms=1d", *at)
    builds.output(RELEASED, "produce", "t", "-p", 0, "-K", ":", "-H", "h=v", *at, stdin="a:1\nb:2\n")
    builds.output(RELEASED, "consume", "t", "-g", "idle", "-c", 1, *at)
    builds.output(RELEASED, "consume", "t", "-g", "live", "-e", *at)
    before = printed(released)
    # Only an unoptimized binary has this warning, and CI builds the release without optimization.
    before["ready"][0].pop("build", None)
    released.stop()
    released.binary = TODAY
    after = printed(released.start())
    for name, old in before.items():
        assert old, f"{name} prints nothing"
        assert shape(old) - shape(after[name]) == set(), name
        assert name not in STEADY or is_within(old, after[name]), (name, old, after[name])


# The exit code, and a command line. {at} is a running broker, {data} its directory, {stopped} that of a stopped one,
# {new} a new one, {file} a file and {closed} an address without a broker.
EXITS = [
    (0, "topic create t --if-not-exists -b {at}"),
    (0, "topic delete none --if-exists -y -b {at}"),
    (0, "storage info -D log.dirs={stopped}"),
    (1, "topic create wide -r 2 -b {at}"),
    (2, "--no-such-flag"),
    (2, "config set --topic t retention.ms=5m -b {at}"),
    (3, "topic describe none -b {at}"),
    (3, "group lag none -b {at}"),
    (3, "config get --topic t no.such.option -b {at}"),
    (4, "topic create t -b {at}"),
    (4, "--listen {at} --data-dir {new}"),
    (5, "topic list -b {closed} --timeout 1s"),
    (7, "topic create t u -b {at}"),
    (65, "--listen 127.0.0.1:0 --data-dir {stopped} --cluster-id other"),
    (65, "--listen 127.0.0.1:0 --data-dir {stopped} --node-id 2"),
    (74, "--listen 127.0.0.1:0 --data-dir {file}/data"),
    (75, "--listen 127.0.0.1:0 --data-dir {data}"),
    (78, "--listen 127.0.0.1:0 --data-dir {new} -D num.partitions=none"),
    (78, "--listen 127.0.0.1:0 --data-dir {new} -D num.partition=1 --strict-config"),
    (78, "--listen 127.0.0.1:0 --data-dir {new} -D authorizer.class.name=a.B"),
    (78, "--listen 127.0.0.1:0 --data-dir {new} --config {new}/none.toml"),
]


@pytest.mark.parametrize("binary", [RELEASED, TODAY], ids=["released", "today"])
def test_exit_codes_stay(binary: str, tmp_path: Path) -> None:
    """The release passes it too, or the table is wrong."""
    running, stopped = (brokers.Ottla(tmp_path / name, builds.OPTIONS, binary) for name in ["running", "stopped"])
    try:
        stopped.start().stop()
        running.start()
        places = {"at": running.address, "data": running.data, "stopped": stopped.data, "new": tmp_path / "new"}
        places |= {"file": running.log, "closed": f"127.0.0.1:{brokers.free_port()}"}
        for code, line in EXITS:
            done = builds.run(binary, *(word.format(**places) for word in shlex.split(line)))
            assert done.returncode == code, f"{line}: {done.stderr}"
    finally:
        running.discard()
        stopped.discard()


KRAFT = """process.roles=broker,controller
node.id=1
controller.quorum.voters=1@localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
controller.listener.names=CONTROLLER
group.consumer.assignors=org.apache.kafka.coordinator.group.assignor.RangeAssignor
"""


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"node.id": 5},
        {"inter.broker.listener.name": "BROKER"},
        {"controller.quorum.bootstrap.servers": "localhost:9093"},
    ],
    ids=str,
)
def test_kafkas_file_with_flags_serves_as_one_node(settings: dict[str, object], tmp_path: Path) -> None:
    """As before there were clusters, once it is formatted. The file is from Windows, and the variables are from a template."""
    file = tmp_path / "server.config"
    file.write_bytes(KRAFT.replace("\n", "\r\n").encode("utf-16"))
    broker = brokers.Ottla(tmp_path / "node", settings, TODAY)
    empty = ["OTTLA_CLUSTER_ID=", "OTTLA_LOG_FORMAT=", "OTTLA_SHUTDOWN_GRACE=", "CLUSTER_ID=", "KAFKA_NODE_ID="]
    broker.launcher = ("env", f"OTTLA_CONFIG={file}", "OTTLA_STRICT_CONFIG=1", "OTTLA_PORT=tcp://a:1", *empty)
    try:
        builds.output(TODAY, "storage", "format", "-t", brokers.CLUSTER_ID, "--data-dir", broker.data, f"-Dnode.id={settings.get('node.id', 1)}")
        for expected in ["a\n", "a\na\n"]:
            broker.start()
            builds.output(TODAY, "produce", "t", "-b", broker.address, stdin="a\n")
            assert builds.output(TODAY, "consume", "t", "-e", "-b", broker.address) == expected
            broker.stop()
    finally:
        broker.discard()
