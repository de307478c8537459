"""Writes docs/metrics.md from the scrape of a node that uses every feature."""

import re
import tempfile
from pathlib import Path

import brokers
import pki
import shares
from clusters import wait_until
from commands import get, http_url, ottla

PAGE = brokers.ROOT / "docs/metrics.md"
COMMAND = "ci/python ci/harness/metrics_page.py"
HEAD = f"""# Metrics

Generated from a node's `/metrics`; `{COMMAND}` writes it. [Monitoring](monitoring.md) says which node reports what.
A metric appears when its feature is in use. Those that [clients push](monitoring.md#metrics-of-clients), `org_apache_kafka_*` and `kafka_client_*`, are not listed.
"""
# A metric stands in the first section whose pattern is in its name.
SECTIONS = {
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
            return page(use_features_and_scrape(node.start()))
        finally:
            node.discard()


if __name__ == "__main__":
    PAGE.write_text(generate())
