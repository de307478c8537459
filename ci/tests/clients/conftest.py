"""A topic of its own for each test, and toolchains that are either there or counted."""

import os
import shutil
import subprocess
import uuid

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

import go_programs
import kafka_jars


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


@pytest.fixture
def tool(broker, java):
    return lambda name, *arguments: run_tool(broker, name, *arguments)


def run_tool(broker, name, *arguments):
    """What one of Kafka's tools prints. It must succeed."""
    done = kafka_jars.tool(name, "--bootstrap-server", broker.address, *arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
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


@pytest.fixture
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
