"""One broker for the whole run, a topic of its own for each test, and toolchains that are either there or counted."""

import os
import shutil
import subprocess
import tempfile
import uuid

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

import brokers
import go_programs
import kafka_jars
from clusters import Cluster


def pytest_addoption(parser):
    parser.addoption("--broker", choices=["ottla", "kafka"], default="ottla", help="the broker under test")
    parser.addoption("--third", type=int, help="only every third file of tests; any number will do")


def pytest_collection_modifyitems(config, items):
    if (third := config.getoption("--third")) is not None:
        files = sorted({item.path for item in items})[third % 3 :: 3]
        config.hook.pytest_deselected(items=[item for item in items if item.path not in files])
        items[:] = [item for item in items if item.path in files]


def pytest_terminal_summary(terminalreporter):
    skipped = terminalreporter.stats.get("skipped", [])
    if skipped:
        terminalreporter.section(f"{len(skipped)} TESTS DID NOT RUN", sep="!")
        for reason in sorted({report.longrepr[2] for report in skipped}):
            terminalreporter.line(reason)


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session, exitstatus):
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if os.environ.get("CI") == "true" and reporter.stats.get("skipped") and exitstatus == 0:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


@pytest.fixture(scope="session")
def new_broker(request):
    """Makes brokers, not yet started; those that still run at the end are killed."""
    kind = request.config.getoption("--broker")
    if kind == "kafka" and (reason := kafka_jars.missing()):
        pytest.skip(reason)
    made = []

    def make(settings=None, kind=kind):
        made.append(brokers.make(kind, tempfile.mkdtemp(prefix=f"{kind}-"), settings))
        return made[-1]

    yield make
    for broker in made:
        broker.discard()


@pytest.fixture(scope="session")
def broker(new_broker):
    broker = new_broker().start()
    yield broker
    assert broker.process.poll() is None, f"the broker died:\n{broker.log_tail()}"
    broker.stop()


@pytest.fixture(scope="module")
def new_cluster():
    """Makes clusters of the given kinds of nodes, not yet started."""
    made = []

    def make(kinds, **options):
        made.append(Cluster(tempfile.mkdtemp(prefix="cluster-"), kinds, **options))
        return made[-1]

    yield make
    for cluster in made:
        cluster.discard()


@pytest.fixture
def new_topic(broker):
    """Creates a topic and returns its name."""
    return lambda partitions=1, **config: create_topic(broker, partitions, **config)


@pytest.fixture
def topic(new_topic):
    return new_topic()


def create_topic(broker, partitions=1, name=None, replicas=1, **config):
    name = name or f"topic-{uuid.uuid4().hex[:10]}"
    config = {key.replace("_", "."): str(value) for key, value in config.items()}
    admin = AdminClient({"bootstrap.servers": broker.address})
    admin.create_topics([NewTopic(name, partitions, replicas, config=config)])[name].result()
    return name


@pytest.fixture(scope="session")
def java():
    if reason := kafka_jars.missing():
        pytest.skip(reason)


@pytest.fixture
def tool(broker, java):
    return lambda name, *arguments: run_tool(broker, name, *arguments)


def run_tool(broker, name, *arguments):
    """What one of Kafka's tools prints. It must succeed."""
    done = kafka_jars.tool(name, "--bootstrap-server", broker.address, *arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="session")
def kcat(broker):
    """Runs kcat against the broker, installing it first where that is possible."""
    if not shutil.which("kcat") and shutil.which("apt-get") and os.getuid() == 0:
        subprocess.run(["apt-get", "install", "-qq", "--no-install-recommends", "kcat"], capture_output=True)
    if not shutil.which("kcat"):
        pytest.skip("kcat is not installed")

    def run(*arguments, stdin=None):
        return subprocess.run(
            ["kcat", "-b", broker.address, *arguments], input=stdin, capture_output=True, timeout=60, check=True
        ).stdout

    return run


@pytest.fixture(scope="session")
def franz(broker):
    """Runs the franz-go program against the broker."""
    if not shutil.which("go"):
        pytest.skip("go is not installed")
    program = go_programs.built("franz")

    def run(*arguments):
        done = subprocess.run([program, broker.address, *arguments], capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done.stderr
        return done.stdout

    return run
