//! Decides who may do what, as Kafka's StandardAuthorizer does.
//!
//! The `Authorizer` of a node has the newest committed ACLs, which may be ahead of the published image: a
//! revocation does not wait for partitions to be opened. A request gets an `Access`, which judges all its items
//! by one state of the ACLs.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;
use ottla_base::types::Instant;
use ottla_config::tables::broker::BrokerConfig;
use ottla_protocol::error::ErrorCode;
use ottla_security::acl::{Acl, CLUSTER_NAME, Operation, Permission, ResourceType};
use ottla_security::audit::{Audit, Refusal};
use ottla_security::principal::Principal;

use crate::acls::{Acls, Finding, Subject};
use crate::image::ConfigResource;

/// Kafka asks about this name to learn whether a principal may write to topics that no ACL names.
const ANY_TOPIC: &str = "hardcode";

/// The options of an authorizer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// `TYPE:NAME` of each.
    pub super_users: Vec<String>,
    /// `allow.everyone.if.no.acl.found`
    pub allows_without_acls: bool,
}

/// The rule that decides about one operation on one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict<'a> {
    SuperUser,
    /// This ACL allows or denies.
    Acl(&'a Acl),
    NoMatch,
    /// The resource has no ACLs, so `allow.everyone.if.no.acl.found` decides.
    NoAcls {
        is_allowed: bool,
    },
    NotLoaded,
}

impl Policy {
    /// `None` if no authorizer is configured.
    pub fn of(config: &BrokerConfig) -> Option<Policy> {
        config.authorizer_class_name.is_set.then(|| Policy {
            super_users: config.super_users.0.clone(),
            allows_without_acls: config.allow_everyone_if_no_acl_found,
        })
    }

    pub fn decide<'a>(
        &self,
        acls: &'a Acls,
        subject: &Subject,
        operation: Operation,
        resource: (ResourceType, &str),
    ) -> Verdict<'a> {
        match self.is_super_user(subject) {
            true => Verdict::SuperUser,
            false => self.verdict(acls.find(subject, operation, resource)),
        }
    }

    fn is_super_user(&self, subject: &Subject) -> bool {
        self.super_users.iter().any(|user| subject.is(user))
    }

    fn verdict<'a>(&self, finding: Finding<'a>) -> Verdict<'a> {
        match finding {
            Finding::Denied(acl) | Finding::Allowed(acl) => Verdict::Acl(acl),
            Finding::NoMatch => Verdict::NoMatch,
            Finding::NoAcls => Verdict::NoAcls { is_allowed: self.allows_without_acls },
        }
    }
}

impl Verdict<'_> {
    pub fn is_allowed(&self) -> bool {
        match self {
            Verdict::SuperUser => true,
            Verdict::Acl(acl) => acl.permission() == Permission::Allow,
            Verdict::NoAcls { is_allowed } => *is_allowed,
            Verdict::NoMatch | Verdict::NotLoaded => false,
        }
    }
}

impl fmt::Display for Verdict<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Verdict::SuperUser => f.write_str("the principal is in super.users"),
            Verdict::Acl(acl) => write!(f, "ACL {acl}"),
            Verdict::NoMatch => f.write_str("no ACL allows it"),
            Verdict::NoAcls { is_allowed } => write!(
                f,
                "the resource has no ACLs, and allow.everyone.if.no.acl.found is {is_allowed}"
            ),
            Verdict::NotLoaded => {
                f.write_str("the ACLs are not loaded yet, so only super.users are served")
            }
        }
    }
}

/// The authorizer of a node, with its audit log.
#[derive(Debug)]
pub struct Authorizer {
    /// `None`: everybody may do everything.
    policy: Option<Policy>,
    /// `None` until this node has all committed metadata.
    acls: ArcSwapOption<Acls>,
    audit: Audit,
}

impl Authorizer {
    pub fn new(policy: Option<Policy>) -> Arc<Authorizer> {
        Arc::new(Authorizer { policy, acls: ArcSwapOption::empty(), audit: Audit::default() })
    }

    pub fn is_enabled(&self) -> bool {
        self.policy.is_some()
    }

    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// The newest committed ACLs; `None` before they are loaded.
    pub fn acls(&self) -> Option<Acls> {
        self.acls.load().as_deref().cloned()
    }

    /// The first call must have all committed ACLs.
    pub fn load(&self, acls: &Acls) {
        self.acls.store(Some(Arc::new(acls.clone())));
    }

