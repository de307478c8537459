"""A real Prometheus on loopback, which scrapes nodes and evaluates alert rules every second."""

import json
import subprocess
import time
import urllib.parse
from collections.abc import Iterable
from pathlib import Path

import brokers
from commands import get, http_url

MONITORING = brokers.ROOT / "deploy/monitoring"


class Prometheus:
    def __init__(self, directory: Path, nodes: Iterable[brokers.Ottla], rules: Path = MONITORING / "alerts.yml") -> None:
        self.address = f"127.0.0.1:{brokers.free_port()}"
        targets = [str(http_url(node)).removeprefix("http://") for node in nodes]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(rules)],
            "scrape_configs": [{"job_name": "ottla", "static_configs": [{"targets": targets}]}],
        }
        (directory / "prometheus.yml").write_text(json.dumps(config))

        files = [f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/data"]
        self.process = subprocess.Popen(["prometheus", *files, f"--web.listen-address={self.address}"], stderr=subprocess.DEVNULL)

    def values(self, query: str) -> list[float]:
        status, text = get(f"http://{self.address}/api/v1/query?{urllib.parse.urlencode({'query': query})}")
        assert status in (None, 200, 503), f"{query}: {text}"
        return sorted(float(row["value"][1]) for row in json.loads(text)["data"]["result"]) if status == 200 else []

    def wait_for(self, query: str, *expected: float, seconds: float = 60) -> None:
        deadline = time.monotonic() + seconds
        while (found := self.values(query)) != list(expected):
            assert time.monotonic() < deadline, f"{query} is {found}"
            time.sleep(0.25)

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()
