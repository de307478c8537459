"""Writes docs/metrics.md from the scrape of a node that uses every feature."""

import contextlib
import re
import tempfile
from pathlib import Path

import brokers
import pki
import shares
from clusters import wait_until
from commands import get, http_url, ottla
from mirrors import Mirror

PAGE = brokers.ROOT / "docs/metrics.md"
COMMAND = "ci/python ci/harness/metrics_page.py"
HEAD = f"""# Metrics

Generated from the `/metrics` of a node and of [a mirror](migrate.md#a-standby-cluster); `{COMMAND}` writes it. [Monitoring](monitoring.md) says which node reports what.
A metric appears when its feature is in use. Those that [clients push](monitoring.md#metrics-of-clients), `org_apache_kafka_*` and `kafka_client_*`, are not listed.
"""
# A metric stands in the first section whose pattern is in its name.
SECTIONS = {
    "The process of a mirror": "ottla_mirror_",
    "Object store and backup": "_remote|object_store|backup|restore",
    "Schemas": "ottla_schema_",
    "Queues": "_share",
    "Consumer groups and lag": "group",
    "Controller and quorum": "controller|raft|quorum|kafka_broker",
    "Disks and logs": "disk|fsync|kafka_log_",
    "Partitions and replication": "partition|replica",
    "Traffic and requests": "brokertopic|network|socket|request",
    "Security and quotas": "quota|certificate|refusals",
    "The node": "",
}
# Background work adds these, some time after the requests.
LATE = ["kafka_log_log_size", "kafka_server_brokertopicmetrics_remotelogsizebytes", "ottla_sharegroup_lag"]


class TlsNode(brokers.Ottla):
    """A node with a second listener, which has this keystore."""

    def __init__(self, directory: Path, keystore: Path, settings: dict[str, object]) -> None:
        super().__init__(directory, {"ssl.keystore.type": "PEM", "ssl.keystore.location": keystore, **settings})

    def command(self) -> list[str]:
        command = [str(part) for part in super().command()]
        listen = command.index("--listen") + 1
        command[listen] = f"PLAINTEXT://{command[listen]},SSL://localhost:0"
        return command


def use_features_and_scrape(node: brokers.Ottla) -> str:
    ottla(node, "quota", "set", "--user", "ANONYMOUS", "producer_byte_rate=10MiB")
    topic_id = shares.create_topic(node, "orders", configs={"remote.storage.enable": "true"})
    ottla(node, "produce", "orders", stdin="a\nb\n")
    ottla(node, "group", "seek", "billing", "--topic", "orders", "--to", "start")
    shares.reset(node, "packers", "orders")
    member = shares.Member(node, "packers", topic_id)
    member.fetch()

    url = f"{http_url(node)}/metrics"
    wait_until(lambda: all(f"\n{name}{{" in get(url)[1] for name in LATE))
    return get(url)[1]


def mirror_and_scrape(home: Path, source: brokers.Ottla) -> str:
    address = f"127.0.0.1:{brokers.free_port()}"
    url = f"http://{address}/metrics"
    copy = brokers.Ottla(home / "copy", {"offsets.topic.num.partitions": 1})
    with contextlib.ExitStack() as stack:
        stack.callback(copy.discard)
        mirror = Mirror(home, source.address, copy.start().address).start("orders", "--metrics", address)
        stack.callback(mirror.discard)
        mirror.wait_until("a lag", lambda: "\nottla_mirror_lag_offsets " in (get(url)[1] or ""))
        return get(url)[1]


def page(scrape: str) -> str:
    rows: dict[str, list[str]] = {title: [] for title in SECTIONS}
    for name, meaning, kind, series in re.findall(r"# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n((?:\w.*\n)+)", scrape):
        labels = dict.fromkeys(re.findall(r'[{,](\w+)="', series))
        title = next(title for title, pattern in SECTIONS.items() if re.search(pattern, name))
        rows[title].append(f"| `{name}` | {kind} | {', '.join(labels)} | {meaning} |\n")

    table = "| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n"
    return HEAD + "".join(f"\n## {title}\n\n{table}{''.join(sorted(rows[title]))}" for title in reversed(SECTIONS))


def generate() -> str:
    with tempfile.TemporaryDirectory(prefix="metrics-") as home:
        settings: dict[str, object] = {
            "http.listener": "127.0.0.1:0",
            "object.store.url": f"file://{home}/store",
            "backup.enable": "true",
            "remote.log.manager.task.interval.ms": 200,
            "offsets.topic.num.partitions": 1,
            "share.coordinator.state.topic.num.partitions": 1,
        }
        node = TlsNode(Path(home, "node"), pki.make(Path(home), "CN=node").pem, settings)
        try:
            of_node = use_features_and_scrape(node.start())
            return page(of_node + mirror_and_scrape(Path(home), node))
        finally:
            node.discard()


if __name__ == "__main__":
    PAGE.write_text(generate())
