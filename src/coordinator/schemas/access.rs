//! Who may do what with a subject. Kafka has no type of resource for them, so each follows the ACLs of a topic.

use ottla_metadata::authorizer::Access;
use ottla_schema::model::quoted;
use ottla_schema::rest::{Error, code};
use ottla_security::acl::Operation;

/// `orders-key` and `orders-value` follow the topic `orders`. Others follow a name that no topic can have.
fn resource_of(subject: &str) -> String {
    let topic = subject.strip_suffix("-key").or_else(|| subject.strip_suffix("-value"));
    let is_legal = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    match topic.filter(|topic| !topic.is_empty() && topic.chars().all(is_legal)) {
        Some(topic) => topic.to_owned(),
        None => format!("schema:{subject}"),
    }
}

/// It leaves no line in the audit log.
pub fn allows(access: &Access, operation: Operation, subject: &str) -> bool {
    access.is_unlimited() || access.allows_topic(operation, &resource_of(subject))
}

pub(super) fn check(access: &Access, operation: Operation, subject: &str) -> Result<(), Error> {
    let resource = resource_of(subject);
    access.check_topic(operation, &resource).map_err(|_| {
        let message = format!("this needs {} on the topic {}", operation.name(), quoted(&resource));
        Error::new(code::NOT_ALLOWED, message)
    })
}

pub fn check_cluster(access: &Access, operation: Operation) -> Result<(), Error> {
    let refusal = |_| {
        Error::new(code::NOT_ALLOWED, format!("this needs {} on the cluster", operation.name()))
    };
    access.check_cluster(operation).map_err(refusal)
}

/// Passes if one of these subjects may be described. The refusal names none of them.
pub fn check_any<'a>(
    access: &Access,
    subjects: impl IntoIterator<Item = &'a str>,
) -> Result<(), Error> {
    let mut last = None;
    for subject in subjects {
        if allows(access, Operation::Describe, subject) {
            return Ok(());
        }
        last = Some(subject);
    }

    let refusal =
        |_| Error::new(code::NOT_ALLOWED, "this needs Describe on a subject of the schema");
    check(access, Operation::Describe, last.unwrap_or_default()).map_err(refusal)
}
