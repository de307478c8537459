"""Real clients and Kafka's tools, with right, wrong and expired credentials, on one node and three."""

import base64
import functools
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import applications
import confluent_kafka
import go_programs
import kafka as kafka_python
import kafka_jars
import pki
import pytest
from clusters import wait_until
from kafka.net.sasl.oauth import AbstractTokenProvider
from secure import BEARER, GROUP, MODULES, PLAIN, READ, SCRAM, TOPIC, WRITE, acl

from .conftest import unique

USER = "u38"
# Each client logs in with every mechanism. Java takes seconds for each, so it has some on each cluster.
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "SSL"]


class Refused(Exception):
    pass


@functools.cache
def prepared(cluster):
    for mechanism in MECHANISMS[1:3]:
        cluster.add_user(USER, f"{USER}-secret", mechanism)
    rights = [(READ, TOPIC), (WRITE, TOPIC), (READ, GROUP)]
    cluster.allow(*(acl(it, *right, "mine-", resource_pattern_type=4) for it in (USER, f"CN={USER}") for right in rights))
    admin = cluster.login()
    wait_until(lambda: admin.ask("FindCoordinator", 3, {"key": "g"})["error_code"] == 0)
    return cluster


def secrets(cluster, mechanism):
    """The right one, then wrong and expired ones."""
    if mechanism == "OAUTHBEARER":
        expired = cluster.issuer.token(USER, exp=int(time.time()) - 60)
        return [cluster.issuer.token(USER), pki.TokenIssuer().token(USER), expired]
    if mechanism == "SSL":
        other = pki.make(cluster.directory, "CN=authority", is_authority=True)
        issued = [(cluster.authority, (-1, 1)), (other, (-1, 1)), (cluster.authority, (-2, -1))]
        return [str(issuer.issue(f"CN={USER}", days=days).pem) for issuer, days in issued]
    return [f"{USER}-secret", "wrong"]


def address(cluster, mechanism):
    return cluster.at("SSL" if mechanism == "SSL" else "BOTH")


def with_program(client, cluster, topic, mechanism, secret):
    if client == "kafkajs":
        program = ["node", applications.program(client)[1].with_name("login.js")]
    else:
        program = [go_programs.built("login")]
    arguments = [client, address(cluster, mechanism), topic, cluster.authority.certificate_file, mechanism, USER, secret]
    done = subprocess.run([*program, *arguments], check=False, capture_output=True, text=True, timeout=90)
    if done.returncode:
        raise Refused(done.stderr)
    return done.stdout.strip()


