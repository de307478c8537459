//! The ACLs of a cluster, and the indexes that find those of one request. Pure, with its submodules.
//!
//! A check costs one lookup for the name, one for `*`, and one for each length that a prefix has. Where a pattern
//! has ACLs, two more find those of the principal and those of everybody. So the number of ACLs does not matter.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use ottla_base::types::Uuid;
use ottla_protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use ottla_protocol::wire::Text;
use ottla_security::acl::{
    Acl, AclCodes, EVERYBODY, Operation, PatternType, Permission, ResourceType, WILDCARD,
};
use ottla_security::principal::Principal;

use self::table::Table;
use crate::map::CowMap;

mod table;
#[cfg(test)]
mod tests;

/// A clone takes no time, and shares what is not changed.
#[derive(Clone, Default)]
pub struct Acls(Arc<Indexes>);

#[derive(Clone, Default)]
struct Indexes {
    by_id: CowMap<Uuid, Arc<Acl>>,
    /// By the hash of pattern and principal.
    by_rule: Table<Arc<Acl>>,
    /// The number of ACLs of each pattern, by its hash. A collision can only make a resource look protected.
    patterns: Table<u32>,
    /// The number of prefixed ACLs by resource type and length of the prefix.
    prefix_lens: Arc<BTreeMap<(i8, usize), u32>>,
    /// The ACLs that allow to write to topics, by the hash of their principal.
    writers: CowMap<(u64, Uuid), ()>,
    /// No hash finds what these ACLs may cover, so each check reads them all. No request makes one.
    unreadable: CowMap<Uuid, Arc<Acl>>,
    digest: u64,
}

/// Who asks, and from where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    principal: Principal,
    host: IpAddr,
    hash: Hash,
}

