"""The rolling changes of docs/security.md, while a client writes and backups are made."""

import subprocess
import threading

import brokers
import pki
import pytest
from clusters import Cluster, wait_until
from confluent_kafka import Producer
from secure import SCRAM

from .conftest import ottla

PROTOCOLS = {"PLAINTEXT": "PLAINTEXT", "CONTROLLER": "PLAINTEXT", "SASL_SSL": "SASL_SSL", "VOTERS": "SSL"}
LOGIN = "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config"


class Operator:
    def __init__(self, cluster, directory):
        self.cluster, self.directory = cluster, directory
        taken = {*cluster.ports.values(), *cluster.controller_ports.values()}
        free = (port for port in brokers.free_ports(12) if port not in taken)
        self.ports = {"PLAINTEXT": cluster.ports, "CONTROLLER": cluster.controller_ports}
        self.ports |= {name: {node: next(free) for node in cluster.nodes} for name in ("SASL_SSL", "VOTERS")}
        self.client = {"bootstrap.servers": cluster.address}
        self.load = None

    def run(self, *arguments, **options):
        return ottla(*arguments, *(f"-X{key}={value}" for key, value in self.client.items()), **options).stdout

    def addresses(self, listener, form="127.0.0.1:{port}"):
        return ",".join(form.format(node=node, port=port) for node, port in self.ports[listener].items())

    def listeners(self, *names):
        return lambda node: ",".join(f"{name}://127.0.0.1:{self.ports[name][node]}" for name in names)

    def roll(self, options):
        """A value may be a function of the node. A later line of a file replaces an earlier one."""
        for number, node in self.cluster.nodes.items():
            node.stop()
            with (node.directory / "server.properties").open("a") as file:
                file.writelines(f"{key}={value(number) if callable(value) else value}\n" for key, value in options.items())
            node.prepare()
            with node.log.open("a") as log:
                node.process = subprocess.Popen(node.command(), stdout=log, stderr=log)
            wait_until(node.ports_file.exists)
            self.check_service()

    def check_service(self):
        self.run("cluster", "health", "--wait", "90s")
        written, points = len(self.load.acknowledged), self.points()
        wait_until(lambda: len(self.load.acknowledged) > written + 3)
        wait_until(lambda: self.points() - points)

    def points(self):
        return set(ottla("backup", "list", "--from", f"file://{self.directory}/store", "--json", code=None).stdout.splitlines())

    def replace_file(self, name, *parts):
        """Node by node, and without a restart."""
        for number, node in self.cluster.nodes.items():
            def reloads(node=node):
                return node.log.read_text().count("reloaded the certificates")

            before = reloads()
            self.write(name, number, *parts)
            wait_until(lambda before=before, reloads=reloads: reloads() >= before + 2)
            self.check_service()

    def write(self, name, node, *parts):
        path = self.directory / f"{name}{node}.pem"
        path.write_text("".join(part.read_text() for part in parts))
        return path


class Load(threading.Thread):
    def __init__(self, client):
        super().__init__(daemon=True)
        self.producer = Producer({**client, "enable.idempotence": True, "reconnect.backoff.max.ms": 200, "log_level": 0})
        self.acknowledged, self.errors, self.is_over = [], [], threading.Event()
        self.start()

    def run(self):
        number = 0
        while not self.is_over.wait(0.05):
            number += 1
            self.producer.produce("orders", f"{self.name}-{number}", partition=number % 3, on_delivery=self.on_delivery)
            self.producer.poll(0)

    def on_delivery(self, error, message):
        (self.errors if error else self.acknowledged).append(error or message.value().decode())

    def discard(self):
        self.is_over.set()
        self.join()

    def finish(self):
        self.discard()
        assert self.producer.flush(60) == 0 and self.errors == []
        return self.acknowledged


def add_secure_listeners(operator, authority):
    for user in ("node", "admin", "shop"):
        operator.run("user", "add", user, "--password-stdin", stdin=f"{user}-secret")
    operator.roll({
        "listeners": operator.listeners(*PROTOCOLS),
        "listener.security.protocol.map": ",".join(map(":".join, PROTOCOLS.items())),
        "controller.listener.names": "CONTROLLER,VOTERS",
        "ssl.keystore.location": lambda node: operator.write("own", node, authority.issue("CN=node").pem),
        "ssl.truststore.location": lambda node: operator.write("trust", node, authority.certificate_file),
        "ssl.client.auth": "required",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
        LOGIN: f"{SCRAM} username=node password=node-secret;",
    })


def leave_the_open_listeners(operator, is_dynamic):
    # Each kind of quorum is tried with one of the two options that choose the listener of the brokers.
    if is_dynamic:
        peers = {"controller.quorum.bootstrap.servers": operator.addresses("VOTERS"), "inter.broker.listener.name": "SASL_SSL"}
    else:
        peers = {"controller.quorum.voters": operator.addresses("VOTERS", "{node}@127.0.0.1:{port}"), "security.inter.broker.protocol": "SASL_SSL"}
    operator.roll({**peers, "controller.listener.names": "VOTERS,CONTROLLER"})

    operator.roll({
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:admin;User:node;User:node2;User:CN=node",
        "allow.everyone.if.no.acl.found": "true",
    })
    operator.run("acl", "allow", "--user", "shop", "--producer", "--topic", "orders")
    operator.roll({"allow.everyone.if.no.acl.found": "false"})
    operator.roll({"listeners": operator.listeners("SASL_SSL", "VOTERS"), "controller.listener.names": "VOTERS"})


@pytest.mark.parametrize("voters", ["static", "dynamic"])
def test_a_cluster_is_secured_and_gets_another_authority_and_another_password(voters, keep, tmp_path, request):
    (tmp_path / "store").mkdir()
    (tmp_path / "nodes").mkdir()
    options = {"default.replication.factor": 3, "num.partitions": 3, "min.insync.replicas": 2, "http.listener": "off"}
    options |= {"object.store.url": f"file://{tmp_path}/store", "backup.enable": "true", "backup.interval.ms": 1000}
    operator = Operator(keep(Cluster(tmp_path / "nodes", ["ottla"] * 3, voters == "dynamic", options)).start(), tmp_path)
    old, new = (pki.make(tmp_path, f"CN={name}", is_authority=True) for name in ("old", "new"))
    operator.run("topic", "create", "orders")
    operator.load = Load(operator.client)
    request.addfinalizer(lambda: operator.load.discard())

    add_secure_listeners(operator, old)
    written = operator.load.finish()
    client = {"bootstrap.servers": operator.addresses("SASL_SSL"), "security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512"}
    client["ssl.ca.location"] = str(operator.write("clients", "", old.certificate_file, new.certificate_file))
    operator.client = client | {"sasl.username": "admin", "sasl.password": "admin-secret"}
    operator.load = Load(client | {"sasl.username": "shop", "sasl.password": "shop-secret"})
    leave_the_open_listeners(operator, voters == "dynamic")

    operator.replace_file("trust", old.certificate_file, new.certificate_file)
    operator.replace_file("own", new.issue("CN=node").pem)
    operator.replace_file("trust", new.certificate_file)
    operator.client["ssl.ca.location"] = new.certificate_file

    operator.run("user", "add", "node2", "--password-stdin", stdin="other-secret")
    operator.roll({LOGIN: f"{SCRAM} username=node2 password=other-secret;"})
    operator.run("user", "delete", "node", "--yes")
    operator.check_service()

    written += operator.load.finish()
    assert sorted(operator.run("consume", "orders", "--count", len(written)).splitlines()) == sorted(written)
