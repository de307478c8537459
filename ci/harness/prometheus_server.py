"""A real Prometheus on loopback, which scrapes nodes and evaluates alert rules every second."""

import json
import subprocess
import time
import urllib.parse
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import brokers
from commands import get, http_url

MONITORING = brokers.ROOT / "deploy/monitoring"
RULES = MONITORING / "alerts.yml"


class Prometheus:
    def __init__(self, directory: Path, nodes: Iterable[brokers.Ottla], rules: Path = RULES, job: dict[str, object] | None = None) -> None:
        """`job` adds to the options of the scrape job, or replaces them."""
        self.address = f"127.0.0.1:{brokers.free_port()}"
        targets = [str(http_url(node)).removeprefix("http://") for node in nodes]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(rules)],
            "scrape_configs": [{"job_name": "ottla", "static_configs": [{"targets": targets}], **(job or {})}],
        }
        (directory / "prometheus.yml").write_text(json.dumps(config))

        files = [f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/data"]
        self.process = subprocess.Popen(["prometheus", *files, f"--web.listen-address={self.address}"], stderr=subprocess.DEVNULL)

    def series(self, query: str) -> list[dict[str, Any]] | None:
        """The rows of the result, or None while Prometheus does not answer."""
        status, text = get(f"http://{self.address}/api/v1/query?{urllib.parse.urlencode({'query': query})}")
        assert status in (None, 200, 503), f"{query}: {text}"
        return json.loads(text)["data"]["result"] if status == 200 else None

    def values(self, query: str) -> list[float]:
        return sorted(float(row["value"][1]) for row in self.series(query) or [])

    def wait_for(self, query: str, *expected: float, seconds: float = 60) -> None:
        deadline = time.monotonic() + seconds
        while (found := self.values(query)) != list(expected):
            assert time.monotonic() < deadline, f"{query} is {found}"
            time.sleep(0.25)

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()
