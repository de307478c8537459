//! Whether an authority may sign for the names of a certificate (RFC 5280, 4.2.1.10). Pure.

use std::mem::discriminant;
use std::net::IpAddr;

use x509_parser::oid_registry::OID_X509_EXT_NAME_CONSTRAINTS;
use x509_parser::prelude::{GeneralName, GeneralSubtree, NameConstraints};

use super::certificate::Certificate;
use super::der;
use super::name::canonical;

/// Names times constraints, for one certificate and one authority.
const COMPARISONS_MAX: usize = 1 << 16;

/// When the common name is held to the constraints on hosts.
#[derive(Clone, Copy)]
pub(super) struct CommonName {
    /// Java's rule: if no alternative name is of its kind.
    pub as_fallback: bool,
    /// Also if it has a dot, because it becomes the principal whatever the alternative names are.
    pub as_principal: bool,
}

/// A common name, read as the name or the address of a host.
struct Host {
    text: String,
    octets: Option<Vec<u8>>,
}

pub(super) fn check(
    authority: &Certificate<'_>,
    below: &Certificate<'_>,
    rule: CommonName,
) -> Result<(), String> {
    let Some(constraints) = constraints_of(authority)? else { return Ok(()) };
    let permitted = constraints.permitted_subtrees.as_deref().unwrap_or_default();
    let excluded = constraints.excluded_subtrees.as_deref().unwrap_or_default();

    let subject = &below.x509.subject;
    let mut names = Vec::from_iter(below.alternative_names().into_iter().cloned());
    if names.is_empty() {
        names.extend(
            subject
                .iter_email()
                .filter_map(|email| email.as_str().ok())
                .map(GeneralName::RFC822Name),
        );
    }
    if subject.iter().next().is_some() {
        names.push(GeneralName::DirectoryName(subject.clone()));
    }

    let common = Vec::from_iter(below.common_names().into_iter().map(Host::new));
    let fallback = common.last().filter(|host| rule.as_fallback && host.is_valid()).map(Host::name);
    let fallback = fallback.filter(|host| !names.iter().any(|name| is_same_kind(name, host)));
    names.extend(fallback);
    // A mapping rule may pick any of them.
    names.extend(
        common.iter().filter(|host| rule.as_principal && host.looks_qualified()).map(Host::name),
    );

    if below.x509.subject_alternative_name().is_err()
        || names.len() * (permitted.len() + excluded.len()) > COMPARISONS_MAX
    {
        return Err(format!(
            "the names of {} are malformed, or too many for nameConstraints",
            below.subject
        ));
    }
    match names.iter().find(|name| !is_allowed(name, permitted, excluded)) {
        Some(name) => Err(format!(
            "the nameConstraints of {} do not let it sign for {name}",
            authority.subject
        )),
        None => Ok(()),
    }
}

fn constraints_of<'a>(
    authority: &'a Certificate<'_>,
) -> Result<Option<&'a NameConstraints<'a>>, String> {
    let mut extensions = authority.x509.extensions().iter();
    let Some(extension) =
        extensions.find(|extension| extension.oid == OID_X509_EXT_NAME_CONSTRAINTS)
    else {
        return Ok(None);
    };

    // The parser passes over distances, and over a subtree that it cannot read. Neither may widen the authority.
    let lists = der::children(extension.value).unwrap_or_default();
    let subtrees =
        Vec::from_iter(lists.iter().flat_map(|list| der::children(list.whole).unwrap_or_default()));
    let are_plain = subtrees
        .iter()
        .all(|subtree| der::children(subtree.whole).is_some_and(|parts| parts.len() == 1));
    let is_complete = |read: &NameConstraints<'_>| {
        let bases = read.permitted_subtrees.iter().chain(&read.excluded_subtrees).flatten();
        bases.filter(|subtree| !matches!(subtree.base, GeneralName::Invalid(..))).count()
            == subtrees.len()
    };
    match authority.x509.name_constraints() {
        Ok(Some(read)) if are_plain && is_complete(read.value) => Ok(Some(read.value)),
        _ => Err(format!(
            "the nameConstraints of {} are malformed, or have a minimum or maximum",
            authority.subject
        )),
    }
}

