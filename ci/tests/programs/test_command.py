"""`ottla chaos` and `ottla dev` with commands and files as people give them."""

import json
import os
import signal
import subprocess
import time
import uuid
from pathlib import Path
from xml.etree import ElementTree

import pytest
from commands import BINARY

from programs.cases import PYTHON, TOPICS, chaos

PRODUCER = ["sh", "-c", f"seq 20 | {BINARY} produce invoices"]
# It leaves its process group and its parent.
FORKS = "(setsid sleep 600 &); sleep 600 &"


@pytest.fixture
def leftovers(tmp_path, monkeypatch):
    """Lists the processes and temporary files that the test's commands have left."""
    temporary = tmp_path / "temporary"
    temporary.mkdir()
    mark = uuid.uuid4().hex
    monkeypatch.setenv("TMPDIR", str(temporary))
    monkeypatch.setenv("TEST_MARK", mark)

    def is_marked(process):
        try:
            return mark.encode() in (process / "environ").read_bytes()
        except OSError:
            return False

    return lambda: [*temporary.iterdir(), *filter(is_marked, Path("/proc").glob("[0-9]*"))]


def wait_for(path):
    deadline = time.monotonic() + 120
    while not path.exists():
        assert time.monotonic() < deadline, f"{path} does not appear"
        time.sleep(0.02)


@pytest.mark.parametrize(
    ("script", "said"),
    [
        ("sleep 600", "no client came"),
        (f"{FORKS} yes flood", "its last line: "),
        (f"{FORKS} echo '<wrong password>' >&2; exit 3", "(exit code 3): <wrong password>"),
        (FORKS, "(exit code 0)"),
    ],
    ids=["hangs", "floods", "fails", "forks"],
)
def test_a_command_that_does_no_work_is_inconclusive_and_leaves_nothing(folder, leftovers, script, said):
    done = chaos(folder, "run", *TOPICS, "--patience=3s", "--junit=report.xml", "--", "sh", "-c", script, code=11)
    [line] = done.stdout.splitlines()
    assert line.startswith("inconclusive: without faults: no client came") and said in line

    assert said in ElementTree.parse(folder / "report.xml").find("testcase/error").get("message")
    assert leftovers() == []
    assert not (folder / "chaos").exists()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP], ids=lambda number: number.name)
