"""Stores, the certificates of clients, and reloads. What takes `both` passes on Kafka, too."""

import json
import signal
import ssl
import subprocess
import urllib.request

import pki
import pytest
from clusters import wait_until
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from logins import Peer, tls_context

from .conftest import fetch_request, ottla, produce, refusal_to_start, unique


def run(*command):
    subprocess.run([*map(str, command)], check=True, capture_output=True)


def is_admitted(cluster, own, listener="SSL"):
    try:
        return cluster.connect(listener, own=own).is_served()
    except (ssl.SSLError, ConnectionError):
        return False


def serial(cluster, listener="SSL"):
    peer = cluster.connect(listener, own=cluster.node_identity)
    return x509.load_der_x509_certificate(peer.socket.getpeercert(binary_form=True)).serial_number


def stores(identity, authority, at):
    """Options for each way in which people keep a key and their trust."""
    key, chain, trusted = identity.key_file, identity.certificate_file, authority.certificate_file
    export = ["openssl", "pkcs12", "-export", "-in", chain, "-inkey", key, "-passout", "pass:störe1", "-name", "a"]
    run(*export, "-out", at / "aes.p12")
    run(*export, "-out", at / "old.p12", "-keypbe", "PBE-SHA1-3DES", "-certpbe", "PBE-SHA1-3DES", "-macalg", "sha1")
    run(*export, "-out", at / "source.p12", "-passout", "pass:source")
    convert = ["keytool", "-importkeystore", "-srckeystore", at / "source.p12", "-srcstorepass", "source", "-alias", "a"]
    run(*convert, "-destkeystore", at / "key.jks", "-deststoretype", "JKS", "-storepass", "stored", "-destkeypass", "of-key")
    run(*convert, "-destkeystore", at / "pkcs12.jks", "-storepass", "stored", "-destkeypass", "stored")
    for kind in ("JKS", "PKCS12"):
        into = ["-keystore", at / f"trust.{kind}", "-storetype", kind, "-storepass", "trusted"]
        run("keytool", "-importcert", "-noprompt", "-file", trusted, *into)
    run("openssl", "pkcs12", "-export", "-nokeys", "-in", trusted, "-passout", "pass:trusted", "-out", at / "trust.p12")
    for name, cipher in (("3des", ["-v1", "PBE-SHA1-3DES"]), ("pbes2", ["-v2", "aes-256-cbc"])):
        run("openssl", "pkcs8", "-topk8", "-in", key, "-passout", "pass:of-key", *cipher, "-out", at / name)
        (at / f"{name}.pem").write_text((at / name).read_text() + chain.read_text())
    traditional = subprocess.check_output(["openssl", "pkey", "-traditional", "-in", key], text=True)
    (at / "windows.pem").write_bytes(b"\xef\xbb\xbf" + (chain.read_text() + traditional).replace("\n", "\r\n").encode())

    def files(own, password, trust):
        locations = {"keystore.location": at / own, "truststore.location": trust}
        return {**locations, "keystore.password": password, "truststore.password": "trusted"}

    def inline(path):
        return path.read_text().replace("\n", " ")

    return [
        files("aes.p12", "störe1", at / "trust.PKCS12"),
        files("old.p12", "störe1", at / "trust.p12"),
        files("pkcs12.jks", "stored", at / "trust.JKS"),
        {**files("key.jks", "stored", at / "trust.JKS"), "key.password": "of-key"},
        {**files("3des.pem", None, trusted), "key.password": "of-key"},
        {**files("pbes2.pem", None, trusted), "key.password": "of-key"},
        files("windows.pem", None, trusted),
        {"keystore.key": inline(key), "keystore.certificate.chain": inline(chain), "truststore.certificates": inline(trusted)},
    ]


