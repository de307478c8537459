"""What a node tells systemd. A socket and a file stand for it here; ci/tests/platforms has the real one."""

import json
import os
import socket
import subprocess

import brokers
import pytest
from commands import BINARY


@pytest.mark.parametrize("is_journal", [True, False])
def test_lines_have_priorities_only_in_the_journal(tmp_path, is_journal):
    log = tmp_path / "log"
    with open(log, "wb") as file:
        stream = os.stat(log if is_journal else tmp_path)
        command = [BINARY, "--listen=127.0.0.1:0", "--http=off", "-Dno.such.option=1", f"--data-dir={log}/data"]
        variables = {"JOURNAL_STREAM": f"{stream.st_dev}:{stream.st_ino}"}
        subprocess.run(command, env=variables, stderr=file, check=False, timeout=120)

    warning, *_, error = log.read_text().splitlines()
    if is_journal:
        assert warning.startswith("<4>") and error.startswith("<3>")
        warning, error = warning[3:], error[3:]
    assert json.loads(warning)["level"] == "WARN" and error.startswith("error: ")


def test_the_status_says_why_a_start_waits(tmp_path):
    client, own, absent = brokers.free_ports(3)
    variables = {
        "NOTIFY_SOCKET": str(tmp_path / "notify"),
        "OTTLA_CLUSTER_ID": brokers.CLUSTER_ID,
        "OTTLA_PROCESS_ROLES": "broker,controller",
        "OTTLA_LISTENERS": f"PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{own}",
        "OTTLA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "OTTLA_CONTROLLER_QUORUM_VOTERS": f"1@127.0.0.1:{own},2@127.0.0.1:{absent}",
    }
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(variables["NOTIFY_SOCKET"])
        manager.settimeout(60)

        with subprocess.Popen([BINARY, "--node-id=1", "--http=off"], cwd=tmp_path, env=variables) as node:
            try:
                status = b""
                while b"cannot reach controller 2" not in status:
                    status = manager.recv(4096)
                    assert status.startswith(b"STATUS=starting: ")
            finally:
                node.kill()
