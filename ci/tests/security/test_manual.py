"""The secured clients of docs/clients.md, as they stand."""

import os
import re
import subprocess
from pathlib import Path

import brokers
import kafka_jars

from .conftest import BINARY, ottla

PAGE = (brokers.ROOT / "docs/clients.md").read_text()
SECTION = PAGE.partition("\n## TLS and logins\n")[2].partition("\n## ")[0]


def test_java_and_librdkafka_log_in_as_the_manual_says(java, tmp_path):
    port = next(port for port in brokers.free_ports(20) if not any(brokers.answers_metadata(port + step) for step in (1, 2)))
    address = f"localhost:{port}"
    commands, java_properties, program, librdkafka_properties = re.findall(r"```\w+\n(.*?)```", SECTION.replace("localhost:9092", address), re.DOTALL)
    (tmp_path / "client.properties").write_text(java_properties)
    (tmp_path / "SecureHello.java").write_text(program)
    (tmp_path / "client.conf").write_text(librdkafka_properties)
    (tmp_path / "ottla").symlink_to(Path(BINARY).resolve())

    def run(*command):
        variables = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
        return subprocess.check_output(command, cwd=tmp_path, env=variables, text=True, timeout=400)

    printed = ottla("security", "init", "--node", address, cwd=tmp_path).stdout
    [start] = re.findall(r"^  ottla (--config .*)", printed, re.MULTILINE)
    with subprocess.Popen([BINARY, *start.split(), "--http", "off", "-D", "group.initial.rebalance.delay.ms=0"], cwd=tmp_path) as node:
        try:
            run("ottla", "cluster", "health", "--wait", "--command-config", "security/admin.properties")
            run("bash", "-ec", commands)

            assert run(*kafka_jars.java("tools", "SecureHello.java")).splitlines()[-1:] == ["hello"]
            assert run("kcat", "-F", "client.conf", "-C", "-t", "greetings", "-c", "1") == "hello\n"
            for file in ("client.properties", "client.conf"):
                assert run("ottla", "consume", "greetings", "-e", "--command-config", file) == "hello\n"
        finally:
            node.kill()
