"""The benchmark publishes only what a reader can repeat."""

import runpy
import subprocess
import sys

from brokers import ROOT

# The script with a quiet machine, and without builds. It has a process of its own, because other tests have modules of its names.
SCRIPT = """
import sys, bench
bench.machine.commit = bench.machine.binary_version = lambda: {commit!r}
bench.machine.wait_until_quiet = bench.machine.disk = bench.generator.build = bench.go_programs.built = lambda *_: None
bench.measure = lambda *_: ([bench.latency.kept_up({{"p50 ms": {p50_ms}}})], 0)
bench.write = lambda *_: sys.exit("written")
bench.main()
"""


def last_words(*flags, commit="1234abcd", p50_ms=1):
    command = [sys.executable, "-c", SCRIPT.format(commit=commit, p50_ms=p50_ms), "7", "--write", "--cold", *flags]
    return subprocess.run(command, cwd=ROOT / "ci/bench", capture_output=True, text=True, check=False).stderr.splitlines()[-1]


def test_only_an_unforced_repeated_run_of_a_commit_is_written():
    assert last_words() == "written"
    assert "refuses --force" in last_words("--force")
    assert "needs 3 repetitions" in last_words("--repetitions", "2")
    assert "commit your changes" in last_words(commit="1234abcd-dirty")


def test_a_contestant_that_fell_behind_keeps_the_page_as_it_is():
    assert "no page is written: 7 (Ottla)" in last_words(p50_ms=13_000)


def test_a_production_scenario_replaces_only_its_own_section():
    report = runpy.run_path(str(ROOT / "ci/bench/report.py"))
    page = headline = f"# Page\n\n{report['BEGIN']}\nheadline\n{report['END']}"
    page += "\n\n## Other figures\n"

    for number, commit in (("46a", "commit-a"), ("46", "commit-b"), ("46", "commit-c")):
        facts = dict.fromkeys(report["FACTS_OF_RUN"], commit)
        page = report["with_production"](page, facts, {number: f"## {number}. Title\n\nfigures\n"}, ["46", "46a"])

    assert page.startswith(headline)
    assert page.endswith("\n\n## Other figures\n")
    assert "commit-b" not in page
    assert page.index("### 46. ") < page.index("commit-c") < page.index("### 46a. ") < page.index("commit-a")