def test_a_signal_ends_all_that_it_has_started_and_nothing_else(folder, leftovers, number):
    program = f"trap '' TERM INT; {FORKS} touch started; wait"
    # The shell becomes ottla, which so has a child that it has not started.
    script = 'env -i sleep 600 >/dev/null 2>&1 & echo $! >other; exec "$@"'
    command = ["sh", "-c", script, "sh", BINARY, "chaos", "run", *TOPICS, "--", "sh", "-c", program]
    with subprocess.Popen(command, cwd=folder, stderr=subprocess.PIPE, text=True) as running:
        wait_for(folder / "started")
        running.send_signal(number)
        assert running.wait(120) == 128 + number
        assert f"error: interrupted by {number.name}" in running.stderr.read()

    assert leftovers() == []
    other = int((folder / "other").read_text())
    assert Path(f"/proc/{other}/cmdline").read_bytes().startswith(b"sleep")
    os.kill(other, signal.SIGKILL)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["run", *TOPICS, "--", "python billing.py"], "'python billing.py' is not found"),
        (["run", "--input=orders=none.jsonl", "--output=o", "--", "true"], "none.jsonl: it cannot be read"),
        (["run", "--input=orders=/dev/null", "--output=o", "--", "true"], "it has no record"),
        (["run", "--input=orders.jsonl", "--output=o", "--", "true"], "is not TOPIC=FILE"),
        (["run", *TOPICS, "--input-format=json", "--", "true"], "orders.jsonl: line 1: "),
        (["run", *TOPICS, "--input-id=value.nothing", "--", "true"], "--input-id has no value"),
        (["run", *TOPICS, "--reset=echo no database; false", "--", "true"], "--reset has failed: no database"),
        (["run", *TOPICS, "--html=none/report.html", "--", "true"], "a directory that exists"),
        (["run", *TOPICS, "--compare=last-value", "--expect=at-most-once", "--", "true"], "leave out --compare"),
        (["run", "--input=orders=array.json", "--output=o", "--", "true"], "one record in each line"),
        (["run", *TOPICS, "--schema=orders=order.avsc", "--", "true"], "write TOPIC-value or TOPIC-key"),
        (["run", *TOPICS, "--schema=orders-value=none.avsc", "--", "true"], "none.avsc: cannot read it"),
        (["run", *TOPICS, "--schema=orders-value=array.json", "--", "true"], "--schema orders-value:"),
        (["run", *TOPICS, "--schema=orders-value", "--", "true"], "needs =FILE"),
        (["run", *TOPICS, "--schema=orders-value=invoice.proto", "--", "true"], "the value does not fit"),
        (["run", *TOPICS, "--schema=orders-value=order.proto", "--message=Order", "--", "true"], "is not SUBJECT=NAME"),
        (["run", *TOPICS, "--schema=orders-value=order.avsc", "--input-id=value.x", "--", "true"], "for the input"),
        (["run", "--output=invoices", "--ignore-field=host", "--", *PRODUCER], "no output has this field"),
        (["replay", "later.json"], "the plan has format 2, and this version reads 1"),
        (["replay", "orders.jsonl"], "it is no plan"),
    ],
    ids=lambda value: value.split()[-1] if isinstance(value, str) else "",
)
def test_a_mistake_gets_one_line(folder, leftovers, arguments, said):
    (folder / "later.json").write_text('{"format": 2}')
    (folder / "array.json").write_text(json.dumps([{"id": 1}], indent=2))
    errors = [
        line for line in chaos(folder, *arguments, code=2).stderr.splitlines() if line != "running without faults"
    ]
    assert len(errors) == 1 and said in errors[0], errors
    assert leftovers() == []


def test_a_file_as_people_save_it_gives_the_same_plan_and_its_text_stays_text(folder):
    lines = [json.dumps({"id": f"<i>é&{number}", "amount": 1}, ensure_ascii=False) for number in range(6)]
    files = {"clean": "\n".join(lines).encode(), "saved": ("\r\n".join(lines) + "\r\n \r\n\r\n").encode("utf-16")}

    plans = []
    for name, content in files.items():
        (folder / "orders.jsonl").write_bytes(content)
        flags = ["--input-id=value.id", "--output-id=value.order", "--expect=exactly-once", "--seed=2", "--replays=1"]
        reports = ["--shrink-time=0s", f"--save-dir={name}", "--junit=report.xml"]
        chaos(folder, "run", *TOPICS, *flags, *reports, "--", *PYTHON, "at-least-once", code=10)
        plans.append((folder / name / "2.json").read_text())

    assert plans[0] == plans[1]
    assert "<i>é&" in ElementTree.parse(folder / "report.xml").find("testcase/failure").get("message")
    page = (folder / "saved/2.html").read_text()
    assert "&lt;i&gt;é&amp;" in page and "<i>" not in page and 'class="fault"' in page


def test_a_program_behind_a_shell_has_time_to_stop(folder):
    (folder / "slow.sh").write_text("trap 'sleep 0.3; touch stopped; exit' TERM; sleep 600 & wait")
    chaos(folder, "run", *TOPICS, "--patience=3s", "--", "sh", "-c", "sh slow.sh; echo done", code=11)
    assert (folder / "stopped").exists()


def test_a_producer_without_input_is_tested(folder):
    done = chaos(
        folder, "run", "--output=invoices", "--expect=exactly-once", "--seed=2", "--seeds=2", "--", *PRODUCER, code=0
    )
    assert done.stdout.startswith("passed: no violation of exactly-once in 4 seeds, with 4 faults")
    assert "is taken to have no state" in done.stdout


def test_a_check_that_fails_after_the_restart_of_a_producer_is_no_pass(folder):
    check = f"--check=[ $({BINARY} consume invoices -e | wc -l) = 20 ]"
    flags = ["--output=invoices", "--expect=exactly-once", check, "--seeds=1"]
    assert "the check fails after a restart" in chaos(folder, "run", *flags, "--", *PRODUCER, code=11).stdout


