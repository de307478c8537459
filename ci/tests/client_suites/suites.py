"""The suites. Each comes with its client's package, unmodified, and runs one test in one process."""

import os
import re
import shlex
import subprocess
import sys
import tarfile
from importlib.metadata import version
from pathlib import Path

import kafka_jars
import librdkafka_source
from brokers import ROOT, TARGET
from commands import BINARY

WORK = TARGET / "ci/suites"
PASSED, FAILED, SKIPPED = "passed", "failed", "skipped"
TEST_SECONDS_MAX = 420


def execute(command, directory, **variables):
    """Whether it succeeded, and what it printed."""
    # Suites skip tests and relax their checks when they see this variable.
    inherited = {name: value for name, value in os.environ.items() if name != "CI"}
    done = subprocess.run(
        ["timeout", "--kill-after=5", str(TEST_SECONDS_MAX), *map(str, command)],
        cwd=directory,
        env=inherited | {name: str(value) for name, value in variables.items()},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    return done.returncode == 0, done.stdout.decode(errors="replace")


def outcome(succeeded, has_passed):
    return FAILED if not succeeded else PASSED if has_passed else SKIPPED


class KafkaPython:
    # Some of its tests change the options of the broker.
    jobs = 1
    nodes = 1
    source = WORK / f"kafka_python-{version('kafka-python')}"

    def tests(self):
        if not self.source.exists():
            wanted = ["--no-deps", "--no-binary", "kafka-python", f"kafka-python=={version('kafka-python')}"]
            subprocess.run([sys.executable, "-m", "pip", "download", "-q", "-d", WORK, *wanted], check=True)
            with tarfile.open(f"{self.source}.tar.gz") as archive:
                archive.extractall(WORK)
            # Without it Python takes its own package of this name.
            (self.source / "test/__init__.py").touch()
            # The package lacks the module that starts a Kafka. Here the broker runs already.
            stand_in = "from unittest.mock import Mock\nExternalService = SpawnedService = Mock()\n"
            (self.source / "test/service.py").write_text(stand_in)
        # The tests of SASL and TLS start a Kafka of their own.
        files = [f"test_{part}_integration.py" for part in ("admin", "consumer", "producer")]
        texts = {file: (self.source / "test/integration" / file).read_text() for file in files}
        return [f"{file}::{name}" for file in files for name in re.findall(r"^def (test_\w+)", texts[file], re.M)]

    def run(self, test, broker):
        command = [sys.executable, "-m", "pytest", "-q", "-o", "addopts=", "--show-capture=no"]
        succeeded, printed = execute(
            [*command, f"test/integration/{test}"],
            self.source,
            KAFKA_VERSION="4.4.0",
            KAFKA_ROOT=WORK,
            KAFKA_URI=f"kafka://{broker.address}",
            PYTHONDONTWRITEBYTECODE="",
        )
        return outcome(succeeded, re.search(r"\d+ passed", printed)), printed


class Librdkafka:
    # They wait most of the time.
    jobs = 12
    nodes = 3
    source = WORK / "librdkafka"
    # A test ends at its first failure. These have parts about many different things, which run one by one.
    IN_PARTS = ("0081-admin", "0113-cooperative_rebalance")
    # With group.protocol=consumer, this part now and then meets the client's races that docs/clients.md describes.
    RACING_PART = "0113-cooperative_rebalance::u_multiple_subscription_changes"
    # This test configures TLS, and the library is built without OpenSSL.
    NEEDS_OPENSSL = "0064-interceptors"

    def __init__(self, protocol):
        self.protocol = protocol

    def tests(self):
        quickly = ["--disable-optimization", "--disable-debug-symbols", "--disable-curl", "--disable-ssl"]
        librdkafka_source.build(self.source, "tests/test-runner", *quickly)
        # Some tests call this script of Kafka.
        script, tool = WORK / "bin/kafka-topics.sh", kafka_jars.java("tools", "org.apache.kafka.tools.TopicCommand")
        script.parent.mkdir(exist_ok=True)
        script.write_text(f'#!/bin/sh\nexec {shlex.join(tool)} "$@"\n')
        script.chmod(0o755)
        acls = WORK / "bin/kafka-acls.sh"
        acls.unlink(missing_ok=True)
        acls.symlink_to(os.path.realpath(BINARY))
        listed = re.findall(r"_TEST\((0\d{3})_\w+,\s*([^,)]*)", (self.source / "tests/test.c").read_text())
        with_broker = {number for number, flags in listed if not re.search("LOCAL|KNOWN_ISSUE|MANUAL", flags)}
        tests = []
        for file in sorted((self.source / "tests").glob("0*.c*")):
            text = file.read_text()
            if file.name[:4] not in with_broker or (self.protocol == "consumer" and "subscribe" not in text):
                continue
            if file.stem not in self.IN_PARTS:
                tests.append(file.stem)
                continue
            functions = re.findall(r"^(?:static )?void\s+(\w+)\((.*?)^}", text, re.M | re.S)
            tests += [f"{file.stem}::{name}" for name, body in functions if re.search(r"SUB_TEST(_QUICK)?\(", body)]

        tests.remove(self.NEEDS_OPENSSL)
        if self.protocol == "consumer":
            tests.remove(self.RACING_PART)
        return tests

    def run(self, test, broker):
        options = broker.directory / f"{test}.conf"
        options.write_text(f"bootstrap.servers={broker.address}\ntest.timeout.multiplier=3\n")
        part = test.partition("::")[2]
        succeeded, printed = execute(
            ["./test-runner", "-L", "-p1", *([] if part else ["-Q"])],
            self.source / "tests",
            LD_LIBRARY_PATH="../src:../src-cpp",
            RDKAFKA_TEST_CONF=options,
            TEST_CONSUMER_GROUP_PROTOCOL=self.protocol,
            # With the flag -V in place of this variable, the runner frees its argument and aborts at its end.
            TEST_KAFKA_VERSION="4.4.0",
            KAFKA_PATH=WORK,
            BROKERS=broker.address,
            TESTS=test[:4],
            **({"SUBTESTS": f"{part}:"} if part else {}),
        )
        passed = rf"\[ {part}:.*: PASS" if part else rf"\| *{test[:4]}_\w+ *\| *PASSED"
        return outcome(succeeded, re.search(passed, re.sub(r"\x1b\[\d+m", "", printed))), printed


class FranzGo:
    """The package kgo. The tests of kadm need no broker."""

    jobs = 4
    nodes = 1
    program = WORK / "kgo"
    module = ROOT / "ci/tests/clients/go"
    PACKAGE = "github.com/twmb/franz-go/pkg/kgo"

    def tests(self):
        subprocess.run(["go", "test", "-vet=off", "-c", "-o", self.program, self.PACKAGE], cwd=self.module, check=True)
        source = subprocess.check_output(["go", "list", "-f", "{{.Dir}}", self.PACKAGE], cwd=self.module, text=True)
        text = "".join(file.read_text() for file in sorted(Path(source.strip()).glob("*_test.go")))
        functions = re.findall(r"^func (Test\w+)\(t (.*?)^}", text, re.M | re.S)
        return [name for name, body in functions if re.search(r"tmpTopic|newTestClient|getSeedBrokers", body)]

    def run(self, test, broker):
        succeeded, printed = execute(
            [self.program, "-test.v", "-test.run", f"^{test}$"],
            WORK,
            KGO_SEEDS=broker.address,
            KGO_TEST_RF=1,
            KGO_TEST_RECORDS=50_000,
        )
        return outcome(succeeded, f"--- PASS: {test} " in printed), printed


SUITES = {
    "franz-go": FranzGo(),
    "kafka-python": KafkaPython(),
    "librdkafka": Librdkafka("classic"),
    "librdkafka-kip848": Librdkafka("consumer"),
}
