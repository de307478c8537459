//! One access control entry (ACL) with Kafka's operations and resources, and the filters that select ACLs. Pure.

use std::fmt;
use std::net::IpAddr;

use ottla_protocol::error::ErrorCode;

/// As a literal name or a host it matches all.
pub const WILDCARD: &str = "*";
/// Matches every principal, of any type.
pub const EVERYBODY: &str = "User:*";
/// The only resource of the type `Cluster`.
pub const CLUSTER_NAME: &str = "kafka-cluster";

/// Declares an enum with Kafka's numbers. `Any` is for filters, and `Unknown` for all other numbers.
macro_rules! coded {
    ($($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $variant:ident = $code:literal),* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            Unknown = 0,
            Any = 1,
            $($(#[$about])* $variant = $code),*
        }

        impl $name {
            /// Without `Unknown` and `Any`.
            pub const ALL: &[$name] = &[$($name::$variant),*];

            pub fn from_code(code: i8) -> $name {
                match code {
                    1 => $name::Any,
                    $($code => $name::$variant,)*
                    _ => $name::Unknown,
                }
            }

            pub fn code(self) -> i8 {
                self as i8
            }

            pub fn name(self) -> &'static str {
                match self {
                    $name::Unknown => "Unknown",
                    $name::Any => "Any",
                    $($name::$variant => stringify!($variant),)*
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.name())
            }
        }
    )*};
}

coded! {
    Operation {
        All = 2, Read = 3, Write = 4, Create = 5, Delete = 6, Alter = 7, Describe = 8, ClusterAction = 9,
        DescribeConfigs = 10, AlterConfigs = 11, IdempotentWrite = 12, CreateTokens = 13,
        DescribeTokens = 14, TwoPhaseCommit = 15
    }
    ResourceType { Topic = 2, Group = 3, Cluster = 4, TransactionalId = 5, DelegationToken = 6, User = 7 }
    /// How the name of an ACL is compared with that of a resource.
    PatternType {
        /// In a filter: all ACLs that apply to a name.
        Match = 2,
        Literal = 3,
        Prefixed = 4
    }
    Permission { Deny = 2, Allow = 3 }
}

impl Operation {
    /// Whether who is allowed this operation is allowed `other`, too.
    fn implies(self, other: Operation) -> bool {
        use Operation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        matches!(
            (self, other),
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
        )
    }
}

impl ResourceType {
    /// The operations that requests need on a resource of this type.
    pub fn operations(self) -> &'static [Operation] {
        use Operation::{
            Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, Describe,
            DescribeConfigs, DescribeTokens, IdempotentWrite, Read, TwoPhaseCommit, Write,
        };
        match self {
            ResourceType::Topic => {
                &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
            }
            ResourceType::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            ResourceType::Cluster => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            ResourceType::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            ResourceType::DelegationToken => &[Describe],
            ResourceType::User => &[CreateTokens, DescribeTokens],
            ResourceType::Unknown | ResourceType::Any => &[],
        }
    }

    /// The error for a client that is denied a resource of this type.
    pub fn refusal(self) -> ErrorCode {
        match self {
            ResourceType::Topic => ErrorCode::TopicAuthorizationFailed,
            ResourceType::Group => ErrorCode::GroupAuthorizationFailed,
            ResourceType::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
            ResourceType::DelegationToken | ResourceType::User => {
                ErrorCode::DelegationTokenAuthorizationFailed
            }
            ResourceType::Cluster | ResourceType::Unknown | ResourceType::Any => {
                ErrorCode::ClusterAuthorizationFailed
            }
        }
    }
}

/// The numbers of an ACL, as the protocol and the metadata log have them. Unknown ones are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclCodes {
    pub resource_type: i8,
    pub pattern_type: i8,
    pub operation: i8,
    pub permission: i8,
}

/// Allows or denies a principal at a host an operation on the resources that match a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// Name, principal and host in one allocation: a cluster may have millions of ACLs.
    text: Box<str>,
    name_end: u32,
    principal_end: u32,
    codes: AclCodes,
}

impl Acl {
    pub fn new(
        (permission, operation): (Permission, Operation),
        (resource_type, pattern_type, name): (ResourceType, PatternType, &str),
        (principal, host): (&str, &str),
    ) -> Acl {
        let codes = AclCodes {
            resource_type: resource_type.code(),
            pattern_type: pattern_type.code(),
            operation: operation.code(),
            permission: permission.code(),
        };
        Acl::from_codes(codes, name, (principal, host))
    }