@pytest.mark.parametrize("has_rsa", [False, True])
def test_every_kind_of_store_opens_for_a_node_and_for_a_command(new_cluster, tmp_path, has_rsa):
    cluster = new_cluster()
    intermediate = cluster.authority.issue("CN=intermediate", is_authority=True)
    kinds = stores(intermediate.issue("CN=node", has_rsa=has_rsa), cluster.authority, tmp_path)
    unset = {f"ssl.{key}": None for kind in kinds for key in kind} | {"ssl.keystore.type": None, "ssl.truststore.type": None}
    for kind in kinds:
        options = {f"ssl.{key}": value for key, value in kind.items() if value}
        cluster.configure(unset | options)
        assert is_admitted(cluster.start(), cluster.authority.issue("CN=client")), kind
        flags = [f"-X{key}={value}" for key, value in options.items()]
        ottla("acl", "list", "-b", cluster.at("SSL"), "-Xsecurity.protocol=SSL", *flags)
        cluster.nodes[1].stop()


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_large_records_pass_in_both_versions(one, version):
    topic, value = unique("topic"), bytes(range(256)) * 3500
    one.create_topics(topic)
    peer = Peer(one.at("SSL"), tls_context(one.authority.certificate_file, one.node_identity.pem, version))
    assert produce(peer, topic, value)["error_code"] == 0
    assert value in peer.ask("Fetch", 12, fetch_request(topic))["responses"][0]["partitions"][0]["records"]


def test_versions_and_suites_can_be_narrowed(new_cluster):
    suite = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"
    cluster = new_cluster({"listener.name.ssl.ssl.enabled.protocols": "TLSv1.2", "listener.name.ssl.ssl.cipher.suites": suite})
    peer = cluster.start().connect("SSL", own=cluster.node_identity)
    assert peer.socket.cipher()[:2] == ("ECDHE-ECDSA-AES256-GCM-SHA384", "TLSv1.2")
    assert cluster.connect("BOTH").socket.version() == "TLSv1.3"


def test_a_required_certificate_must_be_valid_and_meant_for_a_client(both):
    authority = both.authority
    assert is_admitted(both, authority.issue("CN=a"))
    assert is_admitted(both, authority.issue("CN=below", is_authority=True).issue("CN=a"))
    refused = {
        "none": None,
        "expired": authority.issue("CN=a", days=(-2, -1)),
        "not valid yet": authority.issue("CN=a", days=(1, 2)),
        "an authority of the same name": pki.make(both.directory, "CN=authority", is_authority=True).issue("CN=a"),
        "signed by a leaf": authority.issue("CN=leaf").issue("CN=admin"),
        "for servers": authority.issue("CN=a", uses=(ExtendedKeyUsageOID.SERVER_AUTH,)),
        "self-signed": pki.make(both.directory, "CN=admin"),
    }
    assert [why for why, own in refused.items() if is_admitted(both, own)] == []
    assert both.connect("BOTH").plain("alice", "alice-secret")["error_code"] == 0, "a login needs no certificate"


def test_a_certificate_of_version_1_is_admitted_if_its_authority_is_trusted(both):
    def version_1(authority):
        own = authority.issue("CN=old")
        request = subprocess.check_output(["openssl", "req", "-new", "-key", own.key_file, "-subj", "/CN=old"])
        sign = ["openssl", "x509", "-req", "-CA", authority.certificate_file, "-CAkey", authority.key_file, "-set_serial", "7"]
        certificate = x509.load_pem_x509_certificate(subprocess.check_output(sign, input=request, stderr=subprocess.DEVNULL))
        if certificate.version != x509.Version.v1:
            pytest.skip("this openssl makes no certificates of version 1")
        return pki.Identity(own.key, [certificate], both.directory)

    assert both.connect("SSL", own=version_1(both.authority)).principal() == "CN=old"
    assert not is_admitted(both, version_1(pki.make(both.directory, "CN=authority", is_authority=True)))