fn is_allowed(
    name: &GeneralName<'_>,
    permitted: &[GeneralSubtree<'_>],
    excluded: &[GeneralSubtree<'_>],
) -> bool {
    let mut permitted =
        permitted.iter().filter(|subtree| is_same_kind(&subtree.base, name)).peekable();
    let is_permitted = permitted.peek().is_none()
        || permitted.any(|subtree| covers(&subtree.base, name) == Some(true));

    let mut excluded = excluded.iter().filter(|subtree| is_same_kind(&subtree.base, name));
    let is_excluded = excluded.any(|subtree| {
        covers(&subtree.base, name) != Some(false) || is_wildcard_for(name, &subtree.base)
    });
    is_permitted && !is_excluded && !matches!(name, GeneralName::Invalid(..))
}

fn is_same_kind(one: &GeneralName<'_>, other: &GeneralName<'_>) -> bool {
    discriminant(one) == discriminant(other)
}

/// `None` if the two cannot be compared.
fn covers(base: &GeneralName<'_>, name: &GeneralName<'_>) -> Option<bool> {
    Some(match (base, name) {
        (GeneralName::DNSName(base), GeneralName::DNSName(host)) if !host.ends_with('.') => {
            covers_host(base, host) || covers_host(&format!(".{base}"), host)
        }
        (GeneralName::RFC822Name(base), GeneralName::RFC822Name(mailbox)) => {
            base.eq_ignore_ascii_case(mailbox) || covers_host(base, mailbox.rsplit_once('@')?.1)
        }
        (GeneralName::URI(base), GeneralName::URI(uri)) => covers_host(
            base,
            uri.parse::<hyper::Uri>().ok().filter(|uri| uri.scheme().is_some())?.host()?,
        ),
        (GeneralName::IPAddress(range), GeneralName::IPAddress(address)) => {
            let (network, mask) = range.split_at(range.len() / 2);
            range.len() == 2 * address.len()
                && (0..address.len()).all(|at| address[at] & mask[at] == network[at] & mask[at])
        }
        (GeneralName::DirectoryName(base), GeneralName::DirectoryName(name)) => {
            canonical(name.as_raw())?.starts_with(&canonical(base.as_raw())?)
        }
        _ => return None,
    })
}

/// A base with a leading dot stands for the hosts below it, and an empty one for all.
fn covers_host(base: &str, host: &str) -> bool {
    match base.is_empty() || base.starts_with('.') {
        true => host.to_ascii_lowercase().ends_with(&base.to_ascii_lowercase()),
        false => host.eq_ignore_ascii_case(base),
    }
}

fn is_wildcard_for(name: &GeneralName<'_>, base: &GeneralName<'_>) -> bool {
    let (GeneralName::DNSName(name), GeneralName::DNSName(base)) = (name, base) else {
        return false;
    };
    base.split_once('.')
        .is_some_and(|(_, domain)| name.eq_ignore_ascii_case(&format!("*.{domain}")))
}

impl Host {
    fn new(text: String) -> Host {
        let octets = text.parse().ok().map(|address| match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        });
        Host { text, octets }
    }

    fn name(&self) -> GeneralName<'_> {
        self.octets.as_deref().map_or(GeneralName::DNSName(&self.text), GeneralName::IPAddress)
    }

    /// By Java's syntax.
    fn is_valid(&self) -> bool {
        let is_label = |label: &str| {
            !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
        };
        self.octets.is_some() || self.text.split('.').all(is_label)
    }

    /// Operators also give rights to names that are not valid, such as `*.example.com`.
    fn looks_qualified(&self) -> bool {
        self.text.trim_matches('.').contains('.')
            && self.text.chars().all(|c| c.is_alphanumeric() || "-_*.:".contains(c))
    }
}

#[cfg(test)]
mod tests {
    use x509_parser::prelude::GeneralName::{DNSName, IPAddress, RFC822Name, URI};

    use super::*;

    #[test]
    fn a_subtree_ends_at_the_border_of_a_label() {
        for (base, inside, outside) in [
            (DNSName("team.test"), DNSName("a.TEAM.test"), DNSName("steam.test")),
            (DNSName(".team.test"), DNSName("a.team.test"), DNSName("team.test")),
            (RFC822Name("team.test"), RFC822Name("a@team.test"), RFC822Name("a@b.team.test")),
            (URI("team.test"), URI("spiffe://team.test/a"), URI("spiffe://team.test@other.test/a")),
            (
                IPAddress(&[10, 0, 0, 0, 255, 0, 0, 0]),
                IPAddress(&[10, 1, 2, 3]),
                IPAddress(&[10; 16]),
            ),
        ] {
            let subtree = [GeneralSubtree { base }];
            assert!(
                is_allowed(&inside, &subtree, &[]) && !is_allowed(&inside, &[], &subtree),
                "{inside}"
            );
            assert!(
                !is_allowed(&outside, &subtree, &[]) && is_allowed(&outside, &[], &subtree),
                "{outside}"
            );
        }
        assert!(!is_allowed(
            &DNSName("*.test"),
            &[],
            &[GeneralSubtree { base: DNSName("team.test") }]
        ));
    }

    #[test]
    fn a_common_name_is_taken_for_a_host_also_if_it_is_no_valid_one() {
        let is_host = |text: &str| Host::new(text.to_owned()).looks_qualified();
        assert_eq!(
            ["a.test", "*.a.test", "kafka_1.a.test", "a.test.", "10.0.0.1"].map(is_host),
            [true; 5]
        );
        assert_eq!(["admin", "Inc.", "John Q. Public", "john@a.test"].map(is_host), [false; 4]);
    }
}