    pub fn from_codes(codes: AclCodes, name: &str, (principal, host): (&str, &str)) -> Acl {
        let end = |len| u32::try_from(len).expect("a frame is shorter than 4 GiB");
        let (name_end, principal_end) = (end(name.len()), end(name.len() + principal.len()));
        Acl { text: [name, principal, host].concat().into(), name_end, principal_end, codes }
    }

    pub fn codes(&self) -> AclCodes {
        self.codes
    }

    pub fn resource_type(&self) -> ResourceType {
        ResourceType::from_code(self.codes.resource_type)
    }

    pub fn pattern_type(&self) -> PatternType {
        PatternType::from_code(self.codes.pattern_type)
    }

    pub fn operation(&self) -> Operation {
        Operation::from_code(self.codes.operation)
    }

    pub fn permission(&self) -> Permission {
        Permission::from_code(self.codes.permission)
    }

    pub fn name(&self) -> &str {
        &self.text[..self.name_end as usize]
    }

    /// `TYPE:NAME`
    pub fn principal(&self) -> &str {
        &self.text[self.name_end as usize..self.principal_end as usize]
    }

    /// `*`, an address, or a range of addresses. Other text matches nobody.
    pub fn host(&self) -> &str {
        &self.text[self.principal_end as usize..]
    }

    /// Whether each field has a meaning here. Another broker may have stored other codes.
    pub fn is_readable(&self) -> bool {
        ResourceType::ALL.contains(&self.resource_type())
            && Permission::ALL.contains(&self.permission())
            && Operation::ALL.contains(&self.operation())
            && self.has_known_pattern()
            && !self.has_malformed_range()
    }

    /// As `covers_name`, but an unknown pattern covers all names.
    pub fn may_cover_name(&self, name: &str) -> bool {
        !self.has_known_pattern() || self.covers_name(name)
    }

    /// Whether this ACL denies the operation, if each unreadable field has its widest meaning.
    pub fn may_deny(&self, operation: Operation, address: IpAddr) -> bool {
        self.permission() != Permission::Allow
            && (!Operation::ALL.contains(&self.operation()) || self.covers_operation(operation))
            && (self.has_malformed_range() || self.covers_host(address))
    }

    fn has_known_pattern(&self) -> bool {
        matches!(self.pattern_type(), PatternType::Literal | PatternType::Prefixed)
    }

    fn has_malformed_range(&self) -> bool {
        self.host().contains('/') && AddressRange::parse(self.host()).is_none()
    }

    pub fn covers_name(&self, name: &str) -> bool {
        match self.pattern_type() {
            PatternType::Literal => self.name() == name || self.name() == WILDCARD,
            PatternType::Prefixed => name.starts_with(self.name()),
            PatternType::Match | PatternType::Any | PatternType::Unknown => false,
        }
    }

    /// A denial implies nothing.
    pub fn covers_operation(&self, operation: Operation) -> bool {
        let own = self.operation();
        own == operation
            || own == Operation::All
            || (self.permission() == Permission::Allow && own.implies(operation))
    }

    /// Addresses are compared, not their spellings. Names are never resolved.
    pub fn covers_host(&self, address: IpAddr) -> bool {
        // Java writes a link-local address with its zone, which is unknown here. So a denial holds
        // in all zones, and a permission in none.
        let host = match self.host().split_once('%') {
            Some((bare, _)) if bare.contains(':') && self.permission() != Permission::Allow => bare,
            _ => self.host(),
        };
        host == WILDCARD || AddressRange::parse(host).is_some_and(|range| range.contains(address))
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (permission, operation) = (self.permission(), self.operation());
        let (kind, pattern) = (self.resource_type(), self.pattern_type());
        let (principal, host, name) = (self.principal(), self.host(), self.name());
        write!(f, "{permission} {principal} from {host} {operation} on {kind}:{pattern}:{name}")
    }
}

/// One address, or a range in CIDR notation (KIP-1276).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressRange {
    first: IpAddr,
    prefix_bits: u32,
}

