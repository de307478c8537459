//! Judges the responses to clients that log in (`AccessFollowsAcls`, `LoginFollowsCredentials`).
//!
//! A broker decides by one committed image: at least the one that it had published when the request was sent, at
//! most the one that was committed when the response came. So one of those must agree with it. The rules are
//! written again here, as a scan of all ACLs: the broker's index is what is tested.

use std::sync::Arc;

use ottla_metadata::image::MetadataImage;
use ottla_security::acl::{Acl, Operation, PatternType, Permission};
use ottla_security::sasl::scram::Hash;
use ottla_sim_plan::tenants::GUARDED_TOPIC;

use super::Invariant::{AccessFollowsAcls, LoginFollowsCredentials};
use super::Violation;

/// The images by which a broker can have decided, from the oldest.
pub struct Candidates(pub Vec<Arc<MetadataImage>>);

impl Candidates {
    /// For an operation on the guarded topic.
    pub fn check_request(
        &self,
        user: &str,
        operation: Operation,
        is_served: bool,
    ) -> Result<(), Violation> {
        let word = if is_served { "served" } else { "refused" };
        if !self.0.iter().any(|image| allows(image, user, operation) == is_served) {
            let acls = |image: &Arc<MetadataImage>| {
                let acls: Vec<_> = image.acls.iter().map(|(_, acl)| acl.to_string()).collect();
                format!("below {}: {acls:?}", image.provenance.end)
            };
            let images: Vec<_> = self.0.iter().map(acls).collect();
            let evidence = format!("{operation} by {user} was {word}; {}", images.join("; "));
            return Err(Violation::new(AccessFollowsAcls, evidence));
        }
        if !self.0.iter().any(|image| salt(image, user).is_some()) {
            let evidence = format!("{operation} by {user} was {word} after the user was deleted");
            return Err(Violation::new(LoginFollowsCredentials, evidence));
        }
        Ok(())
    }

    pub fn check_login(
        &self,
        user: &str,
        password: &str,
        is_accepted: bool,
    ) -> Result<(), Violation> {
        let has_it = |image: &MetadataImage| salt(image, user) == Some(password.as_bytes());
        if self.0.iter().any(|image| has_it(image) == is_accepted) {
            return Ok(());
        }
        let word = if is_accepted { "accepted, and no" } else { "refused, and every" };
        let evidence = format!("{password} was {word} image of {} has it", self.0.len());
        Err(Violation::new(LoginFollowsCredentials, evidence))
    }
}

fn salt<'a>(image: &'a MetadataImage, user: &str) -> Option<&'a [u8]> {
    image.credentials.of_user(user, Hash::Sha256).map(|record| &record.salt[..])
}

fn allows(image: &MetadataImage, user: &str, wanted: Operation) -> bool {
    let applies = |acl: &&Acl| {
        let covers_topic = match acl.pattern_type() {
            PatternType::Prefixed => GUARDED_TOPIC.starts_with(acl.name()),
            _ => ["*", GUARDED_TOPIC].contains(&acl.name()),
        };
        covers_topic
            && acl.principal().strip_prefix("User:").is_some_and(|it| it == "*" || it == user)
    };
    let has = |permission: Permission, operations: &[Operation]| {
        let mut acls = image.acls.iter().map(|(_, acl)| acl).filter(applies);
        acls.any(|acl| acl.permission() == permission && operations.contains(&acl.operation()))
    };
    let implying: &[Operation] = match wanted {
        Operation::Describe => &[Operation::Read, Operation::Write],
        Operation::DescribeConfigs => &[Operation::AlterConfigs],
        _ => &[],
    };
    let named = [Operation::All, wanted];
    !has(Permission::Deny, &named)
        && (has(Permission::Allow, &named) || has(Permission::Allow, implying))
}
