"""Certificate authorities, certificates and an issuer of tokens, for tests."""

import base64
import datetime
import ipaddress
import json
import time
import uuid
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature
from cryptography.x509.oid import ExtendedKeyUsageOID

PEM = serialization.Encoding.PEM
BOTH_USES = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


def day(offset: float) -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=offset)


@dataclass
class Identity:
    """A key with its chain. `pem` has both."""

    key: Key
    chain: list[x509.Certificate]
    directory: Path

    def __post_init__(self) -> None:
        stem = self.directory / uuid.uuid4().hex[:8]
        self.key_file, self.certificate_file, self.pem = (stem.with_suffix(end) for end in (".key", ".crt", ".pem"))
        key = self.key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        chain = b"".join(certificate.public_bytes(PEM) for certificate in self.chain)
        self.key_file.write_bytes(key)
        self.certificate_file.write_bytes(chain)
        self.pem.write_bytes(key + chain)

    def issue(self, subject: str | x509.Name, **options: Any) -> Identity:
        return make(self.directory, subject, self, **options)

    def revocation_list(self, *revoked: Identity) -> bytes:
        builder = x509.CertificateRevocationListBuilder(self.chain[0].subject, day(-1), day(1))
        for identity in revoked:
            entry = x509.RevokedCertificateBuilder(identity.chain[0].serial_number, day(-1))
            builder = builder.add_revoked_certificate(entry.build())
        return builder.sign(self.key, hashes.SHA256()).public_bytes(PEM)


def make(
    directory: Path,
    subject: str | x509.Name,
    issuer: Identity | None = None,
    days: tuple[float, float] = (-1, 30),
    is_authority: bool = False,
    uses: tuple[x509.ObjectIdentifier, ...] = BOTH_USES,
    hosts: tuple[str, ...] = ("localhost", "127.0.0.1"),
    has_rsa: bool = False,
) -> Identity:
    """Without an issuer it is self-signed."""
    key: Key = rsa.generate_private_key(65537, 2048) if has_rsa else ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string(subject) if isinstance(subject, str) else subject
    signer = issuer.key if issuer else key
    issuer_name, serial = issuer.chain[0].subject if issuer else name, x509.random_serial_number()
    builder = x509.CertificateBuilder(issuer_name, name, key.public_key(), serial, day(days[0]), day(days[1]))
    builder = builder.add_extension(x509.BasicConstraints(is_authority, None), True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
    builder = builder.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), False)
    if is_authority:
        builder = builder.add_extension(x509.KeyUsage(True, False, False, False, False, True, True, False, False), True)
    else:
        names = [x509.IPAddress(ipaddress.ip_address(it)) if it[0].isdigit() else x509.DNSName(it) for it in hosts]
        builder = builder.add_extension(x509.SubjectAlternativeName(names), False)
        builder = builder.add_extension(x509.ExtendedKeyUsage(uses), False)
    above = [it for it in issuer.chain if it.subject != it.issuer] if issuer else []
    return Identity(key, [builder.sign(signer, hashes.SHA256()), *above], directory)


def base64url(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).decode().rstrip("=")


class TokenIssuer:
    """Signs tokens with RS256 (key id `name`) and ES256 (`name`-ec)."""

    def __init__(self, name: str = "first") -> None:
        self.name = name
        self.rsa, self.ec = rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP256R1())

    def keys(self) -> list[dict[str, str]]:
        modulus, point = self.rsa.public_key().public_numbers().n, self.ec.public_key().public_numbers()
        x, y = (base64url(number.to_bytes(32)) for number in (point.x, point.y))
        return [
            {"kty": "RSA", "kid": self.name, "use": "sig", "n": base64url(modulus.to_bytes(256)), "e": "AQAB"},
            {"kty": "EC", "kid": f"{self.name}-ec", "use": "sig", "crv": "P-256", "x": x, "y": y},
        ]

    def token(self, user: str, algorithm: str = "RS256", kid: str | None = None, **changes: Any) -> str:
        """A claim that is changed to None is left out."""
        now = int(time.time())
        claims = {"sub": user, "iss": "issuer", "aud": "kafka", "iat": now, "exp": now + 3600, **changes}
        header = {"alg": algorithm, "kid": kid or self.name + ("-ec" if algorithm == "ES256" else "")}
        parts = (header, {name: value for name, value in claims.items() if value is not None})
        signed = ".".join(base64url(json.dumps(part).encode()) for part in parts)
        if algorithm == "ES256":
            pair = decode_dss_signature(self.ec.sign(signed.encode(), ec.ECDSA(hashes.SHA256())))
            signature = b"".join(number.to_bytes(32) for number in pair)
        else:
            signature = self.rsa.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256())
        return f"{signed}.{'' if algorithm == 'none' else base64url(signature)}"