def test_an_input_with_old_timestamps_does_not_expire(folder):
    (folder / "dump.jsonl").write_text('{"key":"k","value":"old","timestamp_ms":1500000000000}\n')
    flags = ["--input=orders=dump.jsonl", "--input-format=json", "--output=invoices", "-Dlog.retention.check.interval.ms=100"]
    script = f"timeout 20 {BINARY} consume orders -c 1; sleep 1; {BINARY} consume orders -e > seen; exit 1"
    chaos(folder, "run", *flags, "--patience=60s", "--", "sh", "-c", script, code=11)
    assert (folder / "seen").read_text() == "old\n"


def test_a_service_is_watched_until_its_next_poll(folder):
    script = f"{BINARY} topic list; sleep 3; [ -e sent ] || {PRODUCER[-1]}; touch sent; sleep 600"
    flags = ["--output=invoices", "--partitions=1", "--expect=exactly-once", "--reset=rm -f sent", "--patience=60s"]
    done = chaos(folder, "run", *flags, "--seed=4", "--seeds=1", "--replays=1", "--", "sh", "-c", script, code=10)
    assert "has duplicates" in done.stdout


def test_a_write_that_no_fault_reaches_is_a_gap(folder):
    # Only the two runs without faults write to the second topic.
    script = f"[ $(wc -l <runs) -gt 2 ] || echo 1 | {BINARY} produce audit; {PRODUCER[-1]}"
    flags = ["--output=invoices", f"--reset=echo >>runs; {BINARY} topic create audit", "--seeds=1"]
    lines = chaos(folder, "run", *flags, "--", "sh", "-c", script, code=11).stdout.splitlines()

    assert lines[0].startswith("inconclusive: ") and "writes to audit" in lines[0]
    assert [line.count("NOT TRIED") for line in lines if line.startswith("  writes to")] == [4, 0]


def test_a_run_in_which_no_fault_fires_is_no_pass(folder):
    reads_only = ["sh", "-c", f"{BINARY} topic list"]
    done = chaos(folder, "run", "--check=true", "--seeds=1", "--", *reads_only, code=11)
    assert done.stdout.startswith("inconclusive: no fault has fired")


def test_outputs_that_differ_without_faults_are_not_judged(folder):
    done = chaos(folder, "run", "--output=invoices", "--", "sh", "-c", f"echo $$ | {BINARY} produce invoices", code=11)
    assert "the runs differ" in done.stdout and "--output-id" in done.stdout


@pytest.mark.parametrize(
    ("ending", "code"), [("exit 0", 0), ("exit 42", 42), ("kill -9 $$", 137)], ids=["0", "42", "killed"]
)
def test_dev_runs_a_command_against_a_fresh_cluster(folder, leftovers, ending, code):
    script = f"echo hello | {BINARY} produce t -b $BOOTSTRAP_SERVERS && {BINARY} consume t -e; {FORKS} {ending}"
    done = subprocess.run(
        [BINARY, "dev", "--", "sh", "-c", script], cwd=folder, capture_output=True, text=True, timeout=120, check=False
    )
    assert (done.returncode, done.stdout) == (code, "hello\n"), done.stderr
    assert leftovers() == []
    assert not (folder / "cluster").exists()


def test_dev_with_chaos_serves_a_program_that_is_started_by_hand(folder, leftovers):
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [BINARY, "dev", "--chaos=7", "--port=0"], cwd=folder, stdout=pipe, stderr=pipe, text=True
    ) as dev:
        servers = dev.stdout.readline().strip()
        script = f"for n in $(seq 20); do echo $n | {BINARY} produce t -b {servers}; done; {BINARY} consume t -e -b {servers}"
        read = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, timeout=300, check=True).stdout
        dev.send_signal(signal.SIGINT)
        said = dev.communicate(timeout=120)[1]

    assert sorted(map(int, read.split())) == list(range(1, 21))
    assert dev.returncode == 0 and "FAULT: " in said and " fired; " in said, said
    assert leftovers() == []
