"""The checks of chaos, of hostile clients and of the clients' own suites fail when they should."""

import itertools
import runpy
import sys
from types import SimpleNamespace

import brokers
import pytest
import verdicts
import writers


@pytest.mark.parametrize("client", ["librdkafka", "java"])
@pytest.mark.parametrize("log", [[0, 2], [0, 1], [0, 1, 2, 2], [0, 2, 1], []], ids=str)
def test_a_lost_doubled_or_reordered_record_fails(monkeypatch, client, log):
    def check(numbers):
        pattern = b"%d" if client == "java" else b"w %d"
        monkeypatch.setattr(writers, "read_all", lambda *_: dict(enumerate(pattern % number for number in numbers)))
        if client == "java":
            writer = SimpleNamespace(topic="t", RECORDS_MIN=0, acknowledged=lambda: {(0, n): n for n in range(3)})
            writers.JavaWriter.check(writer, None, 1)
        else:
            writers.check(None, "t", [SimpleNamespace(name="w", partition=0, sent=3, acknowledged={0: b"w 0"})])

    check([0, 1, 2])
    with pytest.raises(AssertionError):
        check(log)


def node(directory, exit_code, log=""):
    made = brokers.Ottla(directory)
    made.process = SimpleNamespace(poll=lambda: exit_code)
    made.log.write_text(log)
    return made


def test_a_panic_fails_even_if_the_node_runs_again(tmp_path):
    verdicts.check_alive(node(tmp_path, None, "ready\n"))
    with pytest.raises(AssertionError, match="panicked at src/log.rs"):
        verdicts.check_alive(node(tmp_path, None, "thread 'main' panicked at src/log.rs:1:1:\nready\n"))


def test_a_crash_is_told_from_a_kill(tmp_path):
    verdicts.check_no_crash(node(tmp_path, -9))
    with pytest.raises(AssertionError, match="stopped by itself, with -11"):
        verdicts.check_no_crash(node(tmp_path, -11))
    with pytest.raises(AssertionError, match="does not run"):
        verdicts.check_alive(node(tmp_path, -9))


def test_a_run_without_faults_or_records_fails():
    verdicts.check_happened({"faults": 1, "records": 1})
    with pytest.raises(AssertionError, match="no faults$"):
        verdicts.check_happened({"faults": 0, "records": 1})


@pytest.fixture
def timing(monkeypatch):
    """Each look at its clock takes a second."""
    monkeypatch.setattr(verdicts, "time", SimpleNamespace(monotonic=itertools.count().__next__, sleep=lambda _: None))
    return verdicts.Timing(seconds_due=3, seconds_max=10)


def test_what_is_late_is_printed_and_fails_unless_it_is_forgiven(timing, capsys):
    timing.wait("a start", lambda: True)
    assert timing.report(forgive=False) == 0

    timing.wait("an election", iter([False] * 5 + [True]).__next__)
    assert timing.report(forgive=True) == 0 and "an election" in capsys.readouterr().out
    assert timing.report(forgive=False) == 1


def test_what_never_happens_is_not_merely_late(timing):
    with pytest.raises(AssertionError, match="not within 10 s: the last record"):
        timing.wait("the last record", lambda: False)


def main_of(monkeypatch, line, **replaced):
    """The `main` of a script in ci/, with this command line and some of its globals replaced."""
    script = brokers.ROOT / "ci" / line.split()[0]
    monkeypatch.setattr(sys, "argv", line.split())
    monkeypatch.syspath_prepend(script.parent)
    main = runpy.run_path(str(script))["main"]
    assert replaced.keys() <= main.__globals__.keys()
    main.__globals__.update(replaced)
    return main


@pytest.mark.parametrize(("flags", "code"), [("", 1), ("--forgive-timing", 0), ("--rounds 0", 2), ("--seconds 10", 2)])
def test_the_exit_code_of_chaos_that_is_late_or_has_no_fault(monkeypatch, flags, code):
    def late_round(seed, seconds, copier_kinds, timing):
        timing.late.append("an election")

    with pytest.raises(SystemExit, match=f"^{code}$"):
        main_of(monkeypatch, f"faults/soak/chaos.py {flags}", make_network=lambda: None, one_round=late_round)()


def test_chaos_forgives_nothing_but_timing(monkeypatch):
    def empty_round(seed, seconds, copier_kinds, timing):
        verdicts.check_happened({"records": 0})

    with pytest.raises(AssertionError, match="no records"):
        main_of(monkeypatch, "faults/soak/chaos.py --forgive-timing", make_network=lambda: None, one_round=empty_round)()


@pytest.mark.parametrize("line", ["faults/hostile/hostile.py --seconds 0", "bench/interference.py no_such_scenario"])
def test_a_run_that_would_measure_nothing_is_refused(monkeypatch, line):
    with pytest.raises(SystemExit, match="^2$"):
        main_of(monkeypatch, line)()


@pytest.mark.parametrize(
    ("results", "complaint"),
    [
        ({"known": "passed"}, ""),
        ({"known": "failed"}, "no longer passes"),
        ({"known": "passed", "new": "failed"}, "it fails"),
        ({"new": "passed"}, "no longer has"),
        ({}, "no test ran"),
    ],
)
def test_the_verdict_on_a_suite_of_a_client(monkeypatch, capsys, results, complaint):
    main = main_of(
        monkeypatch,
        "tests/client_suites/main.py",
        SUITES={"client": SimpleNamespace(tests=lambda: results)},
        read=lambda: {"client": {"known": {"ottla": "passed", "kafka": "passed", "seconds": "1", "why": ""}}},
        run=lambda *_: {test: (result, 1) for test, result in results.items()},
    )
    assert main() == bool(complaint) and complaint in capsys.readouterr().out
