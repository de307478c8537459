"""The mechanisms, message by message. What takes `both` passes on Kafka, too."""

import base64
import hmac
import json
import ssl
import struct
import time

import pki
import pytest
import wire
from clusters import wait_until
from secure import BEARER, CREATE_TOKENS, DESCRIBE_TOKENS, MODULES, PLAIN, SCRAM, USER, acl

from .conftest import ottla, refusal_to_start, unique

UNSUPPORTED_MECHANISM, ILLEGAL_STATE, FAILED = 33, 34, 58
MECHANISMS = ["SCRAM-SHA-256", "SCRAM-SHA-512"]


def fails(peer, answer):
    return answer["error_code"] == FAILED and peer.is_closed()


def test_a_new_connection_may_ask_for_versions_once_and_nothing_else(both):
    peer = both.connect()
    assert peer.ask("ApiVersions", 0, {})["error_code"] == 0
    with pytest.raises(wire.Closed):
        peer.ask("ApiVersions", 0, {})
    assert not both.connect().is_served()
    with pytest.raises(wire.Closed):
        both.connect().authenticate(b"\0admin\0admin-secret")


def test_a_mechanism_that_is_not_enabled_gets_the_list_of_those_that_are(both):
    for name in ("GSSAPI", "plain", ""):
        peer = both.connect()
        answer = peer.handshake(name)
        assert answer["error_code"] == UNSUPPORTED_MECHANISM and peer.is_closed()
        assert sorted(answer["mechanisms"]) == ["OAUTHBEARER", "PLAIN", *MECHANISMS]


@pytest.mark.parametrize("api, version, body", [("ApiVersions", 2, {}), ("SaslHandshake", 1, {"mechanism": "PLAIN"})])
def test_another_request_within_a_login_is_refused(both, api, version, body):
    peer = both.connect()
    peer.handshake("PLAIN")
    assert peer.ask(api, version, body)["error_code"] == ILLEGAL_STATE and peer.is_closed()


def test_a_login_where_none_is_due_is_refused_and_the_connection_stays(both):
    for peer in (both.login(), both.connect("PLAINTEXT")):
        assert peer.handshake("PLAIN")["error_code"] == ILLEGAL_STATE
        assert peer.authenticate(b"\0admin\0admin-secret")["error_code"] == ILLEGAL_STATE
        assert peer.is_served()


def test_after_a_handshake_of_version_0_the_messages_are_bare(both):
    for login in (lambda it: it.plain("alice", "alice-secret"), lambda it: it.scram("admin", "admin-secret")):
        peer = both.connect()
        peer.is_bare = True
        login(peer)
        assert peer.is_served()
    peer = both.connect()
    peer.is_bare = True
    with pytest.raises(wire.Closed):
        peer.plain("alice", "wrong")


def test_a_length_above_the_limit_closes_at_once(both):
    for has_handshake in (False, True):
        peer = both.connect()
        if has_handshake:
            peer.handshake("PLAIN")
        peer.socket.settimeout(5)
        peer.send_bytes(struct.pack(">i", 524_289))
        assert peer.is_closed()


def test_a_request_behind_a_failed_login_is_never_served(both):
    peer = both.connect()
    peer.handshake("PLAIN")
    peer.send("SaslAuthenticate", 2, {"auth_bytes": b"\0admin\0wrong"})
    peer.send("Metadata", 1, {"topics": []})
    with pytest.raises(wire.Closed):
        assert peer.receive("SaslAuthenticate", 2)[1]["error_code"] == FAILED
        peer.receive("Metadata", 1)


def test_plain_knows_only_its_accounts_and_does_not_say_which(both):
    assert both.login("alice").principal() == "alice"
    said = set()
    for user, password in (("alice", "bob-secret"), ("nobody", "x"), ("node", "node-secret")):
        peer, began = both.connect(), time.monotonic()
        answer = peer.plain(user, password)
        assert fails(peer, answer) and time.monotonic() - began >= 0.09
        said.add(answer["error_message"])
    assert said == {"Authentication failed: Invalid username or password"}


