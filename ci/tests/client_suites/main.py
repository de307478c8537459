"""Runs the integration tests that clients bring themselves, and fails if one no longer passes.

docs/contributing/client-tests.md has the result of each test with Ottla and with Kafka. This program reads and writes its
tables, and writes their sums into docs/client-suites.md.
"""

import argparse
import re
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import brokers
from clusters import Cluster
from suites import FAILED, PASSED, SKIPPED, SUITES, WORK
from verdicts import check_alive

PAGE = brokers.ROOT / "docs/contributing/client-tests.md"
MARKER = "<!-- Written by ci/tests/client_suites/run --write, except for the reasons. -->"
SUMS_PAGE = brokers.ROOT / "docs/client-suites.md"
SUMS_MARKER = "<!-- Written by ci/tests/client_suites/run --write. -->"
COLUMNS = ("ottla", "kafka", "seconds", "why")

# What the suites expect of a broker.
SETTINGS = {"num.partitions": 4, "group.initial.rebalance.delay.ms": 3000, "offsets.topic.num.partitions": 4}
SETTINGS |= {"transaction.state.log.num.partitions": 4}

# These get a single node with an authorizer. They take turns, because some delete the ACLs of others.
NEEDS_ACLS = re.compile(r"(?i)acls$|_auth$|0109-auto_create_topics")
AUTHORIZER = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}

# Many of the tests have deadlines, and several run at once. One that fails gets the machine for itself.
ATTEMPTS_ALONE = 2

# With --number: the longest test, and how many tests of a suite run.
SHARE_SECONDS_MAX = 30
SHARE_TESTS = 20


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("suites", nargs="*", help=f"{', '.join(SUITES)}; default all")
    parser.add_argument("--broker", choices=["ottla", "kafka"], default="ottla")
    parser.add_argument("--only", default="", help="only tests whose names match this regular expression")
    parser.add_argument("--number", type=int, help="picks a suite and a share of its short tests that have passed")
    parser.add_argument("--write", action="store_true", help="put the results into the pages")
    args = parser.parse_args()
    if unknown := set(args.suites) - set(SUITES):
        parser.error(f"no suite is named {unknown.pop()}; there are {', '.join(SUITES)}")
    return args


def read():
    """By suite and test, the cells of its row."""
    known = {name: {} for name in SUITES}
    for section in PAGE.read_text().partition(MARKER)[2].split("\n## ")[1:]:
        for test, cells in re.findall(r"^\| `(.+?)` \|(.*)\|$", section, re.M):
            known[section.split()[0]][test] = dict(zip(COLUMNS, map(str.strip, cells.split("|"))))
    return known


def write(known):
    def counted(rows, kind):
        counts = Counter(row[kind] for row in rows.values())
        return " / ".join(str(counts[result]) for result in (PASSED, FAILED, SKIPPED))

    lines = ["", "", "| Passed / failed / skipped | Ottla | Kafka |", "|---|---|---|"]
    lines += [f"| {name} | {counted(rows, 'ottla')} | {counted(rows, 'kafka')} |" for name, rows in known.items()]
    replace_end(SUMS_PAGE, SUMS_MARKER, lines)

    lines = [""]
    for name, rows in known.items():
        lines += ["", f"## {name}", "", "| Test | Ottla | Kafka | Seconds | Why |", "|---|---|---|---|---|"]
        lines += [f"| `{test}` | {' | '.join(rows[test][column] for column in COLUMNS)} |" for test in sorted(rows)]
    replace_end(PAGE, MARKER, lines)


def replace_end(page: Path, marker: str, lines: list[str]) -> None:
    page.write_text(page.read_text().partition(marker)[0] + marker + "\n".join(lines) + "\n")


def share(rows, number):
    short = [test for test, row in rows.items() if row["ottla"] == PASSED and int(row["seconds"]) <= SHARE_SECONDS_MAX]
    shares = -(-len(short) // SHARE_TESTS)
    return short[number % shares :: shares]


def run(name, tests, kind, must_pass):
    """The result of each test, and its seconds."""
    suite = SUITES[name]
    with_acls = [test for test in tests if NEEDS_ACLS.search(test)]
    others = [test for test in tests if test not in with_acls]

    results = {}
    if others:
        results |= run_on(make_broker(kind, suite.nodes, SETTINGS), name, others, kind, must_pass, suite.jobs)
    if with_acls:
        results |= run_on(make_broker(kind, 1, SETTINGS | AUTHORIZER), name, with_acls, kind, must_pass, jobs=1)
    return results


def make_broker(kind, nodes, settings):
    directory = tempfile.mkdtemp(prefix=f"{kind}-")
    if nodes == 1:
        return brokers.make(kind, directory, settings | {"node.id": 0, "group.min.session.timeout.ms": 1000, "group.initial.rebalance.delay.ms": 0})
    return Cluster(directory, [kind] * nodes, options=settings)


def run_on(broker, name, tests, kind, must_pass, jobs):
    suite = SUITES[name]

    def attempt(test):
        began = time.monotonic()
        result, printed = suite.run(test, broker)
        seconds, log = round(time.monotonic() - began), WORK / f"{kind}-{name}-{test}.log"
        log.write_text(printed)
        print(f"{name} {test}: {result}, {seconds} s" + (f", see {log}" if result == FAILED else ""), flush=True)
        return result, seconds

    try:
        broker.start()
        with ThreadPoolExecutor(jobs) as pool:
            results = dict(zip(tests, pool.map(attempt, tests)))
        for test in [test for test in tests if test in must_pass] * ATTEMPTS_ALONE:
            if results[test][0] == FAILED:
                results[test] = attempt(test)
        check_alive(broker)
        return results
    finally:
        broker.discard()


def main():
    args = arguments()
    WORK.mkdir(parents=True, exist_ok=True)
    names = args.suites or list(SUITES)
    counts, complaints = Counter(), []
    for name in names if args.number is None else [names[args.number % len(names)]]:
        rows, tests = read()[name], [test for test in SUITES[name].tests() if re.search(args.only, test)]
        if gone := sorted(test for test in rows if re.search(args.only, test) and test not in tests):
            complaints.append(f"{name} no longer has these tests of {PAGE.name}: {', '.join(gone)}")
        if args.number is not None:
            tests = share(rows, args.number // len(names))
        must_pass = {test for test, row in rows.items() if row[args.broker] == PASSED}
        results, known = run(name, tests, args.broker, must_pass), read()
        for test, (result, seconds) in results.items():
            counts[result] += 1
            row = known[name].setdefault(test, dict.fromkeys(COLUMNS, ""))
            row |= {args.broker: result} | ({"seconds": str(seconds)} if args.broker == "ottla" else {})
            if result != PASSED and test in must_pass:
                complaints.append(f"no longer passes: ci/tests/client_suites/run {name} --broker {args.broker} --only '{test}$'")
            elif result == FAILED and rows.get(test, {}).get(args.broker) != FAILED and not args.write:
                complaints.append(f"{name} {test}: it fails, and {PAGE.name} does not say so")
            elif row["ottla"] and row["kafka"] and row["ottla"] != row["kafka"] and not row["why"]:
                complaints.append(f"{name} {test}: the brokers differ, and {PAGE.name} does not say why")
        if args.write:
            write(known)
    if counts[PASSED] + counts[FAILED] == 0:
        complaints.append("no test ran")
    print(*complaints, f"{counts[PASSED]} passed, {counts[FAILED]} failed, {counts[SKIPPED]} skipped", sep="\n")
    return bool(complaints)


if __name__ == "__main__":
    sys.exit(main())
