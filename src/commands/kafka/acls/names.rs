//! The parts of an ACL: their names in flags, and how the tool prints them.

use std::fmt;

use ottla_admin::acls::ALL;
use ottla_protocol::wire::Text;
use ottla_security::acl::{
    Acl, AclFilter, CLUSTER_NAME, Operation, PatternType, Permission, ResourceType,
};

use crate::kafka::error::{Error, fail};
use crate::kafka::{join, plain};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pattern {
    pub resource_type: ResourceType,
    pub name: Text,
    pub pattern_type: PatternType,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub principal: Text,
    pub host: Text,
    pub operation: Operation,
    pub permission: Permission,
}

impl Pattern {
    pub fn cluster() -> Pattern {
        let name = Text::from(CLUSTER_NAME);
        Pattern { resource_type: ResourceType::Cluster, name, pattern_type: PatternType::Literal }
    }

    pub fn of(acl: &Acl) -> Pattern {
        let name = Text::new(acl.name());
        Pattern { resource_type: acl.resource_type(), name, pattern_type: acl.pattern_type() }
    }

    pub fn filter(&self) -> AclFilter<'_> {
        let Pattern { resource_type, pattern_type, .. } = *self;
        AclFilter { resource_type, pattern_type, name: Some(self.name.as_str()), ..ALL }
    }

    pub fn with(&self, entry: &Entry) -> Acl {
        let resource = (self.resource_type, self.pattern_type, self.name.as_str());
        Acl::new((entry.permission, entry.operation), resource, (&entry.principal, &entry.host))
    }

    /// Brokers store any operation on any resource, although some pairs allow nothing.
    pub fn check_operations(&self, operations: &[Operation]) -> Result<(), Error> {
        let valid = self.resource_type.operations();
        if operations
            .iter()
            .all(|operation| *operation == Operation::All || valid.contains(operation))
        {
            return Ok(());
        }

        let valid = join(valid.iter().map(in_java), ", ");
        let resource = in_java(self.resource_type);
        fail(format!("ResourceType {resource} only supports operations [{valid}, ALL]"))
    }
}

impl Entry {
    pub fn of(acl: &Acl) -> Entry {
        Entry {
            principal: Text::new(acl.principal()),
            host: Text::new(acl.host()),
            operation: acl.operation(),
            permission: acl.permission(),
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "ResourcePattern(resourceType={}, name={}, patternType={})",
            in_java(self.resource_type),
            plain(&self.name),
            in_java(self.pattern_type)
        )
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "(principal={}, host={}, operation={}, permissionType={})",
            plain(&self.principal),
            plain(&self.host),
            in_java(self.operation),
            in_java(self.permission)
        )
    }
}

/// `DESCRIBE_CONFIGS` for `DescribeConfigs`.
fn in_java(value: impl fmt::Display) -> String {
    let mut name = String::new();
    for letter in value.to_string().chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

/// Takes `DescribeConfigs` and `DESCRIBE_CONFIGS`.
fn parse<T: Copy + fmt::Display>(known: &[T], text: &str) -> Result<T, String> {
    let text = text.trim().replace('_', "");
    let found = known.iter().find(|value| value.to_string().eq_ignore_ascii_case(&text));
    found
        .copied()
        .ok_or_else(|| format!("expected one of {}", join(known.iter().map(in_java), ", ")))
}

pub fn pattern_type(text: &str) -> Result<PatternType, String> {
    parse(&[&[PatternType::Any][..], PatternType::ALL].concat(), text)
}

pub fn operation(text: &str) -> Result<Operation, String> {
    parse(Operation::ALL, text)
}

pub fn principal(text: &str) -> Result<String, String> {
    match text.contains(':') {
        true => Ok(text.trim().to_owned()),
        false => Err("expected TYPE:NAME, such as User:alice".to_owned()),
    }
}
