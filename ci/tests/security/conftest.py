"""Secured nodes for the whole suite. Each starts when a test first asks for it."""

import json
import subprocess
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import batches
import pytest
from clusters import wait_until
from commands import BINARY
from lifetimes import running
from secure import SecureCluster


def ottla(*arguments, code=0, stdin="", **options):
    command = [BINARY, *map(str, arguments)]
    done = subprocess.run(command, check=False, input=stdin, capture_output=True, text=True, timeout=120, **options)
    assert code in (None, done.returncode), f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done


def refusal_to_start(cluster):
    """The one line of a node that does not start."""
    done = ottla("--config", cluster.nodes[1].directory / "server.properties", "--http", "off", code=78)
    [line] = [line for line in done.stderr.splitlines() if line.startswith("error: ")]
    assert not cluster.nodes[1].data.exists(), "nothing is formatted"
    return line


def unique(prefix):
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


def produce(peer, topic, *values, client_id="test"):
    """The response, once the partition has a leader."""
    data = [{"name": topic, "partition_data": [{"index": 0, "records": batches.batch(list(values))}]}]
    answers = []

    def is_answered():
        answers.append(peer.ask("Produce", 9, {"acks": -1, "timeout_ms": 20_000, "topic_data": data}, client_id))
        answers[-1].update(answers[-1]["responses"][0]["partition_responses"][0])
        return answers[-1]["error_code"] not in (3, 5, 6)

    wait_until(is_answered)
    return answers[-1]


def fetch_request(topic, offset=0, **changes):
    partitions = [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}]
    return {"min_bytes": 1, "max_bytes": 1 << 20, "topics": [{"topic": topic, "partitions": partitions}], **changes}


@pytest.fixture(scope="package")
def one():
    yield from running(SecureCluster(["ottla"]))


@pytest.fixture(scope="package")
def three():
    yield from running(SecureCluster(["ottla"] * 3))


@pytest.fixture(scope="package")
def kafka(java):
    yield from running(SecureCluster(["kafka"]))


@pytest.fixture(params=["one", "kafka"])
def both(request):
    """For what Ottla must do as Kafka does."""
    return request.getfixturevalue(request.param)


@pytest.fixture
def new_cluster(keep):
    """Makes secured clusters for one test, not yet started."""

    def make(options=None, kinds=("ottla",), **more):
        return keep(SecureCluster(kinds, options, **more))

    return make


@pytest.fixture
def provider():
    """An identity provider. It answers GET with `keys`, and POST with what `grant` makes of the Basic header."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            server.reads += 1
            self.answer(server.keys and {"keys": server.keys})

        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            token = server.grant(self.headers["Authorization"])
            self.answer(token and {"access_token": token})

        def answer(self, body):
            self.send_response(200 if body else 503)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

        def log_message(self, *arguments):
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.keys, server.reads = None, 0
    server.start = threading.Thread(target=server.serve_forever, daemon=True).start
    yield server
    server.server_close()