def test_nobody_acts_for_another_user(both):
    logins = [
        lambda peer, other: peer.plain("admin", "admin-secret", other),
        *(lambda peer, other, it=it: peer.scram("admin", "admin-secret", it, other) for it in MECHANISMS),
        lambda peer, other: peer.bearer(both.issuer.token("admin"), other),
    ]
    for login in logins:
        assert login(both.connect(), "admin")["error_code"] == 0
        peer = both.connect()
        assert fails(peer, login(peer, "node"))


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_a_scram_credential_serves_its_own_mechanism(both, mechanism):
    user = unique("a,b=c")
    both.add_user(user, "pä ss", mechanism)
    peer = both.connect("BOTH")
    assert peer.scram(user, "pä ss", mechanism, extensions=",key=value")["error_code"] == 0
    assert peer.principal() == user
    [other] = set(MECHANISMS) - {mechanism}
    for password, used in (("wrong", mechanism), ("pä ss", other)):
        peer = both.connect()
        assert fails(peer, peer.scram(user, password, used))


def test_a_right_proof_over_another_nonce_is_refused(both):
    first = both.connect()
    first.scram("admin", "admin-secret")
    for nonce in (lambda _: first.challenge["r"], lambda it: it[:-1], lambda it: it + "x", lambda it: "x" + it):
        peer = both.connect()
        assert fails(peer, peer.scram("admin", "admin-secret", nonce=nonce))


def test_an_unknown_scram_user_looks_like_a_wrong_password_on_every_node(three):
    seen = {}
    for user in ("admin", "nobody", "nobody else"):
        for node in three.nodes:
            peer = three.connect(node=node)
            answer = peer.scram(user, "wrong")
            assert fails(peer, answer)
            seen.setdefault(user, set()).add((peer.challenge["s"], peer.challenge["i"], answer["error_message"]))
    [[known], [unknown], [other]] = seen.values()
    assert known[1:] == unknown[1:] and unknown[0] != other[0]


def test_credentials_are_changed_and_described_by_kafkas_rules(both):
    def alter(deletions=(), upsertions=()):
        new = [{"mechanism": 1, "iterations": 4096, "salt": b"s", "salted_password": b"p", **it} for it in upsertions]
        answer = both.change("AlterUserScramCredentials", 0, {"deletions": list(deletions), "upsertions": new})
        return [result["error_code"] for result in answer["results"]]

    def describe(*names):
        answer = both.login().ask("DescribeUserScramCredentials", 0, {"users": [{"name": name} for name in names]})
        return [(result["error_code"], result["credential_infos"]) for result in answer["results"]]

    name = unique("user")
    for bad, code in (({"name": ""}, 93), ({"iterations": 4095}, 93), ({"iterations": 16385}, 93), ({"mechanism": 3}, 33)):
        assert alter(upsertions=[{"name": name, **bad}]) == [code]
    assert alter(upsertions=[{"name": name}, {"name": name, "mechanism": 2}]) == [92]
    assert alter(deletions=[{"name": name, "mechanism": 1}]) == [91] and describe(name) == [(91, [])]
    assert alter(upsertions=[{"name": name, "iterations": 5000}]) == [0]
    assert describe(name) == [(0, [{"mechanism": 1, "iterations": 5000}])] and describe(name, name) == [(92, [])]
    assert alter(deletions=[{"name": name, "mechanism": 1}]) == [0] and describe(name) == [(91, [])]


def test_deleting_a_user_closes_its_connections_and_no_others(three):
    user, other = unique("user"), unique("user")
    three.add_user(user, "first")
    three.add_user(other, "first")
    peers, kept = [three.connect(node=node) for node in three.nodes], three.connect()
    for peer in peers:
        peer.scram(user, "first")
    kept.scram(other, "first")
    three.add_user(user, "second")
    assert all(peer.is_served() for peer in peers), "a new password closes nothing"
    three.change("AlterUserScramCredentials", 0, {"deletions": [{"name": user, "mechanism": 2}]})
    assert all(peer.is_closed() for peer in peers) and kept.is_served()


