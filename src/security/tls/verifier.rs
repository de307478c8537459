//! What rustls asks about a peer: its chain, its host name, and its signature of the handshake.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use webpki::RawPublicKeyEntity;
use x509_parser::prelude::GeneralName;

use super::algorithms::{further_handshake_scheme, further_handshake_schemes};
use super::certificate::Certificate;
use super::settings::ServerCheck;
use super::trust::{Names, Role, Trust, refused};

#[derive(Debug)]
pub(super) struct Verifier {
    pub trust: Arc<Trust>,
    pub algorithms: WebPkiSupportedAlgorithms,
    pub requires_certificate: bool,
    pub server_check: ServerCheck,
}

/// Signatures are checked against the bare key, because rustls parses no certificate of version 1.
impl Verifier {
    fn verify_tls12(
        &self,
        message: &[u8],
        certificate: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if let Some(verdict) = verify_further(message, &parse(certificate)?, signed) {
            return verdict;
        }
        let key = public_key(certificate)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        let named = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = named.flat_map(|(_, algorithms)| *algorithms);
        match algorithms.any(|it| key.verify_signature(*it, message, signed.signature()).is_ok()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(wrong_signature()),
        }
    }

    fn verify_tls13(
        &self,
        message: &[u8],
        certificate: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if let Some(verdict) = verify_further(message, &parse(certificate)?, signed) {
            return verdict;
        }
        let key = public_key(certificate)?;
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
            .map_err(|_| wrong_signature())
    }
}

/// `None` if the scheme is one of those that rustls has.
fn verify_further(
    message: &[u8],
    certificate: &Certificate<'_>,
    signed: &DigitallySignedStruct,
) -> Option<Result<HandshakeSignatureValid, Error>> {
    let is_valid = certificate.has_signed(
        further_handshake_scheme(signed.scheme)?,
        message,
        signed.signature(),
    );
    Some(is_valid.then(HandshakeSignatureValid::assertion).ok_or_else(wrong_signature))
}

fn wrong_signature() -> Error {
    refused("the peer lacks its key, or the key is RSA of less than 2048 bits").into()
}

fn parse(der: &[u8]) -> Result<Certificate<'_>, CertificateError> {
    Certificate::parse(der).ok_or(CertificateError::BadEncoding)
}

fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfoDer<'_>, CertificateError> {
    Ok(parse(certificate)?.x509.subject_pki.raw.into())
}

/// As in Java, the common name counts if no alternative name is a host name. It does not under name constraints,
/// which do not reach every common name.
pub(super) fn check_name(
    leaf: &Certificate<'_>,
    name: &ServerName<'_>,
    names: Names,
) -> Result<(), CertificateError> {
    if leaf.alternative_names().into_iter().any(|own| is_name_of(own, name)) {
        return Ok(());
    }
    let mut hosts = leaf.hosts();
    let has_names = leaf.alternative_names().iter().any(|it| matches!(it, GeneralName::DNSName(_)));
    let common = leaf.x509.subject.iter_common_name().last().and_then(|it| it.as_str().ok());
    if let Some(common) = common.filter(|_| !has_names && names == Names::Free) {
        if is_name_of(&GeneralName::DNSName(common), name) {
            return Ok(());
        }
        hosts.insert(format!("CN={common}"));
    }
    let hosts = Vec::from_iter(hosts).join(", ");
    Err(refused(format!("it is not valid for {}, only for [{hosts}]", name.to_str())))
}

/// A wildcard stands for one whole label, the first.
fn is_name_of(own: &GeneralName<'_>, wanted: &ServerName<'_>) -> bool {
    match (own, wanted) {
        (GeneralName::DNSName(own), ServerName::DnsName(host)) => {
            let host: &str = host.as_ref();
            let host = host.trim_end_matches('.');
            match own.strip_prefix("*.").zip(host.split_once('.')) {
                Some((domain, (_, rest))) => domain.eq_ignore_ascii_case(rest),
                None => own.eq_ignore_ascii_case(host),
            }
        }
        (GeneralName::IPAddress(own), ServerName::IpAddress(address)) => {
            match IpAddr::from(*address) {
                IpAddr::V4(address) => own[..] == address.octets(),
                IpAddr::V6(address) => own[..] == address.octets(),
            }
        }
        _ => false,
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.requires_certificate
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.trust.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.verify(&parse(leaf)?, others, Role::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes().into_iter().chain(further_handshake_schemes()).collect()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.server_check != ServerCheck::Nothing {
            let leaf = parse(leaf)?;
            let names = self.trust.verify(&leaf, others, Role::Server, now)?;
            if self.server_check == ServerCheck::ChainAndName {
                check_name(&leaf, name, names)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes().into_iter().chain(further_handshake_schemes()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_label_and_a_host_name_for_no_address() {
        let fits = |own, host: &'static str| {
            is_name_of(&GeneralName::DNSName(own), &ServerName::try_from(host).unwrap())
        };
        assert!(fits("*.shop.test", "A.shop.test") && fits("shop.test", "shop.test."));
        assert!(!fits("*.shop.test", "shop.test") && !fits("*.shop.test", "a.b.shop.test"));
        assert!(!fits("127.0.0.1", "127.0.0.1"));
    }
}