/// What the ACLs say about one operation on one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding<'a> {
    Denied(&'a Acl),
    Allowed(&'a Acl),
    /// The resource has ACLs, but none for this subject and operation.
    NoMatch,
    /// No ACL of anybody covers the resource.
    NoAcls,
}

impl Subject {
    pub fn new(principal: Principal, host: IpAddr) -> Subject {
        let hash = Hash::START.with(principal.kind().as_bytes()).with(b":");
        Subject { hash: hash.with(principal.name().as_bytes()), principal, host }
    }

    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    pub fn host(&self) -> IpAddr {
        self.host
    }

    /// Whether `text` is `TYPE:NAME` of its principal.
    pub fn is(&self, text: &str) -> bool {
        let name = text.strip_prefix(self.principal.kind()).and_then(|it| it.strip_prefix(':'));
        name == Some(self.principal.name())
    }

    fn is_covered_by(&self, acl: &Acl) -> bool {
        self.is_named_by(acl) && acl.covers_host(self.host)
    }

    fn is_named_by(&self, acl: &Acl) -> bool {
        acl.principal() == EVERYBODY || self.is(acl.principal())
    }
}

impl Acls {
    pub fn len(&self) -> usize {
        self.0.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.by_id.is_empty()
    }

    /// In the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (Uuid, &Acl)> {
        self.0.by_id.iter().map(|(id, acl)| (*id, &**acl))
    }

    pub(crate) fn unreadable(&self) -> impl Iterator<Item = &Acl> {
        self.0.unreadable.values().map(|acl| &**acl)
    }

    pub fn get(&self, id: Uuid) -> Option<&Acl> {
        self.0.by_id.get(&id).map(|acl| &**acl)
    }

    pub fn contains(&self, acl: &Acl) -> bool {
        self.0.by_rule.get(rule_key(acl)).any(|held| **held == *acl)
    }

    /// Differs between different sets of ACLs, because their ids are random.
    pub fn digest(&self) -> u64 {
        self.0.digest
    }

    pub fn insert(&mut self, id: Uuid, acl: Acl) {
        self.remove(id);
        let (indexes, acl) = (Arc::make_mut(&mut self.0), Arc::new(acl));
        indexes.count(id, &acl, 1);
        if allows_writing(&acl) {
            indexes.writers.insert((Hash::of(acl.principal()).0, id), ());
        }
        if !acl.is_readable() {
            indexes.unreadable.insert(id, acl.clone());
        }
        indexes.by_rule.insert(rule_key(&acl), acl.clone());
        indexes.by_id.insert(id, acl);
    }

    pub fn remove(&mut self, id: Uuid) {
        let Some(acl) = self.0.by_id.get(&id).cloned() else { return };
        let indexes = Arc::make_mut(&mut self.0);
        indexes.count(id, &acl, -1);
        indexes.writers.remove(&(Hash::of(acl.principal()).0, id));
        let indexed = indexes.by_rule.remove(rule_key(&acl), |held| Arc::ptr_eq(held, &acl));
        assert!(indexed.is_some(), "every ACL is in the index");
        indexes.unreadable.remove(&id);
        indexes.by_id.remove(&id);
    }

    /// A denial wins over everything that allows.
    pub fn find(
        &self,
        subject: &Subject,
        operation: Operation,
        (kind, name): (ResourceType, &str),
    ) -> Finding<'_> {
        let mut finding = Finding::NoAcls;
        for acl in self.unreadable() {
            if acl.resource_type() != kind || !acl.may_cover_name(name) {
                continue;
            }
            if subject.is_named_by(acl) && acl.may_deny(operation, subject.host) {
                return Finding::Denied(acl);
            }
            finding = Finding::NoMatch;
        }

        for pattern in self.patterns_of(kind, name) {
            if finding == Finding::NoAcls {
                finding = Finding::NoMatch;
            }
            for acl in self.rules(pattern, subject) {
                if acl.covers_operation(operation)
                    && acl.resource_type() == kind
                    && acl.covers_name(name)
                    && subject.is_covered_by(acl)
                {
                    match acl.permission() {
                        Permission::Deny => return Finding::Denied(acl),
                        Permission::Allow => finding = Finding::Allowed(acl),
                        Permission::Any | Permission::Unknown => {}
                    }
                }
            }
        }
        finding
    }

    /// An ACL that allows the subject to write to some topic, and that no denial covers as a whole.
    pub fn find_writable_topic(&self, subject: &Subject) -> Option<&Acl> {
        let of = |Hash(principal)| {
            let from = self.0.writers.range_from(Bound::Included(&(principal, Uuid::ZERO)));
            from.map_while(move |(&(held, id), ())| self.get(id).filter(|_| held == principal))
        };
        let is_denied = |allowed: &Acl| {
            let patterns = self.patterns_of(ResourceType::Topic, allowed.name());
            patterns.flat_map(|pattern| self.rules(pattern, subject)).any(|acl| {
                acl.permission() == Permission::Deny
                    && acl.covers_operation(Operation::Write)
                    && subject.is_covered_by(acl)
                    && covers_whole(acl, allowed)
            })
        };
        let mut allowed = of(subject.hash).chain(of(Hash::EVERYBODY));
        allowed.find(|acl| subject.is_covered_by(acl) && !is_denied(acl))
    }

    /// The hashes of the patterns that cover a name and have ACLs.
    fn patterns_of(&self, kind: ResourceType, name: &str) -> impl Iterator<Item = Hash> {
        let (kind, name) = (kind.code(), name.as_bytes());
        let literal = Hash::of_pattern(kind, PatternType::Literal.code());
        let lens = self.0.prefix_lens.range((kind, 0)..=(kind, name.len()));
        let start = (Hash::of_pattern(kind, PatternType::Prefixed.code()), 0);
        let prefixes = lens.scan(start, move |(hash, done), (&(_, len), _)| {
            (*hash, *done) = (hash.with(&name[*done..len]), len);
            Some(*hash)
        });
        let all = [literal.with(WILDCARD.as_bytes())].into_iter().chain(prefixes);
        let all = all.chain([literal.with(name)]);
        all.filter(|pattern| self.0.patterns.get(pattern.key()).next().is_some())
    }

    /// The ACLs of a pattern for everybody and for the subject. After a collision there may be others among them.
    fn rules(&self, pattern: Hash, subject: &Subject) -> impl Iterator<Item = &Acl> {
        let of = |principal| self.0.by_rule.get(pattern.joined(principal).key());
        of(Hash::EVERYBODY).chain(of(subject.hash)).map(|acl| &**acl)
    }
}