def test_only_a_valid_signed_token_logs_in(both):
    issuer, now = both.issuer, int(time.time())
    for token in (issuer.token("carol"), issuer.token("carol", "ES256"), issuer.token("carol", aud=["x", "kafka"])):
        peer = both.connect()
        assert 3_500_000 < peer.bearer(token)["session_lifetime_ms"] <= 3_600_000
        assert peer.principal() == "carol"
    header, claims, signature = issuer.token("carol").split(".")
    symmetric = pki.base64url(b'{"alg":"HS256","kid":"first"}') + "." + claims
    key = json.dumps(issuer.keys()[0]).encode()
    changes = [{"exp": None}, {"exp": now - 60}, {"iat": None}, {"nbf": now + 600}, {"sub": None}]
    changes += [{"iss": None}, {"iss": "other"}, {"aud": None}, {"aud": "nobody"}]
    for token in [
        *(issuer.token("carol", **change) for change in changes),
        issuer.token("carol", "none"),
        issuer.token("carol", kid="unknown"),
        pki.TokenIssuer().token("carol"),
        f"{symmetric}.{pki.base64url(hmac.digest(key, symmetric.encode(), 'sha256'))}",
        f"{header}.{issuer.token('admin').split('.')[1]}.{signature}",
        f"{header}.{claims}.{signature[:-10]}",
        f"{header}.{claims}",
        "x" * 400_000,
    ]:
        peer = both.connect()
        assert fails(peer, peer.bearer(token)), token[:200]


def test_a_session_ends_with_its_token_unless_the_same_user_renews_it(both):
    def session():
        peer = both.connect()
        lifetime_ms = peer.bearer(both.issuer.token("carol", exp=int(time.time()) + 3))["session_lifetime_ms"]
        assert 0 < lifetime_ms <= 3000
        return peer

    expired, renewed, other_user, other_mechanism = (session() for _ in range(4))
    time.sleep(3.1)
    assert not expired.is_served()
    assert renewed.bearer(both.issuer.token("carol"))["error_code"] == 0 and renewed.is_served()
    assert fails(other_user, other_user.bearer(both.issuer.token("admin")))
    with pytest.raises(wire.Closed):
        other_mechanism.plain("admin", "admin-secret")
        other_mechanism.ask("Metadata", 1, {"topics": []})


def test_nodes_and_commands_renew_their_sessions(new_cluster):
    cluster = new_cluster({"connections.max.reauth.ms": 1500}, ["ottla"] * 3).start()
    properties = cluster.java_properties("PLAIN", f"{PLAIN} username=admin password=admin-secret")
    flags = ["-b", cluster.at("BOTH"), "--command-config", properties]
    ottla("produce", "events", *flags, stdin="one\n")
    peer = cluster.connect()
    assert peer.scram("admin", "admin-secret")["session_lifetime_ms"] == 1500
    time.sleep(4)
    ottla("produce", "events", *flags, stdin="two\n")
    assert "its session has expired" not in cluster.logs()
    assert not peer.is_served()


def test_a_key_set_that_is_away_lets_nobody_in_and_is_read_when_it_is_back(new_cluster, provider):
    cluster = new_cluster()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cluster.node_identity.pem)
    provider.socket = context.wrap_socket(provider.socket, server_side=True)
    provider.start()
    module = f'{BEARER} ssl.truststore.location="{cluster.authority.certificate_file}";'
    url = f"https://localhost:{provider.server_port}/keys"
    cluster.configure({"sasl.oauthbearer.jwks.endpoint.url": url, "listener.name.sasl.oauthbearer.sasl.jaas.config": module})
    cluster.start()

    def logs_in(issuer):
        return cluster.connect().bearer(issuer.token("carol"))["error_code"] == 0

    assert not logs_in(cluster.issuer)
    wait_until(lambda: "cannot read the key set" in cluster.logs())
    provider.keys = cluster.issuer.keys()
    wait_until(lambda: logs_in(cluster.issuer))
    second, reads, began = pki.TokenIssuer("second"), provider.reads, time.monotonic()
    provider.keys = None
    assert not any(logs_in(second) for _ in range(15)) and logs_in(cluster.issuer)
    assert provider.reads - reads <= 2 + time.monotonic() - began
    provider.keys = second.keys()
    wait_until(lambda: logs_in(second))
    assert not logs_in(cluster.issuer)


