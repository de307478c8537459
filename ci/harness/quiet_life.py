"""What a cluster without damage must never show: an ERROR line, a false alert, a leftover directory.

No verdict depends on the speed of the machine. Each thing is either forbidden at all times, or must
end once the cluster is left alone.
"""

import json
import re
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path

from prometheus_server import Prometheus

SETTLE_SECONDS_MAX = 180

# The alerts whose conditions are true for a while when a node restarts or a replica moves.
TRANSIENT_ALERTS = {
    "OttlaNodeDown",
    "OttlaNotReady",
    "OttlaNoActiveController",
    "OttlaOfflinePartitions",
    "OttlaUnderMinIsr",
    "OttlaUnderReplicated",
    "OttlaBackupBehind",
    "OttlaConsumerLag",
}
# The transient alerts that must end before they fire, because writes fail meanwhile.
OUTAGE_ALERTS = "OttlaOfflinePartitions|OttlaUnderMinIsr"
# The alerts that tell the truth about a busy or full test machine.
MACHINE_ALERTS = {"OttlaSlowDisk", "OttlaBusy", "OttlaDiskFillsUp"}

ERROR_LINE = re.compile(r'^(\S+ +)?ERROR |"level":"(?i:error)"|panicked at')
METADATA_LOG = "__cluster_metadata-0"


def check_no_error_lines(logs: Iterable[Path], expected: Collection[str] = ()) -> None:
    """`expected` has parts of the lines that report damage which the test itself has done."""
    errors = []
    for log in logs:
        lines = log.read_text(errors="replace").splitlines()
        assert lines, f"{log} is empty, so the node logs somewhere else"

        errors += [f"{log}: {line}" for line in lines if ERROR_LINE.search(line) and not any(part in line for part in expected)]

    assert not errors, f"{len(errors)} ERROR lines, first:\n" + "\n".join(errors[:10])


def check_no_leftover_directories(
    log_dirs: Mapping[int, Collection[Path]],
    replicas: Mapping[str, Collection[int]],
    seconds: float = SETTLE_SECONDS_MAX,
) -> None:
    """Waits until each node has at most one directory for each of its replicas, and no other.

    `log_dirs` is by node id. `replicas` has the nodes of each partition, also of the internal
    topics: {"orders-0": [1, 2]}. Deleted logs stay for `log.segment.delete.delay.ms`.
    """

    def leftovers() -> list[str]:
        found = []
        for node, roots in log_dirs.items():
            unseen = {METADATA_LOG} | {partition for partition, nodes in replicas.items() if node in nodes}
            for directory in (path for root in roots for path in root.iterdir() if path.is_dir()):
                if directory.name not in unseen:
                    found.append(str(directory))
                unseen.discard(directory.name)

        return found

    wait_until_none(leftovers, "directories are left over", seconds)


class AlertWatch(Prometheus):
    """A Prometheus with the shipped rules. The caller must `stop` it.

    A test ends before most rules would fire, so a pending alert counts as well.
    """

    def __init__(self, directory: Path, urls: Iterable[str], access: dict[str, object] | None = None) -> None:
        """`urls` are the nodes' HTTP listeners. `access` has the job's options for TLS and for the login."""
        directory.mkdir(parents=True, exist_ok=True)
        self.targets_file = directory / "targets.json"
        self.watch(urls)

        job: dict[str, object] = {
            "file_sd_configs": [{"files": [str(self.targets_file)], "refresh_interval": "1s"}],
            # The interval also limits how long a scrape of a busy node may take.
            "scrape_interval": "3s",
            "scrape_timeout": "3s",
            **(access or {}),
        }
        super().__init__(directory, [], job=job)

    def watch(self, urls: Iterable[str]) -> None:
        """Replaces the list of nodes, as an operator does when the cluster grows or shrinks."""
        schemes = {address: scheme for scheme, address in (url.split("://") for url in urls)}
        self.instances = set(schemes)

        draft = self.targets_file.with_suffix(".new")
        draft.write_text(json.dumps([{"targets": [address], "labels": {"__scheme__": scheme}} for address, scheme in schemes.items()]))
        draft.replace(self.targets_file)

    def check_no_false_alerts(self, expected: Collection[str] = (), seconds: float = SETTLE_SECONDS_MAX) -> None:
        """Call it when the cluster is whole: all alerts must end, and only transient ones have begun.

        `expected` names further alerts that the test has given a reason for. They must end, too.
        """
        called_at = time.time()

        def unsettled() -> list[str]:
            # Silence counts only if the rules have seen a scrape of each node since this call.
            scraped = self.series(f"ottla_ready == 1 and timestamp(ottla_ready offset 2s) > {called_at}") or []
            missing = self.instances - {row["metric"]["instance"] for row in scraped}
            return [f"{instance} is not scraped, or not ready" for instance in sorted(missing)] or self.alerts("ALERTS", MACHINE_ALERTS)

        wait_until_none(unsettled, "alerts do not end", seconds)

        false_alerts = self.alerts("count_over_time(ALERTS[1w])", {*MACHINE_ALERTS, *TRANSIENT_ALERTS, *expected})
        false_alerts += self.alerts(f'count_over_time(ALERTS{{alertname=~"{OUTAGE_ALERTS}",alertstate="firing"}}[1w])', expected)
        assert not false_alerts, "false alerts:\n" + "\n".join(false_alerts)

    def alerts(self, query: str, ignored: Collection[str]) -> list[str]:
        rows = self.series(query)
        assert rows is not None, "Prometheus does not answer"

        return [json.dumps(row["metric"]) for row in rows if row["metric"]["alertname"] not in ignored]


def wait_until_none(findings: Callable[[], list[str]], complaint: str, seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while found := findings():
        assert time.monotonic() < deadline, f"{complaint} after {seconds} s:\n" + "\n".join(found)
        time.sleep(0.5)
