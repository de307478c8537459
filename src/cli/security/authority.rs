//! The certificate authority of `ottla security init`. All keys are ECDSA with P-256.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ottla_commands::failure::Failure;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};

/// The unit in the subject of every node, and the user that the nodes are.
pub const NODES: &str = "ottla-nodes";
const AUTHORITY_DAYS: u16 = 20 * 365;
const DAY: Duration = Duration::from_secs(24 * 3600);

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

impl Authority {
    /// Both are PEM text.
    pub fn open(key: &str, certificate: &str) -> Result<Authority, Failure> {
        let unusable =
            |error| Failure::Config(vec![format!("ca.key and ca.pem are no authority: {error}")]);
        let key = KeyPair::from_pem(key).map_err(unusable)?;
        let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.as_bytes())
            .map_err(|_| unusable(rcgen::Error::CouldNotParseCertificate))?;
        if !pem
            .parse_x509()
            .is_ok_and(|it| *it.public_key().subject_public_key.data == *key.public_key_raw())
        {
            return Err(Failure::Config(vec![
                "ca.key is not the key of ca.pem: restore it, or use a new --dir".to_owned(),
            ]));
        }
        let issuer = Issuer::from_ca_cert_pem(certificate, key).map_err(unusable)?;
        Ok(Authority { issuer, certificate: certificate.to_owned() })
    }

    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// The key and the certificate of a node, in one PEM text.
    pub fn issue(&self, name: &str, host: &str, days: u16) -> Result<String, Failure> {
        let mut hosts = vec![host.to_owned()];
        if host == "localhost" {
            hosts.extend(["127.0.0.1", "::1"].map(str::to_owned));
        }
        let mut params = params(
            hosts,
            &[(DnType::OrganizationalUnitName, NODES), (DnType::CommonName, name)],
            days,
        )?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(failed)?;
        Ok(key.serialize_pem() + &params.signed_by(&key, &self.issuer).map_err(failed)?.pem())
    }
}

pub fn new_key() -> Result<String, Failure> {
    Ok(KeyPair::generate().map_err(failed)?.serialize_pem())
}

pub fn self_signed(key: &str) -> Result<String, Failure> {
    // A client that trusts two clusters must be able to tell their authorities apart.
    let name = format!("Ottla authority {:08x}", rand::random::<u32>());
    let mut params = params(Vec::new(), &[(DnType::CommonName, &name)], AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params.self_signed(&KeyPair::from_pem(key).map_err(failed)?).map_err(failed)?.pem())
}

fn params(
    hosts: Vec<String>,
    subject: &[(DnType, &str)],
    days: u16,
) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    subject.iter().for_each(|(kind, value)| params.distinguished_name.push(kind.clone(), *value));
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = rcgen::date_time_ymd(1970, 1, 1) + since_1970;
    // The clock of another machine may be behind.
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days.into());
    Ok(params)
}

fn failed(error: rcgen::Error) -> Failure {
    Failure::Other(format!("cannot make a certificate: {error}"))
}