@pytest.mark.parametrize(
    "options, words",
    [
        ({"sasl.oauthbearer.jwks.endpoint.url": None}, "never accepted"),
        ({"sasl.oauthbearer.jwks.endpoint.url": "file:/nowhere"}, "cannot read it"),
        ({"sasl.oauthbearer.expected.issuer": None}, "sasl.oauthbearer.expected.issuer"),
        ({"sasl.oauthbearer.expected.audience": None}, "sasl.oauthbearer.expected.audience"),
        ({"listener.name.sasl.plain.sasl.jaas.config": "com.sun.security.auth.module.JndiLoginModule required;"}, "Jndi"),
        ({"listener.name.sasl.plain.sasl.jaas.config": f"{PLAIN} user_a=b"}, "line 1, column"),
        ({"listener.name.sasl.plain.sasl.server.callback.handler.class": "a.Ldap"}, "a.Ldap"),
        ({"principal.builder.class": "a.Builder"}, "principal.builder.class"),
        ({"sasl.enabled.mechanism": "PLAIN"}, "no SASL option has this name"),
    ],
)
def test_what_would_protect_less_than_it_says_stops_the_start(new_cluster, options, words):
    assert words in refusal_to_start(new_cluster(options))


def test_a_jaas_file_and_scram_between_controllers_survive_a_restart(new_cluster, monkeypatch, tmp_path):
    jaas = tmp_path / "jaas.conf"
    modules = f'{SCRAM} username="node" password="node-secret";\r\n {PLAIN} user_admin="admin-secret";'
    jaas.write_text(f"\ufeff// nodes\r\nKafkaServer {{\r\n {modules}\r\n}};\r\n")
    monkeypatch.setenv("KAFKA_OPTS", f"-Xmx1g -Djava.security.auth.login.config={jaas}")
    mechanisms = ("plain", "scram-sha-512")
    options = {f"listener.name.{it}.{name}.sasl.jaas.config": None for it in ("sasl", "both") for name in mechanisms}
    protocols = "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL:SASL_PLAINTEXT,BOTH:SASL_SSL,CONTROLLER:SASL_PLAINTEXT"
    options |= {"listener.security.protocol.map": protocols, "sasl.mechanism.controller.protocol": "SCRAM-SHA-512"}
    cluster = new_cluster(options, ["ottla"] * 3).start()
    cluster.create_topics("before")
    for node in cluster.nodes.values():
        node.kill()
    cluster.start().create_topics("after")
    assert cluster.connect().plain("alice", "alice-secret")["error_code"] == FAILED


def test_nodes_log_in_to_each_other_with_tokens_of_a_provider(new_cluster, provider):
    options = {"sasl.mechanism.inter.broker.protocol": "OAUTHBEARER", "min.insync.replicas": 3}
    options["listener.name.both.oauthbearer.sasl.jaas.config"] = f'{BEARER} clientId=node clientSecret="s3cret";'
    options["listener.name.both.oauthbearer.sasl.login.callback.handler.class"] = (
        f"{MODULES}.oauthbearer.OAuthBearerLoginCallbackHandler"
    )
    options["sasl.oauthbearer.token.endpoint.url"] = url = f"http://127.0.0.1:{provider.server_port}/token"
    cluster = new_cluster(options, ["ottla"] * 3)
    right = "Basic " + base64.b64encode(b"node:s3cret").decode()
    provider.grant = lambda header: header == right and cluster.issuer.token("node")
    provider.start()
    cluster.start()
    client = {"security.protocol": "sasl_plaintext", "sasl.mechanisms": "OAUTHBEARER", "sasl.oauthbearer.client.id": "node"}
    flags = ["-b", cluster.at("SASL"), "-X", f"sasl.oauthbearer.token.endpoint.url={url}"]
    flags += [f"-X{key}={value}" for key, value in client.items()]
    ottla("produce", "events", *flags, "-Xsasl.oauthbearer.client.secret=s3cret", stdin="on three replicas\n")
    refused = ottla("topic", "list", *flags, "-Xsasl.oauthbearer.client.secret=wrong", "--timeout", "1s", code=5)
    assert "no token from" in refused.stderr


