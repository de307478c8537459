"""Kafka Connect writes a topic into PostgreSQL with Debezium's JDBC sink. The worker is killed, and so is its broker."""

import json
import os
import subprocess
import tempfile
from pathlib import Path

import pytest

from brokers import free_port
from .programs import create_topics, produce
from .test_connect import Worker

SCHEMA = {"type": "struct", "name": "order", "fields": [{"field": name, "type": "int32"} for name in ("id", "amount")]}
ORDERS = [json.dumps({"schema": SCHEMA, "payload": {"id": id, "amount": id % 7}}) for id in range(6000)]


@pytest.fixture
def postgres():
    """The address of a database."""
    control = max(Path("/usr/lib/postgresql").glob("*/bin/pg_ctl"), default="pg_ctl")
    port = free_port()
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o777)

        def run(*arguments):
            # PostgreSQL refuses to run as root.
            user = "nobody" if os.getuid() == 0 else None
            subprocess.run([control, "-s", "-D", "data", *arguments], cwd=directory, user=user, check=True)

        run("init", "-o", "--username=sink --auth=trust --no-sync")
        run("start", "-l", "log", "-o", f"-h 127.0.0.1 -p {port} -k {directory}")
        yield f"postgresql://127.0.0.1:{port}/postgres"
        run("stop", "-m", "immediate")


def test_each_record_becomes_a_row(broker, postgres, program, tmp_path):
    def query(statement):
        return subprocess.check_output(["psql", "-U", "sink", "-Atc", statement, postgres], text=True).strip()

    def rows():
        return int(query("select count(*) from orders"))

    query("create table orders (id integer primary key, amount integer)")
    create_topics(broker, orders=3)
    produce(broker, "orders", ORDERS[:3000])
    worker = Worker(broker, program, tmp_path, "jdbc")
    worker.start()
    sink = {
        "connector.class": "io.debezium.connector.jdbc.JdbcSinkConnector",
        "topics": "orders",
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "connection.url": f"jdbc:{postgres}",
        "connection.username": "sink",
        "connection.password": "unused",
        "insert.mode": "upsert",
        "primary.key.mode": "record_value",
        "primary.key.fields": "id",
    }
    worker.configure("sink", sink)
    worker.program.wait_for("first row", rows)
    worker.program.kill()
    broker.kill()
    broker.start()
    produce(broker, "orders", ORDERS[3000:])
    worker.start()
    worker.program.wait_for("last row", lambda: rows() == len(ORDERS))
    assert query("select count(*) from orders where amount <> id % 7") == "0"
