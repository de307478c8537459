"""Certificate chains of company authorities, and generated ones beside Java's verdict."""

import ipaddress
import os
import random
import subprocess
from pathlib import Path

import pki
from clusters import wait_until
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID as Use

from .conftest import ottla
from .test_tls import is_admitted

Oid, name_of = x509.ObjectIdentifier, x509.Name.from_rfc4514_string
AUTHORITY = (x509.BasicConstraints(True, None), True)
TEAM = x509.DNSName("team.test")
SUBTREES = [
    TEAM,
    x509.DirectoryName(name_of("O=shop")),
    x509.RFC822Name("team.test"),
    x509.IPAddress(ipaddress.ip_network("10.0.0.0/8")),
    x509.UniformResourceIdentifier("team.test"),
]
NAMES = [
    *map(x509.DNSName, ["a.team.test", "TEAM.test", "steam.test"]),
    *map(x509.RFC822Name, ["a@team.test", "a@b.team.test"]),
    *(x509.IPAddress(ipaddress.ip_address(text)) for text in ["10.1.2.3", "11.1.2.3", "::1"]),
    *map(x509.UniformResourceIdentifier, ["spiffe://team.test/a", "spiffe://other.test/a"]),
]
# From policy 1.2.3 to 1.2.4.
MAPPING = x509.UnrecognizedExtension(Oid("2.5.29.33"), bytes.fromhex("300a300806022a0306022a04"))


def issue(issuer, subject, *extensions, key=None, digest=hashes.SHA256, days=(-1, 30), salt=None):
    """An extension is its value, and whether it is critical."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    names = (issuer.chain[0].subject, name_of(subject))
    builder = x509.CertificateBuilder(*names, key.public_key(), x509.random_serial_number(), *map(pki.day, days))
    for value, is_critical in extensions:
        builder = builder.add_extension(value, is_critical)
    pss = padding.PSS(padding.MGF1(digest()), salt) if salt else None
    certificate = builder.sign(issuer.key, digest(), rsa_padding=pss)
    above = [each for each in issuer.chain if each.subject != name_of("CN=authority")]
    return pki.Identity(key, [certificate, *above], issuer.directory)


def policies(*ids, qualifiers=None):
    return x509.CertificatePolicies([x509.PolicyInformation(Oid(each), qualifiers) for each in ids])


def key_usage(signs, certifies):
    return x509.KeyUsage(signs, False, True, False, False, certifies, False, False, False)


def drawn_extensions(draw, is_leaf):
    subtrees = draw.sample(SUBTREES, 2)
    ids = draw.sample(["1.2.3", "1.2.4", "2.5.29.32.0"], draw.randint(1, 2))
    chances = [
        (0.5 if is_leaf else 0.98, x509.BasicConstraints(False, None) if is_leaf else x509.BasicConstraints(True, draw.choice([None, None, 0, 1, 2]))),
        (0.3, key_usage(draw.random() < 0.85, draw.random() < 0.9)),
        (0.3, x509.ExtendedKeyUsage([draw.choice([Use.CLIENT_AUTH, Use.SERVER_AUTH, Use.ANY_EXTENDED_KEY_USAGE])])),
        (0.7, policies(*ids, qualifiers=["https://team.test"] if draw.random() < 0.05 else None)),
        (0.25, x509.PolicyConstraints(*draw.choice([(0, None), (1, 0), (2, 1), (None, 0)]))),
        (0.03, x509.UnrecognizedExtension(Oid("1.2.9"), b"\5\0")),
        (0.03, x509.IssuerAlternativeName([TEAM])),
    ]
    if is_leaf:
        chances += [(0.6, x509.SubjectAlternativeName(draw.sample(NAMES, 2)))]
    else:
        constraints = x509.NameConstraints(*draw.choice([(subtrees, None), (None, subtrees)]))
        chances += [(0.35, constraints), (0.2, x509.InhibitAnyPolicy(draw.randint(0, 1))), (0.2, MAPPING)]
    # Java ignores an inhibitAnyPolicy that is not critical.
    return [(value, draw.random() < 0.5 or isinstance(value, x509.InhibitAnyPolicy)) for chance, value in chances if draw.random() < chance]


def drawn_chain(draw, issuer):
    subjects = [f"CN=level {level},O=shop" for level in range(draw.randint(0, 3))]
    common = draw.choice(["app", "an app", "a.team.test", "broker.test", "10.0.0.1", "11.0.0.1"])
    subjects.append(f"CN={common},O={draw.choice(['shop', 'SHOP', 'other'])}")
    for subject in subjects:
        if draw.random() < 0.02:
            issuer = pki.Identity(ec.generate_private_key(ec.SECP256R1()), issuer.chain, issuer.directory)
        days = (-2, -1) if draw.random() < 0.02 else (-1, 30)
        digest = hashes.SHA512 if draw.random() < 0.05 else hashes.SHA256
        issuer = issue(issuer, subject, *drawn_extensions(draw, subject == subjects[-1]), days=days, digest=digest)
    return issuer


def may_be_refused(own):
    """The two rules of decision 0088 that are stricter than Java's, as far as these chains meet them."""
    extensions = [extension for certificate in own.chain for extension in certificate.extensions]
    kinds = {type(extension.value) for extension in extensions}
    has_host_as_name = "." in own.chain[0].subject.rfc4514_string() and {x509.NameConstraints, x509.SubjectAlternativeName} <= kinds
    critical = [extension.value for extension in extensions if extension.critical and isinstance(extension.value, x509.CertificatePolicies)]
    return has_host_as_name or any(policy.policy_qualifiers for each in critical for policy in each)


