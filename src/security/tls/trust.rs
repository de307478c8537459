//! Decides whether a chain of certificates is trusted: finds a path to the truststore that `path` accepts.
//!
//! The rules are Java's, because the certificates of Kafka's users were made for them (decision 0088).

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName, OtherError};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::certificate::Certificate;
use super::name::{Canonical, rfc2253};
use super::store::{StoreError, pem_text};
use super::{path, pem};

/// These bound the work that one handshake can cause.
const CHAIN_LEN_MAX: usize = 10;
const SIGNATURES_MAX: usize = 24;
const PATHS_MAX: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Client,
    Server,
}

#[derive(Debug)]
pub(super) struct Trust {
    anchors: Vec<Anchor>,
    certificates: BTreeSet<Vec<u8>>,
    revoked: Revoked,
    /// Clients choose their certificate by these issuers.
    pub hints: Vec<DistinguishedName>,
}

/// An authority of the truststore.
#[derive(Debug)]
struct Anchor {
    subject: Canonical,
    der: Vec<u8>,
}

/// Whether an authority of an accepted path has name constraints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Names {
    Free,
    Constrained,
}

/// Issuers and serial numbers. The lists are the operator's files and can only take trust away, so neither their
/// signatures nor their dates are checked.
#[derive(Clone, Debug, Default)]
pub(super) struct Revoked(BTreeSet<(String, Vec<u8>)>);

impl Revoked {
    pub fn read(bytes: &[u8]) -> Result<Revoked, String> {
        let lists = match pem_text(bytes) {
            Some(text) => {
                let blocks = pem::blocks(&text).map_err(|error: StoreError| error.to_string())?;
                blocks
                    .iter()
                    .filter(|it| it.label == "X509 CRL")
                    .map(|it| it.der.to_vec())
                    .collect()
            }
            None => vec![bytes.to_vec()],
        };
        let (mut revoked, malformed) =
            (Revoked::default(), "it is no revocation list in PEM or DER");
        if lists.is_empty() {
            return Err(malformed.to_owned());
        }
        for der in &lists {
            let parsed = CertificateRevocationList::from_der(der).ok();
            let (_, list) = parsed.filter(|(rest, _)| rest.is_empty()).ok_or(malformed)?;
            let issuer = rfc2253(list.issuer().as_raw()).ok_or(malformed)?.to_lowercase();
            let serials = list.iter_revoked_certificates().map(|it| it.serial().to_bytes_be());
            revoked.0.extend(serials.map(|serial| (issuer.clone(), serial)));
        }
        Ok(revoked)
    }

    /// Adds those of `trusted` whose issuers there are all revoked. Else they would stay trusted in their own right.
    fn add_descendants(&mut self, trusted: &[Certificate<'_>]) {
        while let Some(orphan) =
            trusted.iter().find(|below| !self.has(below) && self.has_issuers_of(below, trusted))
        {
            self.0.insert((orphan.issuer.to_lowercase(), orphan.x509.serial.to_bytes_be()));
        }
    }

    fn has_issuers_of(&self, below: &Certificate<'_>, trusted: &[Certificate<'_>]) -> bool {
        let named =
            trusted.iter().filter(|issuer| issuer.canonical_subject == below.canonical_issuer);
        let (revoked, valid): (Vec<_>, Vec<_>) = named.partition(|issuer| self.has(issuer));
        !revoked.is_empty()
            && !valid.iter().any(|issuer| below.is_signed_by(issuer))
            && revoked.iter().any(|issuer| !below.names_other_key_than(issuer))
    }

    fn has(&self, certificate: &Certificate<'_>) -> bool {
        let serial = certificate.x509.serial.to_bytes_be();
        self.0.contains(&(certificate.issuer.to_lowercase(), serial))
    }
}

impl Trust {
    pub fn new(trusted: &[Certificate<'_>], mut revoked: Revoked) -> Trust {
        revoked.add_descendants(trusted);

        let (mut anchors, mut certificates, mut hints) = (vec![], BTreeSet::new(), BTreeSet::new());
        for certificate in trusted {
            let der = certificate.der;
            if certificate.may_sign() && !revoked.has(certificate) {
                anchors.push(Anchor {
                    subject: certificate.canonical_subject.clone(),
                    der: der.to_vec(),
                });
                hints.insert(certificate.x509.subject.as_raw().to_vec());
            } else {
                hints.insert(certificate.x509.issuer.as_raw().to_vec());
            }
            certificates.insert(der.to_vec());
        }
        // The message has room for 64 KiB of names. Without any, clients offer what they have.
        if hints.iter().map(|name| name.len() + 2).sum::<usize>() > 16 << 10 {
            hints.clear();
        }
        let hints = hints.into_iter().map(DistinguishedName::from).collect();
        Trust { anchors, certificates, revoked, hints }
    }

    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.certificates.iter().cloned().map(CertificateDer::from).collect()
    }

