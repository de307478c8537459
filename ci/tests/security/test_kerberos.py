"""GSSAPI against MIT's KDC. The binary must be built with the feature `gssapi`."""

import os
import socket
import subprocess
import tempfile
from pathlib import Path

import brokers
import kafka_jars
import pytest
from clusters import wait_until
from secure import ALL, GROUP, TOPIC, acl

from .conftest import ottla, refusal_to_start

REALM = "OTTLA.TEST"
SBIN = os.environ["PATH"] + ":/usr/sbin"


def module(directory, principal):
    keytab = directory / f"{principal.partition('/')[0]}.keytab"
    options = f'useKeyTab=true storeKey=true keyTab="{keytab}" principal="{principal}@{REALM}"'
    return f"com.sun.security.auth.module.Krb5LoginModule required {options}"


@pytest.fixture(scope="module")
def realm():
    with tempfile.TemporaryDirectory() as name, pytest.MonkeyPatch.context() as patch:
        at, port = Path(name), brokers.free_port()
        defaults = f"default_realm={REALM}\nrdns=false\ndns_canonicalize_hostname=false\nqualify_shortname=\"\"\ndns_lookup_kdc=false"
        places = f"database_name={at}/db\nkey_stash_file={at}/stash\nkdc_listen=127.0.0.1:{port}\nkdc_tcp_listen=127.0.0.1:{port}"
        (at / "krb5.conf").write_text(f"[libdefaults]\n{defaults}\n[realms]\n{REALM}={{\nkdc=127.0.0.1:{port}\n{places}\n}}\n")
        for variable in ("KRB5_CONFIG", "KRB5_KDC_PROFILE"):
            patch.setenv(variable, f"{at}/krb5.conf")
        patch.setenv("KRB5CCNAME", f"FILE:{at}/cache")
        patch.setenv("KRB5RCACHEDIR", name)
        patch.setenv("PATH", SBIN)
        subprocess.run(["kdb5_util", "create", "-s", "-P", "master"], check=True, capture_output=True)
        queries = []
        for principal in ("kafka/127.0.0.1", "carol", "stale", "expired"):
            queries += [f"addprinc -randkey {principal}", f"ktadd -k {at}/{principal.partition('/')[0]}.keytab {principal}"]
        queries += ["cpw -randkey stale", "modprinc -expire 2001-01-01 expired"]
        subprocess.run(["kadmin.local"], input="\n".join(queries), text=True, check=True, capture_output=True)
        with subprocess.Popen(["krb5kdc", "-n"], stderr=subprocess.DEVNULL) as kdc:
            wait_until(lambda: socket.socket().connect_ex(("127.0.0.1", port)) == 0)
            yield at
            kdc.terminate()


def options(realm):
    return {
        "listener.name.both.sasl.enabled.mechanisms": "GSSAPI,SCRAM-SHA-512",
        "listener.name.both.gssapi.sasl.jaas.config": module(realm, "kafka/127.0.0.1") + ";",
        "sasl.mechanism.inter.broker.protocol": "GSSAPI",
        "sasl.kerberos.service.name": "kafka",
        "sasl.kerberos.principal.to.local.rules": f"RULE:[2:$1@$0](kafka@{REALM})s/.*/node/,DEFAULT",
        "min.insync.replicas": 3,
    }


def test_nodes_commands_java_and_librdkafka_log_in_with_tickets(realm, new_cluster):
    cluster = new_cluster(options(realm), ["ottla"] * 3).start()
    cluster.create_topics("orders", "hidden")
    cluster.allow(acl("carol", ALL, TOPIC, "orders"), acl("carol", ALL, GROUP, "*"))

    def flags(user):
        properties = cluster.java_properties("GSSAPI", module(realm, user), **{"sasl.kerberos.service.name": "kafka"})
        return ["--bootstrap-server", cluster.at("BOTH"), "--command-config", properties]

    ottla("produce", "orders", *flags("carol"), stdin="on three replicas\n")
    for user in ("stale", "expired"):
        assert "Kerberos" in ottla("topic", "list", *flags(user), code=6).stderr

    # Java asks for a ticket by the name of the address, which would be localhost.
    (realm / "hosts").write_text("127.0.0.1 127.0.0.1\n")
    java, *rest = kafka_jars.tool_command("topics", "--list", *flags("carol"))
    java = [java, f"-Djava.security.krb5.conf={realm}/krb5.conf", f"-Djdk.net.hosts.file={realm}/hosts"]
    listed = subprocess.check_output([*java, *rest], text=True, timeout=120)
    assert listed.split() == ["orders"]

    subprocess.run(["kinit", "-kt", realm / "carol.keytab", "carol"], check=True)
    kcat = ["kcat", "-b", cluster.at("BOTH"), "-C", "-t", "orders", "-c", "1", "-Xsecurity.protocol=sasl_ssl"]
    kcat += [f"-Xssl.ca.location={cluster.authority.certificate_file}", "-Xsasl.kerberos.min.time.before.relogin=0"]
    assert subprocess.check_output(kcat, text=True, timeout=60) == "on three replicas\n"

    for message in (b"", b"\x60\x82\xff\xff", bytes(100_000)):
        peer = cluster.connect("BOTH")
        peer.handshake("GSSAPI")
        assert any(peer.authenticate(message)["error_code"] == 58 for _ in range(2)) and peer.is_closed()


def test_a_keytab_without_the_key_stops_the_start(realm, new_cluster):
    wrong = module(realm, "kafka/127.0.0.1").replace("kafka.keytab", "carol.keytab") + ";"
    assert "Kerberos" in refusal_to_start(new_cluster({**options(realm), "listener.name.both.gssapi.sasl.jaas.config": wrong}))
