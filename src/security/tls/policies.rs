//! The certificate policies of a path (RFC 5280, 6.1). Pure.
//!
//! Any policy will do for us, so it only matters whether one holds for the whole path. For that the lowest level of
//! the RFC's tree is enough, and it cannot grow beyond the size of the certificates.

use std::collections::BTreeSet;

use x509_parser::prelude::{ParsedExtension, PolicyMapping};

use super::certificate::Certificate;

/// anyPolicy, 2.5.29.32.0.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0];

/// Each number counts the certificates until its rule begins.
struct Policies<'a> {
    valid: BTreeSet<&'a [u8]>,
    until_required: u32,
    until_no_mapping: u32,
    until_no_any: u32,
}

/// `path` begins below the trusted authority, and ends with the leaf.
pub(super) fn check(path: &[&Certificate<'_>]) -> Result<(), String> {
    let mut policies = Policies {
        valid: BTreeSet::from([ANY]),
        until_required: u32::MAX,
        until_no_mapping: u32::MAX,
        until_no_any: u32::MAX,
    };
    for (at, certificate) in path.iter().enumerate() {
        let is_leaf = at + 1 == path.len();
        let is_rollover = !is_leaf && certificate.is_self_issued();
        policies.narrow(certificate, is_rollover)?;
        if let Ok(Some(extension)) = certificate.x509.policy_mappings()
            && !is_leaf
        {
            policies.map(&extension.value.mappings)?;
        }
        policies.count(certificate, is_rollover);
    }

    match policies.until_required == 0 && policies.valid.is_empty() {
        true => {
            Err("policyConstraints require a policy, and none holds for its whole chain".to_owned())
        }
        false => Ok(()),
    }
}

impl<'a> Policies<'a> {
    fn narrow(
        &mut self,
        certificate: &'a Certificate<'_>,
        is_rollover: bool,
    ) -> Result<(), String> {
        let above = std::mem::take(&mut self.valid);
        for extension in certificate.x509.extensions().iter().filter(|_| !above.is_empty()) {
            let ParsedExtension::CertificatePolicies(policies) = extension.parsed_extension()
            else {
                continue;
            };
            for policy in policies {
                if extension.critical && policy.policy_qualifiers.is_some() {
                    return Err(format!(
                        "{} has critical certificatePolicies with qualifiers",
                        certificate.subject
                    ));
                }
                let id = policy.policy_id.as_bytes();
                if id != ANY && (above.contains(id) || above.contains(ANY)) {
                    self.valid.insert(id);
                }
            }
            let has_any = policies.iter().any(|policy| policy.policy_id.as_bytes() == ANY);
            if has_any && (self.until_no_any > 0 || is_rollover) {
                self.valid.extend(&above);
            }
        }
        Ok(())
    }

    fn map(&mut self, mappings: &'a [PolicyMapping<'_>]) -> Result<(), String> {
        let before = self.valid.clone();
        let mut mapped = Vec::new();
        for mapping in mappings {
            let from = mapping.issuer_domain_policy.as_bytes();
            let to = mapping.subject_domain_policy.as_bytes();
            if from == ANY || to == ANY {
                return Err("the policyMappings of an authority name anyPolicy".to_owned());
            }
            self.valid.remove(from);
            if self.until_no_mapping > 0 && (before.contains(from) || before.contains(ANY)) {
                mapped.push(to);
            }
        }
        self.valid.extend(mapped);
        Ok(())
    }

    fn count(&mut self, certificate: &Certificate<'_>, is_rollover: bool) {
        let lower = |count: &mut u32, limit: Option<u32>| {
            *count = count.saturating_sub(u32::from(!is_rollover)).min(limit.unwrap_or(u32::MAX));
        };
        let constraints =
            certificate.x509.policy_constraints().ok().flatten().map(|extension| extension.value);
        let no_any = certificate.x509.inhibit_anypolicy().ok().flatten();

        lower(
            &mut self.until_required,
            constraints.and_then(|limits| limits.require_explicit_policy),
        );
        lower(
            &mut self.until_no_mapping,
            constraints.and_then(|limits| limits.inhibit_policy_mapping),
        );
        lower(&mut self.until_no_any, no_any.map(|extension| extension.value.skip_certs));
    }
}
