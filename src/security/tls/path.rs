//! What must hold along one path of certificates whose signatures fit: RFC 5280, 6.1, as Java reads it. Pure.

use std::collections::BTreeSet;

use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use x509_parser::prelude::ParsedExtension;

use super::certificate::Certificate;
use super::constraints::{self, CommonName};
use super::policies;
use super::trust::{Role, refused};

/// The extensions that limit a certificate, by the number behind 2.5.29.
const LIMITING: [(u8, &str); 7] = [
    (15, "keyUsage"),
    (19, "basicConstraints"),
    (30, "nameConstraints"),
    (33, "policyMappings"),
    (36, "policyConstraints"),
    (37, "extendedKeyUsage"),
    (54, "inhibitAnyPolicy"),
];

/// `path` begins below `anchor`, and ends with the leaf. Of the anchor, only the name constraints count.
pub(super) fn check(
    anchor: &Certificate<'_>,
    path: &[&Certificate<'_>],
    role: Role,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let (leaf, authorities) = path.split_last().expect("a path has its leaf");
    for certificate in path {
        check_dates(certificate, now)?;
        check_extensions(certificate).map_err(refused)?;
    }
    check_purpose(leaf, role)?;
    check_lengths(authorities).map_err(refused)?;
    check_names(anchor, path, role).map_err(refused)?;
    policies::check(path).map_err(refused)
}

/// For a leaf that is in the truststore itself.
pub(super) fn check_pinned(
    leaf: &Certificate<'_>,
    role: Role,
    now: UnixTime,
) -> Result<(), CertificateError> {
    check_dates(leaf, now)?;
    // `openssl req -x509` makes an authority, whatever it is used for.
    if leaf.x509.is_ca() { Ok(()) } else { check_purpose(leaf, role) }
}

fn check_dates(certificate: &Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let validity = &certificate.x509.validity;
    match now.as_secs() as i64 {
        now if now < validity.not_before.timestamp() => Err(CertificateError::NotValidYet),
        now if now > validity.not_after.timestamp() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

pub(super) fn check_extensions(certificate: &Certificate<'_>) -> Result<(), String> {
    let subject = &certificate.subject;
    let mut seen = BTreeSet::new();
    for extension in certificate.x509.extensions() {
        let oid = &extension.oid;
        if !seen.insert(oid.as_bytes()) {
            return Err(format!("{subject} has the extension {oid} twice"));
        }

        let limiting = LIMITING.iter().find(|(number, _)| oid.as_bytes() == [0x55, 0x1d, *number]);
        match (limiting, extension.parsed_extension()) {
            (Some((_, name)), ParsedExtension::ParseError { .. }) => {
                return Err(format!("the extension {name} of {subject} is malformed"));
            }
            (Some(_), _)
            | (
                _,
                ParsedExtension::SubjectAlternativeName(_)
                | ParsedExtension::CertificatePolicies(_),
            ) => {}
            _ if extension.critical => {
                return Err(format!(
                    "{subject} has the critical extension {oid}, which is not supported"
                ));
            }
            _ => {}
        }
    }

    let has_critical_names =
        matches!(certificate.x509.subject_alternative_name(), Ok(Some(names)) if names.critical);
    match subject.is_empty() && !has_critical_names {
        true => Err("it has neither a subject nor a critical subjectAltName".to_owned()),
        false => Ok(()),
    }
}

/// As in Java, the purposes of an authority do not limit those of its leaves.
pub(super) fn check_purpose(leaf: &Certificate<'_>, role: Role) -> Result<(), CertificateError> {
    let is_meant =
        leaf.x509.extensions().iter().all(|extension| match (extension.parsed_extension(), role) {
            (ParsedExtension::ExtendedKeyUsage(usage), Role::Client) => {
                usage.any || usage.client_auth
            }
            (ParsedExtension::ExtendedKeyUsage(usage), Role::Server) => {
                usage.any || usage.server_auth
            }
            (ParsedExtension::KeyUsage(usage), Role::Client) => usage.digital_signature(),
            (ParsedExtension::NSCertType(kind), Role::Client) => kind.ssl_client(),
            _ => true,
        });
    if is_meant { Ok(()) } else { Err(CertificateError::InvalidPurpose) }
}

fn check_lengths(authorities: &[&Certificate<'_>]) -> Result<(), String> {
    for (at, authority) in authorities.iter().enumerate() {
        assert!(authority.is_intermediate(), "paths are built of authorities");
        let below = authorities[at + 1..].iter().filter(|below| !below.is_self_issued()).count();
        let extension = authority.x509.basic_constraints().ok().flatten();
        if extension
            .and_then(|extension| extension.value.path_len_constraint)
            .is_some_and(|limit| below > limit as usize)
        {
            return Err(format!("its chain is longer than {} allows", authority.subject));
        }
    }
    Ok(())
}

fn check_names(
    anchor: &Certificate<'_>,
    path: &[&Certificate<'_>],
    role: Role,
) -> Result<(), String> {
    for (at, certificate) in path.iter().enumerate() {
        let is_leaf = at + 1 == path.len();
        if !is_leaf && certificate.is_self_issued() {
            continue;
        }

        let as_principal = is_leaf && role == Role::Client;
        // Java ignores the constraints of an anchor, so its users have names such as `CN=app` below them.
        constraints::check(anchor, certificate, CommonName { as_fallback: false, as_principal })?;
        for authority in &path[..at] {
            constraints::check(
                authority,
                certificate,
                CommonName { as_fallback: true, as_principal },
            )?;
        }
    }
    Ok(())
}