    /// Takes the ACLs of a newer image. Those of an image on the way to the first complete one do not count.
    pub fn follow(&self, acls: &Acls) {
        if self.acls.load().as_ref().is_some_and(|held| held.digest() != acls.digest()) {
            self.load(acls);
        }
    }

    /// `api` and `now` are for the audit log.
    pub fn access(
        self: &Arc<Self>,
        (principal, host): (&Principal, IpAddr),
        api: &'static str,
        now: impl FnOnce() -> Instant,
    ) -> Access {
        let Some(policy) = &self.policy else { return Access::ALL };
        let subject = Subject::new(principal.clone(), host);
        if policy.is_super_user(&subject) {
            return Access::ALL;
        }
        let (authorizer, acls) = (self.clone(), self.acls());
        let checks = Checks { authorizer, acls, subject, api, now: now(), observer: None };
        Access(Some(Box::new(checks)))
    }
}

/// What the sender of one request may do. `check` audits a refusal. `allows` does not: it is for what a
/// listing leaves out, and for the first of two ways to be allowed.
#[derive(Clone, Debug)]
pub struct Access(Option<Box<Checks>>);

#[derive(Clone, Debug)]
struct Checks {
    authorizer: Arc<Authorizer>,
    acls: Option<Acls>,
    subject: Subject,
    api: &'static str,
    now: Instant,
    /// Weak, because a group keeps the access of a member longer than its connection lives.
    observer: Option<Weak<dyn DenialObserver>>,
}

/// Learns of each refusal that the audit log gets for one sender.
pub trait DenialObserver: Send + Sync {
    fn on_denied(&self, denial: &Denial<'_>);
}

pub struct Denial<'a> {
    pub api: &'static str,
    pub operation: Operation,
    pub kind: ResourceType,
    pub name: &'a str,
    pub at: Instant,
}

/// Two requests with the same key are allowed the same.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessKey(Option<(Subject, Option<u64>)>);

impl Access {
    /// Without an authorizer, for a super user, and for the node itself.
    pub const ALL: Access = Access(None);

    /// The same sender, judged by other ACLs.
    pub fn with_acls(mut self, acls: &Acls) -> Access {
        if let Some(checks) = &mut self.0 {
            checks.acls = Some(acls.clone());
        }
        self
    }

