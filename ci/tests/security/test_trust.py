"""Trust that is taken away stays away, at every port and over a restart."""

import json
import ssl

import pki
import pytest
from clusters import wait_until
from console_api import HTTP, Api
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature
from logins import tls_context
from secure import PLAIN

from .conftest import ottla
from .test_tls import is_admitted, serial, set_option

HTTPS = {"http.listener": "https://127.0.0.1:0"}


def test_changed_files_are_noticed_without_a_signal(new_cluster, tmp_path):
    link, revoked = tmp_path / "own.pem", tmp_path / "crl"
    cluster = new_cluster({"ssl.keystore.location": link, "ssl.crl.location": revoked})
    link.symlink_to(cluster.node_identity.pem)
    revoked.write_bytes(cluster.authority.revocation_list())
    stolen, renewed, token = cluster.authority.issue("CN=a"), cluster.authority.issue("CN=node"), cluster.issuer.token("a")
    assert is_admitted(cluster.start(), stolen) and cluster.connect().bearer(token)["error_code"] == 0

    link.unlink()
    revoked.write_bytes(cluster.authority.revocation_list(stolen))
    (cluster.directory / "keys.json").write_text(json.dumps({"keys": cluster.issuer.keys()[1:]}))
    wait_until(lambda: not is_admitted(cluster, stolen))
    wait_until(lambda: cluster.connect().bearer(token)["error_code"] != 0)
    link.symlink_to(renewed.pem)
    wait_until(lambda: serial(cluster) == renewed.chain[0].serial_number)


def test_a_broken_file_holds_back_no_change_of_another(new_cluster, tmp_path):
    trusted, revoked, other = tmp_path / "trusted.pem", tmp_path / "crl", pki.make(tmp_path, "CN=other", is_authority=True)
    cluster = new_cluster({"listener.name.ssl.ssl.truststore.location": trusted, "ssl.crl.location": revoked})
    first, second, stranger = cluster.authority.issue("CN=a"), cluster.authority.issue("CN=b"), other.issue("CN=c")
    trusted.write_text(cluster.authority.certificate_file.read_text() + other.certificate_file.read_text())
    revoked.write_bytes(cluster.authority.revocation_list(first))
    assert is_admitted(cluster.start(), stranger)

    revoked.write_text("")
    trusted.write_text(cluster.authority.certificate_file.read_text())
    wait_until(lambda: not is_admitted(cluster, stranger))
    assert not is_admitted(cluster, first) and is_admitted(cluster, second)

    trusted.unlink()
    revoked.write_bytes(cluster.authority.revocation_list(first, second))
    wait_until(lambda: not is_admitted(cluster, second))
    assert not is_admitted(cluster, stranger) and is_admitted(cluster, cluster.node_identity)


def test_a_keystore_that_other_nodes_would_refuse_waits_for_the_truststore(new_cluster, tmp_path):
    own, trusted, other = tmp_path / "own.pem", tmp_path / "trusted.pem", pki.make(tmp_path, "CN=other", is_authority=True)
    cluster = new_cluster({"ssl.keystore.location": own, "ssl.truststore.location": trusted})
    own.write_text(cluster.node_identity.pem.read_text())
    trusted.write_text(cluster.authority.certificate_file.read_text())
    address = ("127.0.0.1", cluster.start().listeners[1]["BOTH"])
    before = ssl.get_server_certificate(address)

    own.write_text(other.issue("CN=node").pem.read_text())
    wait_until(lambda: "would refuse it" in cluster.logs())
    assert ssl.get_server_certificate(address) == before

    trusted.write_text(cluster.authority.certificate_file.read_text() + other.certificate_file.read_text())
    wait_until(lambda: ssl.get_server_certificate(address) != before)


@pytest.mark.parametrize("reason", ["does not accept it", "is not valid for", "has expired"])
def test_a_keystore_that_one_listener_refuses_is_shown_by_none(new_cluster, tmp_path, reason):
    own = tmp_path / "own.pem"
    other = pki.make(tmp_path, "CN=other", is_authority=True)
    # By its own truststore, the listener SSL has nothing against the other authority.
    cluster = new_cluster({"ssl.keystore.location": own, "listener.name.ssl.ssl.truststore.location": other.certificate_file})
    own.write_text(cluster.node_identity.pem.read_text())
    ports = cluster.start().listeners[1]

    def shown():
        return {ssl.get_server_certificate(("127.0.0.1", ports[name])) for name in ("SSL", "BOTH")}

    before = shown()
    unfit = {
        "does not accept it": other.issue("CN=node"),
        "is not valid for": cluster.authority.issue("CN=node", hosts=["other.example.com"]),
        "has expired": cluster.authority.issue("CN=node", days=(-9, -1)),
    }
    own.write_text(unfit[reason].pem.read_text())
    wait_until(lambda: any(reason in line and "SSL" in line for line in cluster.logs().splitlines()))
    assert shown() == before

    own.write_text(cluster.authority.issue("CN=node").pem.read_text())
    wait_until(lambda: shown().isdisjoint(before))