def test_a_delegation_token_logs_in_as_its_owner_until_it_is_expired(both):
    def create(peer, **body):
        return peer.ask("CreateDelegationToken", 3, {"owner_principal_type": None, "owner_principal_name": None, **body})

    def visible(user, owners=None):
        answer = both.login(user).ask("DescribeDelegationToken", 3, {"owners": owners})
        return token["hmac"] in [it["hmac"] for it in answer["tokens"]]

    def logs_in(mechanism="SCRAM-SHA-256"):
        return both.connect().by_token(token, mechanism)["error_code"] == 0

    token = create(both.login("alice"), renewers=[{"principal_type": "User", "principal_name": "bob"}])
    assert token["hmac"] == hmac.digest(b"token-secret", token["token_id"].encode(), "sha512")
    spans = [token[name] - token["issue_timestamp_ms"] for name in ("expiry_timestamp_ms", "max_timestamp_ms")]
    assert spans == [86_400_000, 604_800_000]
    wait_until(lambda: all(map(logs_in, MECHANISMS)))
    holder = both.connect()
    holder.by_token(token)
    assert [create(peer)["error_code"] for peer in (holder, both.connect("PLAINTEXT"))] == [64, 64]
    assert both.connect().by_token({**token, "hmac": b"x" * 64})["error_code"] == FAILED
    assert [visible(user) for user in ("alice", "bob", "u39")] == [True, True, False] and not visible("alice", [])

    of_alice = {"owner_principal_type": "User", "owner_principal_name": "alice"}
    assert create(both.login("u39"), **of_alice)["error_code"] == 65
    assert create(both.login("alice"), renewers=[{"principal_type": "Group", "principal_name": "a"}])["error_code"] == 67
    both.allow(*(acl("u39", operation, USER, "User:alice") for operation in (CREATE_TOKENS, DESCRIBE_TOKENS)))
    assert create(both.login("u39"), **of_alice)["principal_name"] == "alice" and visible("u39")

    def renew(user, key=token["hmac"]):
        return both.login(user).ask("RenewDelegationToken", 2, {"hmac": key, "renew_period_ms": 60_000})

    assert [renew("u39")["error_code"], renew("alice", b"x")["error_code"]] == [63, 62]
    assert abs(renew("bob")["expiry_timestamp_ms"] - time.time() * 1000 - 60_000) < 30_000
    removal = {"hmac": token["hmac"], "expiry_time_period_ms": -1}
    assert [both.login(user).ask("ExpireDelegationToken", 2, removal)["error_code"] for user in ("u39", "bob")] == [63, 0]
    wait_until(lambda: not logs_in())
    assert both.nodes[1].kind == "kafka" or holder.is_closed()


@pytest.mark.parametrize("change", [("delete", "--yes"), ("password", "--password-stdin")], ids=lambda change: change[0])
def test_a_token_ends_with_the_account_or_the_password_that_gave_it(one, change):
    def token_of(user):
        one.add_user(user, "secret")
        peer = one.connect()
        assert peer.scram(user, "secret")["error_code"] == 0
        token = peer.ask("CreateDelegationToken", 3, {"owner_principal_type": None, "owner_principal_name": None})
        wait_until(lambda: logs_in(token))
        return token

    def logs_in(token):
        return one.connect().by_token(token)["error_code"] == 0

    leaver = unique("leaver")
    of_leaver, of_other = token_of(leaver), token_of(unique("other"))
    login = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN", "sasl.username=admin", "sasl.password=admin-secret"]
    ottla("user", *change, leaver, "-b", one.at("SASL"), *(f"-X{setting}" for setting in login), stdin="new")

    wait_until(lambda: not logs_in(of_leaver))
    assert logs_in(of_other)


def test_an_expired_token_is_refused_and_then_removed(new_cluster):
    cluster = new_cluster({"delegation.token.expiry.check.interval.ms": 200}).start()
    alice = cluster.login("alice")
    token = alice.ask("CreateDelegationToken", 3, {"max_lifetime_ms": 1})
    time.sleep(0.01)
    assert token["error_code"] == 0 and cluster.connect().by_token(token)["error_code"] == FAILED
    wait_until(lambda: alice.ask("DescribeDelegationToken", 3, {"owners": None})["tokens"] == [])


def test_without_a_secret_there_are_no_tokens(new_cluster):
    alice = new_cluster({"delegation.token.secret.key": None}).start().login("alice")
    apis = ("CreateDelegationToken", "RenewDelegationToken", "ExpireDelegationToken", "DescribeDelegationToken")
    assert [alice.ask(api, 2, {})["error_code"] for api in apis] == [61] * 4