def test_generated_chains_are_judged_as_java_does(one, java):
    draw = random.Random(os.environ.get("CI_SEED", "1"))
    chains = [drawn_chain(draw, one.authority) for _ in range(600)]
    files = [own.certificate_file for own in [one.authority, *chains]]
    verdicts = subprocess.check_output(["java", Path(__file__).with_name("Chains.java"), *files], text=True).splitlines()
    assert 100 < verdicts.count("admitted") < 500

    for own, verdict in zip(chains, verdicts, strict=True):
        evidence = f"Java: {verdict}\n{own.certificate_file.read_text()}"
        if is_admitted(one, own):
            assert verdict == "admitted", evidence
        else:
            assert verdict != "admitted" or may_be_refused(own), evidence


def test_the_certificates_of_company_authorities_are_admitted(one):
    def below(*values, key=None, **options):
        issuer = issue(one.authority, "CN=issuing", AUTHORITY, *[(value, True) for value in values], key=key)
        return issue(issuer, "CN=app,O=shop", (policies("1.2.3"), True), **options)

    cases = {
        "a required policy": below(policies("1.2.3"), x509.PolicyConstraints(0, 0), x509.InhibitAnyPolicy(0)),
        "a constrained directory name": below(x509.NameConstraints([SUBTREES[1]], None)),
        "an issuer for servers": below(x509.ExtendedKeyUsage([Use.SERVER_AUTH])),
        "SHA-512": below(digest=hashes.SHA512),
        "P-384 and SHA-512": below(key=ec.generate_private_key(ec.SECP384R1()), digest=hashes.SHA512),
        "P-521 and SHA-256": below(key=ec.generate_private_key(ec.SECP521R1())),
        "PSS with the longest salt": below(key=rsa.generate_private_key(65537, 2048), salt=222),
        "a key of P-521": issue(one.authority, "CN=app", key=ec.generate_private_key(ec.SECP521R1())),
    }
    assert [case for case, own in cases.items() if not is_admitted(one, own)] == []

    # Another key of the same kind signs in the name of each issuer.
    for case, key, options in [
        ("SHA-512", ec.generate_private_key(ec.SECP256R1()), {"digest": hashes.SHA512}),
        ("P-521 and SHA-256", ec.generate_private_key(ec.SECP521R1()), {}),
        ("PSS with the longest salt", rsa.generate_private_key(65537, 2048), {"salt": 222}),
    ]:
        assert not is_admitted(one, issue(pki.Identity(key, cases[case].chain[1:], one.directory), "CN=app", **options)), case