    pub fn revoked(&self) -> &Revoked {
        &self.revoked
    }

    pub fn verify(
        &self,
        leaf: &Certificate<'_>,
        others: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<Names, CertificateError> {
        if others.len() >= CHAIN_LEN_MAX {
            return Err(refused("its chain is too long"));
        }
        if self.revoked.has(leaf) {
            return Err(CertificateError::Revoked);
        }
        leaf.check_key_kind().map_err(refused)?;
        if self.certificates.contains(leaf.der) {
            return path::check_pinned(leaf, role, now).map(|()| Names::Free);
        }

        let others = others
            .iter()
            .filter_map(|der| Certificate::parse(der))
            .filter(Certificate::is_intermediate);
        let (revoked, mut others): (Vec<_>, Vec<_>) =
            others.partition(|other| self.revoked.has(other));
        // A path ends at the first trusted authority. One more step through its copy would be judged otherwise.
        others.retain(|other| !self.certificates.contains(other.der));
        let mut search = Search {
            trust: self,
            others: &others,
            revoked: &revoked,
            role,
            now,
            signatures: 0,
            paths: 0,
            error: None,
        };
        match search.extend(&[leaf]) {
            Some(names) => Ok(names),
            None if !revoked.is_empty() => Err(CertificateError::Revoked),
            None => Err(search.error.unwrap_or(CertificateError::UnknownIssuer)),
        }
    }

    /// While an authority is renewed, the truststore may have it twice.
    pub fn longest_lived_issuer_of(&self, below: &Certificate<'_>) -> Option<Certificate<'_>> {
        let signers =
            self.issuers_of(below).into_iter().filter(|anchor| below.is_signed_by(anchor));
        signers.max_by_key(|anchor| anchor.x509.validity.not_after.timestamp())
    }

    fn issuers_of(&self, below: &Certificate<'_>) -> Vec<Certificate<'_>> {
        let named = self.anchors.iter().filter(|anchor| anchor.subject == below.canonical_issuer);
        let parsed = named.filter_map(|anchor| Certificate::parse(&anchor.der));
        parsed.filter(|anchor| !below.names_other_key_than(anchor)).collect()
    }
}

/// The search for a path among the certificates that a peer has sent, in any order.
struct Search<'a> {
    trust: &'a Trust,
    others: &'a [Certificate<'a>],
    revoked: &'a [Certificate<'a>],
    role: Role,
    now: UnixTime,
    signatures: usize,
    paths: usize,
    /// What is wrong with the first path that has reached the truststore.
    error: Option<CertificateError>,
}

impl<'a> Search<'a> {
    /// `path` ends with the leaf, and grows at its front.
    fn extend(&mut self, path: &[&'a Certificate<'a>]) -> Option<Names> {
        self.paths += 1;
        if self.paths > PATHS_MAX {
            return None;
        }

        let Search { trust, others, .. } = *self;
        for anchor in trust.issuers_of(path[0]) {
            match self.check(&anchor, path) {
                Ok(names) => return Some(names),
                // Another authority may have the same name.
                Err(CertificateError::BadSignature) => {}
                Err(error) => self.error = self.error.take().or(Some(error)),
            }
        }

        let named =
            others.iter().filter(|other| other.canonical_subject == path[0].canonical_issuer);
        let mut unused = named.filter(|other| path.iter().all(|used| used.der != other.der));
        unused.find_map(|issuer| self.extend(&[&[issuer][..], path].concat()))
    }

    /// From the top, so that no key is used before an authority has vouched for it.
    fn check(
        &mut self,
        anchor: &Certificate<'_>,
        path: &[&Certificate<'_>],
    ) -> Result<Names, CertificateError> {
        let issuers = || [anchor].into_iter().chain(path.iter().copied()).take(path.len());
        for (issuer, certificate) in issuers().zip(path) {
            issuer.check_key_kind().map_err(refused)?;
            certificate.check_signature_kind().map_err(refused)?;
            self.signatures += 1;
            if self.signatures > SIGNATURES_MAX || !certificate.is_signed_by(issuer) {
                return Err(CertificateError::BadSignature);
            }
        }

        let is_below_revoked =
            self.revoked.iter().any(|revoked| revoked.canonical_subject == anchor.canonical_issuer);
        if is_below_revoked && self.trust.issuers_of(anchor).is_empty() {
            return Err(CertificateError::Revoked);
        }
        path::check(anchor, path, self.role, self.now)?;
        Ok(if issuers().any(has_name_constraints) { Names::Constrained } else { Names::Free })
    }
}

fn has_name_constraints(certificate: &Certificate<'_>) -> bool {
    !matches!(certificate.x509.name_constraints(), Ok(None))
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refused(String);

pub(super) fn refused(why: impl Into<String>) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Refused(why.into()))))
}
