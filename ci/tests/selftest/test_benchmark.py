"""The benchmark publishes only what a reader can repeat."""

import subprocess
import sys
from xml.etree import ElementTree

import pytest
from brokers import ROOT

# The script with a quiet machine, and without builds or brokers. It writes below another root.
SCRIPT = """
import functools, pathlib, bench

def measure(scenario, *_):
    if scenario.number == {failing!r}:
        bench.latency.kept_up({{"p50 ms": 13_000}})
    names = [headline.figure for headline in bench.page.HEADLINES if headline.scenario == scenario.number]
    names += [f"{{offered}} MB/s: {{name}}" for offered in (12, 105) for name in ("taken MB/s", "p50 ms", "p99 ms")]
    series = [dict.fromkeys(names, {value} + more) for more in (0, -1, 2)]
    series[0]["measured once"] = 1
    return series, 0

bench.measure = measure
bench.machine.commit = lambda _: {commit!r}
bench.machine.binary_version = lambda: {binary!r}
bench.machine.facts = dict
bench.machine.wait_until_quiet = bench.machine.disk = bench.generator.build = bench.go_programs.built = lambda *_: ""
bench.page.publish = functools.partial(bench.page.publish, root=pathlib.Path({root!r}))
for scenario in bench.SCENARIOS:
    scenario.bare, scenario.prepare = None, print
bench.main()
"""
MARKERS = "before\n<!-- benchmark: written by ci/bench/run -->\nold\n<!-- end of benchmark -->\nafter\n"


def python(script, *arguments):
    """A script has a process of its own, because other tests have modules of the same names."""
    command = [sys.executable, "-c", script, *arguments]
    return subprocess.run(command, cwd=ROOT / "ci/bench", capture_output=True, text=True, check=False).stderr


@pytest.fixture
def root(tmp_path):
    (tmp_path / "ci/bench").mkdir(parents=True)
    (tmp_path / "docs").mkdir()
    for name in ("README.md", "docs/benchmark.md"):
        (tmp_path / name).write_text(MARKERS)
    return tmp_path


def write(root, *flags, commit="1234abcd", binary="first", value=10, failing=None):
    """Returns the error output."""
    script = SCRIPT.format(root=str(root), commit=commit, binary=binary, value=value, failing=failing)
    return python(script, "--write", "--cold", "--dir", root / "data", *flags)


def sections(root):
    """Each section of the page by the first word of its heading."""
    return {text.split()[0].rstrip("."): text for text in (root / "docs/benchmark.md").read_text().split("\n## ")[1:]}


def test_only_an_unforced_repeated_run_of_a_commit_is_written(root):
    assert "refuses --force" in write(root, "7", "--force")
    assert "refuses --scale" in write(root, "7", "--scale", "0.5")
    assert "needs 3 repetitions" in write(root, "7", "--repetitions", "2")
    assert "commit your changes" in write(root, "7", commit="1234abcd-dirty")
    assert "nothing to write" in write(root, "44")
    assert (root / "docs/benchmark.md").read_text() == MARKERS


def test_one_command_writes_the_page_its_chart_and_the_readme(root):
    assert write(root, "--headline") == ""

    page = (root / "docs/benchmark.md").read_text()
    assert list(sections(root)) == ["Method", "1", "5", "7", "19", "20", "30", "32", "40", "42", "43"]
    assert page.startswith("before\n")
    assert page.endswith("\nafter\n")
    assert page.count("1234abcd") == 1
    assert "| start ms | 10 [9-12] | 10 [9-12] | 1x |" in page
    assert "measured once" not in page

    assert "| Start to the first answer, ms | 10 | 10 |" in (root / "README.md").read_text()
    assert len(ElementTree.parse(root / "docs/latency.svg").findall("{*}polyline")) == 6


def test_a_scenario_that_fails_costs_only_its_own_section(root):
    assert "not written: 20 (Ottla, Kafka)" in write(root, "--headline", failing="20")
    assert list(sections(root)) == ["Method", "1", "5", "7", "19", "30", "32", "40", "42", "43"]

    assert write(root, "20", commit="5678abcd") == ""
    assert list(sections(root))[4:7] == ["19", "20", "30"]
    assert "another run" not in sections(root)["20"]


def test_a_scenario_of_another_binary_replaces_only_itself_and_says_so(root):
    write(root, "--headline")
    before = sections(root)

    write(root, "1", binary="second", value=20)
    after = sections(root)

    assert [number for number in after if after[number] != before[number]] == ["1"]
    assert "Binary: second." in after["1"]
    assert "| Produce 1 KB records: MB/s | 20 | 20 |" in (root / "README.md").read_text()


BACKLOG = """
import wire
from keyed_producers import Accumulator, Load

accumulator = Accumulator(Load("load", partitions=100, records_per_second=10_000, seconds=1), seed=0)
accumulator.add_due_records(now=2)
sent = []
while not accumulator.is_done():
    request = accumulator.take_request()
    body = request.frame[request.frame.index(b"bench") + len(b"bench") :]
    [topic] = wire.Reader(body, 7, False).fields(wire.APIS["Produce"].halves["request"])["topic_data"]
    partitions = topic["partition_data"]

    assert len(request.frame) <= 1 << 20
    assert len({partition["index"] for partition in partitions}) == len(partitions)
    assert max(len(partition["records"]) for partition in partitions) <= 16_384
    sent += request.due_times

assert sorted(sent) == [number / 5000 for number in range(5000)]
"""


def test_a_keyed_producer_sends_its_backlog_within_the_limits_of_java():
    assert python(BACKLOG) == ""