def test_a_copy_of_the_root_gives_a_refused_chain_no_second_chance(one):
    own = issue(one.authority, "CN=app", (policies("1.2.3", qualifiers=["https://team.test"]), True))
    assert not is_admitted(one, pki.Identity(own.key, own.chain + one.authority.chain, one.directory))


def test_a_node_may_have_a_certificate_with_critical_policies(new_cluster):
    cluster = new_cluster()
    names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    own = issue(cluster.authority, "CN=node", (policies("1.2.3"), True), (names, False))
    cluster.configure({"ssl.keystore.location": own.pem})
    stores = [f"-Xssl.keystore.location={own.pem}", f"-Xssl.ca.location={cluster.authority.certificate_file}"]
    assert ottla("acl", "list", "-b", cluster.start().at("SSL"), "-Xsecurity.protocol=SSL", *stores, code=None).returncode == 0


def test_a_node_warns_of_its_own_certificate_if_others_will_refuse_it(new_cluster):
    cluster = new_cluster()
    for_servers = x509.UnrecognizedExtension(Oid("2.16.840.1.113730.1.1"), b"\3\2\6\x40")
    cluster.configure({"ssl.keystore.location": issue(cluster.authority, "CN=node", (for_servers, False)).pem})
    cluster.start()
    wait_until(lambda: "other nodes will refuse this certificate" in cluster.logs())


def test_a_client_may_have_an_rsa_pss_key(one):
    own = one.authority.issue("CN=replaced")
    signer = ["-CA", one.authority.certificate_file, "-CAkey", one.authority.key_file]
    request = ["openssl", "req", "-newkey", "rsa-pss", "-nodes", "-subj", "/CN=pss", "-keyout", "-", *signer]
    own.pem.write_bytes(subprocess.check_output(request, stderr=subprocess.DEVNULL))
    assert one.connect("SSL", own=own).principal() == "CN=pss"


def test_a_limited_authority_cannot_name_a_principal_outside_of_its_hosts(one):
    team = issue(one.authority, "CN=team", AUTHORITY, (x509.NameConstraints([TEAM], None), True))
    assert is_admitted(one, issue(team, "CN=a.team.test"))
    assert not is_admitted(one, issue(team, "CN=broker.test"))
    for subject in ("CN=broker.test", "CN=*.other.test", "CN=kafka_1.test", "CN=a.team.test,CN=broker.test"):
        assert not is_admitted(one, issue(team, subject, (x509.SubjectAlternativeName([TEAM]), False))), subject
    assert is_admitted(one, issue(team, "CN=*.team.test"))
    wait_until(lambda: "the nameConstraints of CN=team" in one.logs())


def test_a_revocation_reaches_all_of_a_bundle_below_it_and_a_useless_authority_is_named(new_cluster, tmp_path):
    cluster = new_cluster({"ssl.truststore.location": tmp_path / "bundle", "ssl.crl.location": tmp_path / "crl"})
    policy = cluster.authority.issue("CN=policy", is_authority=True)
    issuing = policy.issue("CN=issuing", is_authority=True)
    weak = issue(cluster.authority, "CN=weak", AUTHORITY, key=rsa.generate_private_key(65537, 1024))
    (tmp_path / "bundle").write_text("".join(each.certificate_file.read_text() for each in (issuing, weak, cluster.authority)))
    (tmp_path / "crl").write_bytes(cluster.authority.revocation_list(policy))

    assert is_admitted(cluster.start(), cluster.authority.issue("CN=app"))
    wait_until(lambda: "in the truststore, CN=weak has an RSA key of 1024 bits" in cluster.logs())
    own = issuing.issue("CN=app")
    assert not is_admitted(cluster, own)
    assert not is_admitted(cluster, pki.Identity(own.key, own.chain[:1], tmp_path))