impl Indexes {
    fn count(&mut self, id: Uuid, acl: &Acl, change: i32) {
        let changed = |count: Option<u32>| {
            let count = count.unwrap_or(0).checked_add_signed(change);
            Some(count.expect("an ACL is counted before it is removed")).filter(|&count| count > 0)
        };
        let key = pattern_hash(acl).key();
        if let Some(count) = changed(self.patterns.remove(key, |_| true)) {
            self.patterns.insert(key, count);
        }
        if acl.pattern_type() == PatternType::Prefixed {
            let lens = Arc::make_mut(&mut self.prefix_lens);
            let key = (acl.codes().resource_type, acl.name().len());
            if let Some(count) = changed(lens.remove(&key)) {
                lens.insert(key, count);
            }
        }
        self.digest ^= Hash::START.with(&id.0).key();
    }
}

impl PartialEq for Acls {
    fn eq(&self, other: &Acls) -> bool {
        self.0.by_id == other.0.by_id
    }
}

impl fmt::Debug for Acls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.by_id.fmt(f)
    }
}

pub fn of_record(record: &AccessControlEntryRecord) -> Acl {
    let AccessControlEntryRecord { resource_type, pattern_type, operation, .. } = *record;
    let permission = record.permission_type;
    let codes = AclCodes { resource_type, pattern_type, operation, permission };
    Acl::from_codes(codes, &record.resource_name, (&record.principal, &record.host))
}

pub fn record(id: Uuid, acl: &Acl) -> AccessControlEntryRecord {
    let AclCodes { resource_type, pattern_type, operation, permission } = acl.codes();
    AccessControlEntryRecord {
        id,
        resource_type,
        resource_name: Text::new(acl.name()),
        pattern_type,
        principal: Text::new(acl.principal()),
        host: Text::new(acl.host()),
        operation,
        permission_type: permission,
    }
}

fn allows_writing(acl: &Acl) -> bool {
    acl.permission() == Permission::Allow
        && acl.is_readable()
        && acl.resource_type() == ResourceType::Topic
        && acl.covers_operation(Operation::Write)
}

/// Whether `acl` covers every name that `other` does.
fn covers_whole(acl: &Acl, other: &Acl) -> bool {
    let is_wildcard = |it: &Acl| it.pattern_type() == PatternType::Literal && it.name() == WILDCARD;
    is_wildcard(acl)
        || (!is_wildcard(other)
            && acl.covers_name(other.name())
            && (acl.pattern_type() == PatternType::Prefixed
                || other.pattern_type() == PatternType::Literal))
}

fn pattern_hash(acl: &Acl) -> Hash {
    let AclCodes { resource_type, pattern_type, .. } = acl.codes();
    Hash::of_pattern(resource_type, pattern_type).with(acl.name().as_bytes())
}

fn rule_key(acl: &Acl) -> u64 {
    pattern_hash(acl).joined(Hash::of(acl.principal())).key()
}

/// FNV-1a, which gives the hashes of all prefixes of a name in one pass. Only administrators choose what is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Hash(u64);

impl Hash {
    const START: Hash = Hash(0xcbf2_9ce4_8422_2325);
    const EVERYBODY: Hash = Hash::of(EVERYBODY);

    const fn of(text: &str) -> Hash {
        Hash::START.with(text.as_bytes())
    }

    fn of_pattern(resource_type: i8, pattern_type: i8) -> Hash {
        Hash::START.with(&[resource_type as u8, pattern_type as u8])
    }

    const fn with(mut self, mut bytes: &[u8]) -> Hash {
        while let [byte, rest @ ..] = bytes {
            self.0 = (self.0 ^ *byte as u64).wrapping_mul(0x100_0000_01b3);
            bytes = rest;
        }
        self
    }

    fn joined(self, other: Hash) -> Hash {
        Hash(self.key() ^ other.0)
    }

    /// Mixed, because the table goes by the highest bits, which the last bytes hardly change.
    fn key(self) -> u64 {
        let bits = (self.0 ^ (self.0 >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (bits ^ (bits >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9)
    }
}