impl AddressRange {
    pub fn parse(text: &str) -> Option<AddressRange> {
        let Some((address, bits)) = text.split_once('/') else {
            let first = text.parse::<IpAddr>().ok()?.to_canonical();
            return Some(AddressRange { first, prefix_bits: width(first) });
        };
        let first: IpAddr = address.parse().ok()?;
        let is_number = bits.bytes().all(|byte| byte.is_ascii_digit());
        let prefix_bits = bits.parse().ok().filter(|&bits| is_number && bits <= width(first))?;
        // IPv4 in IPv6 is the same range of IPv4 addresses.
        Some(match (first.to_canonical(), u32::checked_sub(prefix_bits, 96)) {
            (mapped, Some(prefix_bits)) if mapped != first => {
                AddressRange { first: mapped, prefix_bits }
            }
            _ => AddressRange { first, prefix_bits },
        })
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        let different = match (self.first, address.to_canonical()) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        different >= self.prefix_bits
    }
}

fn width(address: IpAddr) -> u32 {
    if address.is_ipv4() { 32 } else { 128 }
}

/// Selects ACLs for DescribeAcls and DeleteAcls. `None` and `Any` select all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AclFilter<'a> {
    pub resource_type: ResourceType,
    pub pattern_type: PatternType,
    pub name: Option<&'a str>,
    pub principal: Option<&'a str>,
    pub host: Option<&'a str>,
    pub operation: Operation,
    pub permission: Permission,
}

impl AclFilter<'_> {
    pub fn has_unknown_code(&self) -> bool {
        self.resource_type == ResourceType::Unknown
            || self.pattern_type == PatternType::Unknown
            || self.operation == Operation::Unknown
            || self.permission == Permission::Unknown
    }

    /// Principal, host and operation are compared exactly: `User:*`, `*` and `All` select only themselves.
    pub fn matches(&self, acl: &Acl) -> bool {
        let is_named = || self.name.is_none_or(|name| name == acl.name());
        let has_pattern = || match self.pattern_type {
            PatternType::Any => is_named(),
            PatternType::Match => self.name.is_none_or(|name| acl.covers_name(name)),
            exact => exact == acl.pattern_type() && is_named(),
        };
        (self.resource_type == ResourceType::Any || self.resource_type == acl.resource_type())
            && (self.operation == Operation::Any || self.operation == acl.operation())
            && (self.permission == Permission::Any || self.permission == acl.permission())
            && self.principal.is_none_or(|principal| principal == acl.principal())
            && self.host.is_none_or(|host| host == acl.host())
            && has_pattern()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_compared_as_an_address() {
        for (host, address, is_covered) in [
            ("*", "::1", true),
            ("10.1.2.3", "::ffff:10.1.2.3", true),
            ("10.1.2.3", "10.1.2.4", false),
            ("0:0:0:0:0:0:0:1", "::1", true),
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.9.9.9/8", "10.0.0.1", true),
            ("10.0.0.0/8", "11.0.0.0", false),
            ("0.0.0.0/0", "1.2.3.4", true),
            ("0.0.0.0/0", "::1", false),
            ("::ffff:10.0.0.0/104", "10.1.1.1", true),
            ("2001:db8::/32", "2001:db8:ffff::1", true),
            ("2001:db8::/32", "2001:db9::", false),
            ("fe80:0:0:0:0:0:0:1%2", "fe80::1", true),
            ("localhost", "127.0.0.1", false),
        ] {
            let cluster = (ResourceType::Cluster, PatternType::Literal, CLUSTER_NAME);
            let acl = Acl::new((Permission::Deny, Operation::All), cluster, (EVERYBODY, host));
            assert_eq!(acl.covers_host(address.parse().unwrap()), is_covered, "{host} {address}");
        }
        for bad in ["10.0.0.0/33", "10.0.0.0/", "10.0.0.0/+8", "/8", "a/8", "::/129", "1.2.3.4/8/8"]
        {
            assert_eq!(AddressRange::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn only_what_is_allowed_implies_other_operations() {
        let covers = |permission, own, other| {
            let topic = (ResourceType::Topic, PatternType::Literal, "t");
            Acl::new((permission, own), topic, (EVERYBODY, WILDCARD)).covers_operation(other)
        };
        assert!(covers(Permission::Allow, Operation::Read, Operation::Describe));
        assert!(covers(Permission::Allow, Operation::AlterConfigs, Operation::DescribeConfigs));
        assert!(covers(Permission::Deny, Operation::All, Operation::Describe));
        assert!(!covers(Permission::Deny, Operation::Read, Operation::Describe));
        assert!(!covers(Permission::Allow, Operation::Create, Operation::Describe));
    }
}