    pub fn observed_by<O: DenialObserver + 'static>(mut self, observer: &Arc<O>) -> Access {
        if let Some(checks) = &mut self.0 {
            let observer: Weak<O> = Arc::downgrade(observer);
            checks.observer = Some(observer);
        }
        self
    }

    pub fn is_unlimited(&self) -> bool {
        self.0.is_none()
    }

    pub fn key(&self) -> AccessKey {
        let key = |it: &Checks| (it.subject.clone(), it.acls.as_ref().map(Acls::digest));
        AccessKey(self.0.as_deref().map(key))
    }

    pub fn allows(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        self.0.as_ref().is_none_or(|checks| checks.verdict(operation, (kind, name)).is_allowed())
    }

    pub fn check(
        &self,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> Result<(), ErrorCode> {
        self.0.as_ref().map_or(Ok(()), |checks| checks.check(operation, (kind, name)))
    }

    pub fn allows_cluster(&self, operation: Operation) -> bool {
        self.allows(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    pub fn check_cluster(&self, operation: Operation) -> Result<(), ErrorCode> {
        self.check(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    pub fn allows_topic(&self, operation: Operation, name: &str) -> bool {
        self.allows(operation, ResourceType::Topic, name)
    }

    pub fn check_topic(&self, operation: Operation, name: &str) -> Result<(), ErrorCode> {
        self.check(operation, ResourceType::Topic, name)
    }

    pub fn check_group(&self, operation: Operation, id: &str) -> Result<(), ErrorCode> {
        self.check(operation, ResourceType::Group, id)
    }

    pub fn check_transaction(&self, operation: Operation, id: &str) -> Result<(), ErrorCode> {
        self.check(operation, ResourceType::TransactionalId, id)
    }

    /// For the options of a `ConfigResource`. All but those of topics and groups belong to the cluster.
    pub fn check_config(
        &self,
        operation: Operation,
        kind: i8,
        name: &str,
    ) -> Result<(), ErrorCode> {
        match kind {
            ConfigResource::TOPIC => self.check_topic(operation, name),
            ConfigResource::GROUP => self.check_group(operation, name),
            _ => self.check_cluster(operation),
        }
    }

    pub fn may_write_some_topic(&self) -> bool {
        let Some(Checks { acls, subject, .. }) = self.0.as_deref() else { return true };
        self.allows_topic(Operation::Write, ANY_TOPIC)
            || acls.as_ref().is_some_and(|acls| acls.find_writable_topic(subject).is_some())
    }

    /// Bit n is set if operation n is allowed (KIP-430).
    pub fn authorized_operations(&self, kind: ResourceType, name: &str) -> i32 {
        let allowed = kind.operations().iter().filter(|&&it| self.allows(it, kind, name));
        allowed.fold(0, |bits, operation| bits | 1 << operation.code())
    }

    /// Who may not describe the cluster learns nothing.
    pub fn cluster_operations(&self) -> i32 {
        match self.allows_cluster(Operation::Describe) {
            true => self.authorized_operations(ResourceType::Cluster, CLUSTER_NAME),
            false => 0,
        }
    }
}

impl Checks {
    fn verdict(&self, operation: Operation, resource: (ResourceType, &str)) -> Verdict<'_> {
        let (Some(policy), Some(acls)) = (&self.authorizer.policy, &self.acls) else {
            return Verdict::NotLoaded;
        };
        policy.verdict(acls.find(&self.subject, operation, resource))
    }

    fn check(
        &self,
        operation: Operation,
        (kind, name): (ResourceType, &str),
    ) -> Result<(), ErrorCode> {
        let verdict = self.verdict(operation, (kind, name));
        if verdict.is_allowed() {
            return Ok(());
        }
        let refusal = Refusal {
            principal: &self.subject.principal().to_string(),
            host: self.subject.host(),
            api: self.api,
            operation: operation.name(),
            resource: &format!("{kind}:{name}"),
            reason: &verdict.to_string(),
        };
        self.authorizer.audit.refused(self.now, &refusal);

        if let Some(observer) = self.observer.as_ref().and_then(Weak::upgrade) {
            observer.on_denied(&Denial { api: self.api, operation, kind, name, at: self.now });
        }
        Err(kind.refusal())
    }
}

/// Kafka's message for a refusal, which its tools show.
pub fn refusal_message(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::TopicAuthorizationFailed => "Topic authorization failed.",
        ErrorCode::GroupAuthorizationFailed => "Group authorization failed.",
        ErrorCode::ClusterAuthorizationFailed => "Cluster authorization failed.",
        ErrorCode::TransactionalIdAuthorizationFailed => "Transactional Id authorization failed.",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use ottla_base::types::Uuid;
    use ottla_security::acl::PatternType;

    use super::*;

    fn access(authorizer: &Arc<Authorizer>, user: &str) -> Access {
        authorizer.access((&Principal::user(user), [10, 0, 0, 1].into()), "Test", Instant::default)
    }

    #[test]
    fn all_operations_are_authorized_as_kafka_answers_them() {
        let all = access(&Authorizer::new(None), "anybody");
        assert_eq!(all.authorized_operations(ResourceType::Topic, "t"), 3576);
        assert_eq!(all.authorized_operations(ResourceType::Group, "g"), 3400);
        assert_eq!(all.cluster_operations(), 8096);
    }

    #[test]
    fn only_super_users_are_served_before_the_acls_are_loaded_and_against_a_denial() {
        let policy = Policy { super_users: vec!["User:root".into()], allows_without_acls: true };
        let (authorizer, mut acls) = (Authorizer::new(Some(policy)), Acls::default());
        let may_read = |user, topic| access(&authorizer, user).allows_topic(Operation::Read, topic);
        authorizer.follow(&acls);
        assert!(may_read("root", "t") && !may_read("a", "t"));
        authorizer.load(&acls);
        assert!(may_read("a", "t"));
        let topic = (ResourceType::Topic, PatternType::Literal, "t");
        let denial = Acl::new((Permission::Deny, Operation::All), topic, ("User:root", "*"));
        acls.insert(Uuid([1; 16]), denial);
        authorizer.follow(&acls);
        assert!(may_read("root", "t") && may_read("a", "u"));
        assert!(!may_read("a", "t"), "an ACL of anybody protects the resource");
        let refused = access(&authorizer, "a").check_topic(Operation::Read, "t");
        assert_eq!(refused, Err(ErrorCode::TopicAuthorizationFailed));
        assert_eq!(authorizer.audit().refusals(), 1, "only `check` is audited");
    }
}