def test_principals_are_spelled_as_in_kafka(one, kafka):
    def part(*values):
        return x509.RelativeDistinguishedName([x509.NameAttribute(oid, text) for oid, text in values])

    plain = [(NameOID.DOMAIN_COMPONENT, "org"), (NameOID.COUNTRY_NAME, "DE"), (NameOID.STATE_OR_PROVINCE_NAME, "Bayern")]
    plain += [(NameOID.STREET_ADDRESS, "Weg 1"), (NameOID.USER_ID, "u"), (NameOID.LOCALITY_NAME, "München")]
    subjects = [
        [part(value) for value in plain],
        [part((NameOID.COMMON_NAME, ' #a,b+c=d;<e>"f\\ '))],
        [part((NameOID.COMMON_NAME, "a"), (NameOID.ORGANIZATIONAL_UNIT_NAME, "b"))],
        [part((NameOID.EMAIL_ADDRESS, "a@b.c")), part((NameOID.SERIAL_NUMBER, "7")), part((NameOID.COMMON_NAME, "名前"))],
    ]
    for subject in map(x509.Name, subjects):
        ours, kafkas = (it.connect("SSL", own=it.authority.issue(subject)).principal() for it in (one, kafka))
        assert ours == kafkas != ""


def test_rules_name_the_user_and_a_requested_certificate_may_be_missing(new_cluster):
    rules = "RULE:^CN=(.*?),OU=Apps$/$1a/L,RULE:^CN=node$/node/"
    cluster = new_cluster({"ssl.principal.mapping.rules": rules, "listener.name.ssl.ssl.client.auth": "requested"}).start()
    assert cluster.connect("SSL", own=cluster.authority.issue("CN=Billing,OU=Apps")).principal() == "billinga"
    assert cluster.connect("SSL").principal() == "ANONYMOUS"
    assert not is_admitted(cluster, cluster.authority.issue("CN=no rule"))
    assert not is_admitted(cluster, cluster.authority.issue("CN=a,OU=Apps", days=(-2, -1)))
    wait_until(lambda: "no rule of ssl.principal.mapping.rules matches CN=no rule" in cluster.logs())


def set_option(peer, key, value, resource="1"):
    resources = [{"resource_type": 4, "resource_name": resource, "configs": [{"name": key, "value": str(value)}]}]
    return peer.ask("IncrementalAlterConfigs", 1, {"resources": resources})["responses"][0]


def test_a_store_is_read_again_when_its_option_is_set(both):
    key, path, admin = "listener.name.ssl.ssl.keystore.location", both.directory / "renewed.pem", both.login()
    earlier = both.connect("SSL", own=both.node_identity)
    for _ in range(2):
        renewed = both.authority.issue("CN=node")
        path.write_bytes(renewed.pem.read_bytes())
        assert set_option(admin, key, path)["error_code"] == 0
        wait_until(lambda renewed=renewed: serial(both) == renewed.chain[0].serial_number)
    assert earlier.is_served() and serial(both, "BOTH") == both.node_identity.chain[0].serial_number

    secret = both.directory / "secret.txt"
    secret.write_text("root:planted-content")
    others = [both.authority.issue("CN=other").pem, both.authority.issue("CN=node", hosts=("127.0.0.1",)).pem]
    for bad in (secret, both.directory / "missing", *others):
        answer = set_option(admin, key, bad)
        assert answer["error_code"] == 42 and "planted" not in answer["error_message"]
    assert set_option(admin, "ssl.keystore.location", path)["error_code"] == 42
    assert set_option(admin, key, path, resource="")["error_code"] == 42
    assert set_option(both.login("alice"), key, secret)["error_code"] == 31
    assert serial(both) == renewed.chain[0].serial_number


def test_no_file_is_opened_for_a_client_without_the_right_and_no_url_is_taken(one):
    answers = [set_option(one.login("alice"), "listener.name.ssl.ssl.keystore.location", it) for it in ("/nowhere", "/etc")]
    assert answers[0] == answers[1] and answers[0]["error_code"] == 31
    for key in ("sasl.oauthbearer.jwks.endpoint.url", "listener.name.sasl.oauthbearer.sasl.oauthbearer.jwks.endpoint.url"):
        assert set_option(one.login(), key, "file:/etc/passwd")["error_code"] == 42


