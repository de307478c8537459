"""The clusters at both ends of a mirror. Tests reach them with all rights, and without a login."""

import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import brokers
from clients.test_from_zookeeper import Kafka28Node, ZooKeeper, configure, launch
from clusters import Cluster, random_id, wait_until
from commands import flags, ottla
from secure import SCRAM, SecureCluster

from .topics import Target

USER = "mirror"
PASSWORD = "mirror-secret"
# Few logs, so that a start is cheap.
OPTIONS = {
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "group.initial.rebalance.delay.ms": 0,
}
SECURE_OPTIONS = OPTIONS | {"super.users": "User:admin;User:node;User:CN=node;User:ANONYMOUS"}

Keep = Callable[[Any], Any]


@dataclass
class Source:
    cluster: Target
    # The listener for the mirror, and the properties of its client.
    address: str
    login: dict[str, object]


def with_own_id(cluster: Cluster) -> Cluster:
    """All other clusters of the tests have one id, and a mirror refuses a source with the id of its copy."""
    cluster_id = random_id()
    for node in cluster.nodes.values():
        config = node.directory / "server.properties"
        ottla(None, "storage", "format", f"--cluster-id={cluster_id}", "--config", config, *cluster.format_options)
    return cluster


def password_login(protocol: str, mechanism: str, user: str, password: str) -> dict[str, object]:
    secret = {"sasl.username": user, "sasl.password": password}
    return {"security.protocol": protocol, "sasl.mechanism": mechanism, **secret}


def trust(cluster: SecureCluster) -> dict[str, object]:
    return {"ssl.truststore.type": "PEM", "ssl.truststore.location": cluster.authority.certificate_file}


def allow(cluster: Target, user: str, operations: str, *resource: str) -> None:
    ottla(cluster, "acl", "allow", "--user", user, "--operation", operations, *resource)


def add_consumer(source: Source) -> Source:
    """Gives the mirror's user its password, and a consumer's rights."""
    allow(source.cluster, USER, "read", "--topic", "*")
    allow(source.cluster, USER, "describe", "--group", "*")
    ottla(source.cluster, "user", "add", USER, "--password-stdin", stdin=PASSWORD)

    # Kafka answers a change before its broker has it.
    listing = ["topic", "list", "-b", source.address, *flags("-X", source.login)]
    wait_until(lambda: ottla(None, *listing, code=None).returncode == 0)
    return source


def with_tls_and_scram(keep: Keep, kind: str) -> Source:
    """`kind` is one of `clusters.KINDS`."""
    cluster = keep(SecureCluster([kind], SECURE_OPTIONS | {"sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512"})).start()
    login = password_login("SASL_SSL", "SCRAM-SHA-512", USER, PASSWORD) | trust(cluster)
    return add_consumer(Source(cluster, cluster.at("BOTH"), login))


def with_zookeeper(keep: Keep, protocol_version: str = "2.8") -> Source:
    """Kafka 2.8. With the protocol of 2.7, its topics have no ids."""
    ports = brokers.free_ports(3)
    zookeeper = keep(ZooKeeper(tempfile.mkdtemp(prefix="zookeeper-")))
    zookeeper.port = ports[0]
    where = {"dataDir": zookeeper.data, "clientPortAddress": zookeeper.host, "clientPort": zookeeper.port}
    launch(configure(zookeeper, where | {"admin.enableServer": "false"}))

    broker = keep(Kafka28Node(tempfile.mkdtemp(prefix="broker-")))
    broker.port = ports[1]
    with_login = f"{broker.host}:{ports[2]}"
    options = {
        "broker.id": 1,
        "zookeeper.connect": zookeeper.address,
        "zookeeper.connection.timeout.ms": 180_000,
        "inter.broker.protocol.version": protocol_version,
        "listeners": f"PLAINTEXT://{broker.address},SASL_PLAINTEXT://{with_login}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config": f"{SCRAM};",
        "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
        "super.users": "User:ANONYMOUS",
        "log.dirs": broker.data,
        "log.retention.ms": -1,
        "offsets.topic.replication.factor": 1,
        "transaction.state.log.replication.factor": 1,
        "transaction.state.log.min.isr": 1,
    }
    configure(broker, OPTIONS | options).start()
    return add_consumer(Source(broker, with_login, password_login("SASL_PLAINTEXT", "SCRAM-SHA-256", USER, PASSWORD)))