def test_a_revocation_at_run_time_takes_effect_or_fails_also_over_a_restart(new_cluster, tmp_path):
    cluster = new_cluster().start()
    stolen, revoked, node = cluster.authority.issue("CN=a"), tmp_path / "crl", cluster.nodes[1]
    revoked.write_bytes(cluster.authority.revocation_list(stolen))
    assert set_option(cluster.login(), "listener.name.SSL.ssl.crl.location", revoked)["error_code"] == 0
    wait_until(lambda: not is_admitted(cluster, stolen))
    for key in ("other.ssl.crl.location", "plaintext.ssl.crl.location", "ssl.ssl.crl.locaton", "ssl.ssl.crl.location"):
        assert set_option(cluster.login(), f"listener.name.{key}", revoked)["error_code"] == 42, key

    node.stop()
    revoked.rename(tmp_path / "moved")
    assert "put the file back" in ottla("--config", node.directory / "server.properties", "--http", "off", code=78).stderr
    (tmp_path / "moved").rename(revoked)
    assert not is_admitted(cluster.start(), stolen) and is_admitted(cluster, cluster.node_identity)


def test_the_console_wants_the_certificate_and_the_password_that_its_listener_wants(new_cluster, tmp_path):
    cluster = new_cluster({**HTTPS, "http.client.listener": "BOTH", "listener.name.both.ssl.client.auth": "required"}).start()
    own, authority = cluster.authority.issue("CN=admin"), cluster.authority.certificate_file
    without = Api(cluster.nodes[1], tls_context(authority)).log_in("admin", status=403)
    assert without.open("GET", "/livez").status == 200

    api = Api(cluster.nodes[1], tls_context(authority, own.pem))
    api.get("users", status=401)
    api.log_in("admin").get("users")
    without.headers = api.headers
    without.get("users", status=403)

    (tmp_path / "crl").write_bytes(cluster.authority.revocation_list(own))
    assert set_option(cluster.login(), "listener.name.both.ssl.crl.location", tmp_path / "crl")["error_code"] == 0
    with pytest.raises(OSError):
        wait_until(lambda: not api.open("GET", "/livez"))
    wait_until(lambda: any("Listener:http" in line and "revoked" in line for line in cluster.logs().splitlines()))


def test_a_certificate_for_monitoring_gets_the_metrics_and_not_the_console(new_cluster, tmp_path):
    trusted, monitoring = tmp_path / "trusted.pem", pki.make(tmp_path, "CN=monitoring", is_authority=True)
    own = {"listener.name.http.ssl.client.auth": "required", "listener.name.http.ssl.truststore.location": trusted}
    cluster = new_cluster({**HTTPS, **own, "http.client.listener": "SSL", "metrics.readers": "User:ANONYMOUS"})
    trusted.write_text(monitoring.certificate_file.read_text() + cluster.authority.certificate_file.read_text())
    node, authority = cluster.start().nodes[1], cluster.authority.certificate_file

    scraper = Api(node, tls_context(authority, monitoring.issue("CN=node").pem))
    assert [scraper.open("GET", path).status for path in ("/metrics", "/livez", "/api/session")] == [200, 200, 403]
    user = cluster.authority.issue("CN=team", is_authority=True).issue("CN=a")
    assert Api(node, tls_context(authority, user.pem)).get("session")["node"]["user"] == "User:CN=a"


def test_a_certificate_logs_in_to_the_console_of_a_listener_with_certificates(new_cluster):
    cluster = new_cluster({**HTTPS, "http.client.listener": "SSL"}).start()
    api = Api(cluster.nodes[1], tls_context(cluster.authority.certificate_file, cluster.authority.issue("CN=a").pem))
    assert api.get("session")["node"]["user"] == "User:CN=a"
    api.log_in("admin", status=401)


def test_an_account_of_the_nodes_listener_does_not_log_in_to_the_console(new_cluster):
    cluster = new_cluster({**HTTP, "listener.name.both.plain.sasl.jaas.config": f'{PLAIN} user_inner="inner-secret";'}).start()
    assert cluster.connect("BOTH").plain("inner", "inner-secret")["error_code"] == 0
    Api(cluster.nodes[1]).log_in("inner", status=401).log_in("alice")


def test_a_key_set_is_read_as_kubernetes_serves_it_and_behind_a_redirect(new_cluster, provider):
    def get(handler):
        if handler.path == "/keys":
            return handler.answer("application/jwk-set+json" in handler.headers["Accept"] and {"keys": keys})
        handler.send_response(301)
        handler.send_header("Location", "/keys")
        return handler.end_headers()

    cluster = new_cluster({"sasl.oauthbearer.jwks.endpoint.url": f"http://127.0.0.1:{provider.server_port}/old"})
    key = ec.generate_private_key(ec.SECP521R1())
    point = {axis: pki.base64url(getattr(key.public_key().public_numbers(), axis).to_bytes(66)) for axis in "xy"}
    keys = [{"kty": "EC", "crv": "P-521", "kid": "large", **point}, {**cluster.issuer.keys()[0], "key_ops": ["encrypt"]}]
    provider.RequestHandlerClass.do_GET = get
    provider.start()
    cluster.start()

    signed, other = (cluster.issuer.token(user, "ES512", "large").rpartition(".")[0] for user in "ab")
    numbers = decode_dss_signature(key.sign(signed.encode(), ec.ECDSA(hashes.SHA512())))
    signature = pki.base64url(b"".join(number.to_bytes(66) for number in numbers))
    assert cluster.connect().bearer(f"{signed}.{signature}")["error_code"] == 0
    assert cluster.connect().bearer(f"{other}.{signature}")["error_code"] != 0
    assert cluster.connect().bearer(cluster.issuer.token("a"))["error_code"] != 0
    wait_until(lambda: "keys are left out" in cluster.logs())