def test_sighup_reads_stores_and_revocation_lists_and_keeps_the_old_ones_if_they_are_broken(new_cluster):
    cluster = new_cluster()
    client, other, revoked = cluster.authority.issue("CN=a"), cluster.authority.issue("CN=a"), cluster.directory / "crl"
    path = cluster.directory / "own.pem"
    path.write_bytes(cluster.node_identity.pem.read_bytes())
    revoked.write_bytes(cluster.authority.revocation_list())
    cluster.configure({"ssl.crl.location": revoked, "ssl.keystore.location": path})
    assert is_admitted(cluster.start(), client)

    def reload():
        done = cluster.logs().count("complete")
        cluster.nodes[1].process.send_signal(signal.SIGHUP)
        wait_until(lambda: cluster.logs().count("complete") > done)

    renewed = cluster.authority.issue("CN=node")
    path.write_bytes(renewed.pem.read_bytes())
    revoked.write_bytes(cluster.authority.revocation_list(client))
    reload()
    assert not is_admitted(cluster, client) and is_admitted(cluster, other)
    path.write_bytes(renewed.pem.read_bytes()[:300])
    reload()
    assert serial(cluster) == renewed.chain[0].serial_number and not is_admitted(cluster, client)
    wait_until(lambda: "cannot reload the certificates" in cluster.logs())


def test_a_broken_store_stops_the_start_with_one_line(new_cluster, tmp_path):
    cluster = new_cluster()
    own = cluster.node_identity
    export = ["openssl", "pkcs12", "-export", "-in", own.certificate_file, "-inkey", own.key_file, "-passout", "pass:right"]
    store = subprocess.check_output(export)
    for content, words in [
        (b"", "empty"),
        (b"planted content", "neither PEM, PKCS12 nor JKS"),
        (store[:200], "truncated"),
        (store, "password"),
        (b"\xfe\xed\xfe\xed\0\0\0\2\xff\xff\xff\xff", "truncated"),
        (own.certificate_file.read_bytes(), "no private key"),
        (cluster.authority.key_file.read_bytes() + own.certificate_file.read_bytes(), "belongs to a certificate"),
    ]:
        (tmp_path / "store").write_bytes(content)
        cluster.configure({"ssl.keystore.location": tmp_path / "store", "ssl.keystore.password": "planted"})
        line = refusal_to_start(cluster)
        assert words in line and f"ssl.keystore.location={tmp_path}" in line and "planted" not in line


def test_a_command_checks_the_authority_and_the_name_of_a_broker(new_cluster):
    cluster = new_cluster()
    cluster.configure({"listener.name.both.ssl.keystore.location": cluster.authority.issue("CN=x", hosts=("other",)).pem})
    login = ["-Xsecurity.protocol=sasl_ssl", "-Xsasl.mechanism=PLAIN", "-Xsasl.username=admin", "-Xsasl.password=admin-secret"]
    command = ["acl", "list", "-b", cluster.start().at("BOTH"), *login]
    trust = f"-Xssl.ca.location={cluster.authority.certificate_file}"
    assert "not signed by an authority" in ottla(*command, code=6).stderr
    assert "not valid for 127.0.0.1" in ottla(*command, trust, code=6).stderr
    ottla(*command, trust, "-Xssl.endpoint.identification.algorithm=")
    assert "expects TLS" in ottla("topic", "list", "-b", cluster.at("BOTH"), code=1).stderr


def test_the_http_listener_can_have_tls(new_cluster):
    cluster = new_cluster({"http.listener": "https://127.0.0.1:0"}).start()
    url = json.loads(cluster.nodes[1].ports_file.read_text())["http_url"]
    assert urllib.request.urlopen(f"{url}/livez", context=tls_context(cluster.authority.certificate_file)).status == 200