def with_librdkafka(_, cluster, topic, mechanism, secret):
    errors = []
    options = {"bootstrap.servers": address(cluster, mechanism), "ssl.ca.location": str(cluster.authority.certificate_file)}
    options |= {"security.protocol": "SASL_SSL", "sasl.mechanism": mechanism, "error_cb": errors.append, "log_level": 0}
    if mechanism == "SSL":
        del options["sasl.mechanism"]
        options |= {"security.protocol": "SSL", "ssl.key.location": secret, "ssl.certificate.location": secret}
    elif mechanism == "OAUTHBEARER":
        options["oauth_cb"] = lambda _: (secret, time.time() + 3600)
    else:
        options |= {"sasl.username": USER, "sasl.password": secret}
    producer = confluent_kafka.Producer({**options, "enable.idempotence": True})
    producer.produce(topic, b"hello", on_delivery=lambda error, _: error and errors.append(error))
    wait_until(lambda: producer.flush(0.05) == 0 or errors)
    if errors:
        producer.purge()
        raise Refused(errors)
    consumer = confluent_kafka.Consumer({**options, "group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    value = consumer.poll(60).value().decode()
    consumer.close()
    return value


def with_kafka_python(_, cluster, topic, mechanism, secret):
    class Token(AbstractTokenProvider):
        def token(self):
            return secret

    options = {"bootstrap_servers": address(cluster, mechanism), "ssl_cafile": str(cluster.authority.certificate_file)}
    if mechanism == "SSL":
        options |= {"security_protocol": "SSL", "ssl_certfile": secret, "ssl_keyfile": secret}
    else:
        options |= {"security_protocol": "SASL_SSL", "sasl_mechanism": mechanism, "sasl_oauth_token_provider": Token()}
        options |= {"sasl_plain_username": USER, "sasl_plain_password": secret}
    try:
        producer = kafka_python.KafkaProducer(**options, acks="all", bootstrap_timeout_ms=5000)
        try:
            producer.send(topic, b"hello").get(60)
        finally:
            producer.close(5)
    except kafka_python.errors.KafkaError as error:
        raise Refused(error) from error
    consumer = kafka_python.KafkaConsumer(topic, **options, group_id=topic, auto_offset_reset="earliest", consumer_timeout_ms=60_000)
    value = next(consumer).value.decode()
    consumer.close()
    return value


def with_java(_, cluster, topic, mechanism, secret):
    module = {"PLAIN": PLAIN, "OAUTHBEARER": BEARER}.get(mechanism, SCRAM)
    more, system = {}, []
    if mechanism == "SSL":
        more = {"security.protocol": "SSL", "ssl.keystore.type": "PEM", "ssl.keystore.location": secret}
    elif mechanism == "OAUTHBEARER":
        path = cluster.directory / unique("token")
        path.write_text(secret)
        handler = f"{MODULES}.oauthbearer.OAuthBearerLoginCallbackHandler"
        more = {"sasl.login.callback.handler.class": handler, "sasl.oauthbearer.token.endpoint.url": f"file:{path}"}
        system = [f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file:{path}"]
    else:
        module += f' username="{USER}" password="{secret}"'
    flags = ["--bootstrap-server", address(cluster, mechanism), "--topic", topic]
    flags += ["--command-config", cluster.java_properties(mechanism, module, **more)]
    reading = ["--group", topic, "--from-beginning", "--max-messages", 1]
    for tool, own in (("console-producer", ["--sync"]), ("console-consumer", reading)):
        java, *rest = kafka_jars.tool_command(tool, *flags, *own)
        done = subprocess.run([java, *system, *rest], check=False, input="hello\n", capture_output=True, text=True, timeout=120)
        if done.returncode:
            raise Refused(done.stdout + done.stderr)
    return done.stdout.strip()


CLIENTS = {"librdkafka": with_librdkafka, "kafka-python": with_kafka_python, "java": with_java}


@pytest.mark.parametrize("size", ["one", "three"])
@pytest.mark.parametrize("client", [*CLIENTS, "franz-go", "sarama", "kafkajs"])
def test_only_the_right_credentials_write_and_read(request, client, size):
    cluster = prepared(request.getfixturevalue(size))
    mechanisms = MECHANISMS[size == "three" :: 2] if client == "java" else MECHANISMS
    topics = {mechanism: unique("mine") for mechanism in mechanisms}
    hidden = unique("hidden")
    cluster.create_topics(hidden, *topics.values())
    attempt = functools.partial(CLIENTS.get(client, with_program), client, cluster)

    def is_refused(case):
        with pytest.raises(Refused):
            attempt(*case)

    bad = []
    for mechanism, topic in topics.items():
        right, *others = secrets(cluster, mechanism)
        assert attempt(topic, mechanism, right) == "hello", mechanism
        bad += [(topic, mechanism, secret) for secret in others]
    with ThreadPoolExecutor(2 if client == "java" else 10) as pool:
        list(pool.map(is_refused, [*bad, (hidden, mechanism, right)]))


def test_kafkas_tools_manage_users_acls_quotas_and_tokens(three):
    user, topic = unique("user"), unique("topic")
    three.create_topics(topic)

    def run(*arguments, **options):
        done = three.tool(*arguments, **options)
        assert done.returncode == 0, done.stdout + done.stderr
        three.remove_acls("nobody")
        return done.stdout

    entity = ["--entity-type", "users", "--entity-name", user]
    run("configs", "--alter", *entity, "--add-config", "SCRAM-SHA-256=[iterations=8192,password=secret]")
    run("configs", "--alter", *entity, "--add-config", "producer_byte_rate=1024000")
    described = run("configs", "--describe", *entity)
    assert "SCRAM-SHA-256=iterations=8192" in described and "producer_byte_rate=1024000.0" in described
    run("acls", "--add", "--allow-principal", f"User:{user}", "--producer", "--topic", topic)
    assert f"principal=User:{user}, host=*, operation=WRITE" in run("acls", "--list", "--topic", topic)

    own = three.java_properties("SCRAM-SHA-256", f'{SCRAM} username="{user}" password=secret')
    token_id, hmac, owner = run("delegation-tokens", "--create", "--max-life-time-period", -1, properties=own).splitlines()[-1].split()[:3]
    assert owner == f"User:{user}" and len(base64.b64decode(hmac)) == 64
    by_token = three.java_properties("SCRAM-SHA-512", f'{SCRAM} username="{token_id}" password="{hmac}" tokenauth=true')
    assert run("topics", "--list", properties=by_token).split() == [topic]
    run("delegation-tokens", "--expire", "--expiry-time-period", -1, "--hmac", hmac, properties=own)
    refused = three.tool("topics", "--list", properties=by_token)
    assert refused.returncode and "Authentication failed" in refused.stdout + refused.stderr


def test_a_client_renews_its_session_while_it_produces(new_cluster):
    cluster, errors = new_cluster({"connections.max.reauth.ms": 1500}).start(), []
    cluster.create_topics("events")
    properties = cluster.java_properties("PLAIN", f"{PLAIN} username=admin password=admin-secret", retries=0, **{"enable.idempotence": "false"})
    load = ["--topic", "events", "--num-records", 4000, "--record-size", 100, "--throughput", 1000]
    done = cluster.tool("producer-perf-test", *load, properties=properties)
    assert "4000 records sent" in done.stdout and "Exception" not in done.stdout + done.stderr
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512", "error_cb": errors.append}
    login |= {"sasl.username": "admin", "sasl.password": "admin-secret", "bootstrap.servers": cluster.at("SASL")}
    producer = confluent_kafka.Producer(login)
    for _ in range(40):
        producer.produce("events", b"x", on_delivery=lambda error, _: error and errors.append(error))
        assert producer.flush(30) == 0
        time.sleep(0.1)
    assert errors == []
