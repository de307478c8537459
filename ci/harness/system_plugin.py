"""The pytest plugin of ci/system: its options, its choice of tests, its verdict and its summary."""

import os
import shlex
import time
from collections import defaultdict
from collections.abc import Generator
from dataclasses import dataclass
from pathlib import Path

import binaries
import pytest
from selection import SUITES_WITHOUT_CORE, Core, Share, suite_of, suites

SUITES_FOR_KAFKA = {"clients", "differential", "engines"}


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("system tests")
    group.addoption("--core", action="store_true", help="only the tests of ci/tests/core.txt; a skip fails")
    group.addoption("--share", type=Share.parse, metavar="I/N", help="every N-th of the tests outside the core")
    group.addoption("--broker", choices=["ottla", "kafka"], default="ottla", help="the broker under test")
    group.addoption("--nodes", type=int, choices=[1, 3], default=1, help="how many nodes an engine gets")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.core and config.option.share:
        raise pytest.UsageError("--core and --share have no test in common")

    if config.args_source != pytest.Config.ArgsSource.ARGS or wanted(config) == ["."]:
        left_out = SUITES_WITHOUT_CORE if config.option.core else set()
        config.args = [str(config.rootpath / suite) for suite in suites(config.rootpath) if suite not in left_out]

    config.pluginmanager.register(Results(config))


def wanted(config: pytest.Config) -> list[str]:
    """The suites, files or tests of the command line, named as in core.txt."""
    return [os.path.relpath(Path(argument).resolve(), config.rootpath.resolve()) for argument in config.args]


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    """The list is checked before `-k` has removed tests, and shares are taken of what it leaves."""
    core = Core(config.rootpath)
    collected = [item.nodeid for item in items]
    if config.option.core and (mistakes := core.mistakes(collected, wanted(config), suites(config.rootpath))):
        raise pytest.UsageError(*mistakes)

    yield

    chosen = items
    if config.option.core:
        chosen = [item for item in items if item.nodeid in core]
    elif share := config.option.share:
        others = [item for item in items if item.nodeid not in core and not item.get_closest_marker("sums_up")]
        chosen = others[share.index :: share.count]

    config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
    items[:] = chosen


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> None:
    """Builds what the chosen tests drive. In a fixture, the compiler's output would be hidden for minutes."""
    option = session.config.option
    chosen = {suite_of(item.nodeid) for item in session.items}
    if option.broker == "kafka" and not chosen <= SUITES_FOR_KAFKA:
        raise pytest.UsageError(f"--broker kafka is only for the suites {', '.join(sorted(SUITES_FOR_KAFKA))}")
    if option.collectonly or option.setupplan or session.testsfailed:
        return

    try:
        if "security" in chosen:
            binaries.provide_ottla("--features", "gssapi")
        elif option.broker == "ottla" and chosen - {"selftest"}:
            binaries.provide_ottla()
        if "upgrade" in chosen:
            binaries.provide_released()
        if any("sim" in getattr(item, "fixturenames", ()) for item in session.items):
            binaries.provide_simulator()
    except binaries.Missing as error:
        raise pytest.UsageError(str(error)) from error


@dataclass
class Cost:
    tests: int = 0
    seconds: float = 0
    cpu_seconds: float = 0


def cpu_seconds() -> float:
    """Of this process and of the children that have ended. The nodes of a suite end with its last test."""
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


class Results:
    """What the tests of one run did and cost."""

    def __init__(self, config: pytest.Config) -> None:
        self.config = config
        self.costs: dict[str, Cost] = defaultdict(Cost)
        self.summing_up: set[str] = set()
        self.failed: set[str] = set()
        self.skipped: set[str] = set()
        self.passed = 0

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        if item.get_closest_marker("sums_up"):
            self.summing_up.add(item.nodeid)

        began = time.monotonic()
        cpu_before = cpu_seconds()
        result = yield

        cost = self.costs[suite_of(item.nodeid)]
        cost.tests += 1
        cost.seconds += time.monotonic() - began
        cost.cpu_seconds += cpu_seconds() - cpu_before
        return result

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self.record(report)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.record(report)

    def record(self, report: pytest.CollectReport | pytest.TestReport) -> None:
        if report.failed:
            self.failed.add(report.nodeid)
        elif report.skipped:
            self.skipped.add(report.nodeid)
        elif report.when == "call":
            self.passed += 1

    def skips_fail(self) -> bool:
        option = self.config.option
        if option.collectonly or option.setupplan:
            return False
        return option.core or os.environ.get("CI") == "true" or self.passed == 0

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.OK and self.skipped and self.skips_fail():
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for suite, cost in self.costs.items():
            terminalreporter.line(f"{cost.seconds:6.0f} s {cost.cpu_seconds:5.0f} s of CPU {cost.tests:4} tests  {suite}")

    def pytest_unconfigure(self) -> None:
        """After pytest's own summary, because ci/check shows the last lines of a step."""
        if self.skipped:
            print(f"{len(self.skipped)} TESTS DID NOT RUN" + (", which fails this run" if self.skips_fail() else ""))

        for test in sorted(self.failed | self.skipped if self.skips_fail() else self.failed):
            print(f"to repeat it: {self.command(test)}")

    def command(self, test: str) -> str:
        option = self.config.option
        words = ["env", *binaries.given_variables()]
        if seed := os.environ.get("CI_SEED"):
            words.append(f"CI_SEED={seed}")

        words.append("ci/system")
        if option.broker != "ottla":
            words.append(f"--broker={option.broker}")
        if option.nodes != 1:
            words.append(f"--nodes={option.nodes}")

        if test in self.summing_up:
            test = test.partition("::")[0]
            words += ["--core"] if option.core else []
        return shlex.join([*words, f"ci/tests/{test}"])
