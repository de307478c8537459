"""The checks of an ordinary life fail when they should."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from ledger import Partition, Record, Sent, check_partition
from quiet_life import AlertWatch, check_no_error_lines, check_no_leftover_directories

OLD, ABORTED, NEW = (Record("writer", serial, b"key", b"value") for serial in range(3))
SENT = [Sent(Partition("t", 0), record, record != ABORTED, record.serial) for record in (OLD, ABORTED, NEW)]


@pytest.mark.parametrize(
    ("read", "is_compacted", "complaint"),
    [
        ({2: NEW}, False, "offset 0 is lost"),
        ({0: OLD}, True, "offset 2 is lost"),
        ({0: OLD, 1: ABORTED, 2: NEW}, False, "aborted"),
        ({0: OLD, 2: NEW._replace(value=b"other")}, False, "never sent"),
        ({0: OLD, 2: NEW, 3: NEW}, False, "doubled"),
        ({0: OLD, 3: NEW}, False, "acknowledged as 2"),
    ],
)
def test_a_wrong_partition_fails(read, is_compacted, complaint):
    with pytest.raises(AssertionError, match=complaint):
        check_partition("t-0", SENT, read, 0, is_compacted=is_compacted)


@pytest.mark.parametrize("line", ['{"level":"ERROR","message":"broken"}', "2026-01-01T00:00:00Z ERROR broken", "thread 'broken' panicked at a.rs"])
def test_an_error_line_fails_unless_it_is_expected(tmp_path, line):
    log = tmp_path / "log"
    log.write_text(f"2026-01-01T00:00:00Z  INFO refused with KAFKA_STORAGE_ERROR \n{line}\n")

    check_no_error_lines([log], expected=["broken"])
    with pytest.raises(AssertionError, match="1 ERROR lines"):
        check_no_error_lines([log])


@pytest.mark.parametrize("name", ["own-0", "moved-0", "deleted-0", "own-0.1234-stray", "own-0.1234-future"])
def test_a_leftover_directory_fails(tmp_path, name):
    log_dirs = {1: [tmp_path / "first", tmp_path / "second"]}
    replicas = {"own-0": [1, 2], "moved-0": [2]}
    (tmp_path / "first/own-0").mkdir(parents=True)
    (tmp_path / "second/__cluster_metadata-0").mkdir(parents=True)
    check_no_leftover_directories(log_dirs, replicas, seconds=0)

    (tmp_path / "second" / name).mkdir()
    with pytest.raises(AssertionError, match=f"second/{name}"):
        check_no_leftover_directories(log_dirs, replicas, seconds=0)


def test_an_alert_of_damage_fails_although_it_has_ended_before_it_fired(tmp_path, request):
    samples = ["ottla_ready 1", "kafka_controller_kafkacontroller_activecontrollercount 1", 'ottla_trouble{kind="compaction_failing"} 1']

    class Node(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/plain; version=0.0.4")
            self.end_headers()
            self.wfile.write("".join(f"{sample}\n" for sample in samples).encode())

    server = HTTPServer(("127.0.0.1", 0), Node)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    request.addfinalizer(server.shutdown)
    alerts = AlertWatch(tmp_path, [f"http://127.0.0.1:{server.server_port}"])
    request.addfinalizer(alerts.stop)

    alerts.wait_for('count(ALERTS{alertname="OttlaCompactionFails"})', 1)
    samples.pop()
    with pytest.raises(AssertionError, match="false alerts:\n.*OttlaCompactionFails"):
        alerts.check_no_false_alerts()
