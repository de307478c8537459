use super::*;

const NAMES: [&str; 8] = ["*", "a", "ab", "abc", "abd", "b", "a*", "é"];
const PRINCIPALS: [&str; 4] = ["User:*", "User:a", "User:b", "Group:a"];
const HOSTS: [&str; 3] = ["*", "10.0.0.1", "10.0.0.0/31"];
const OPERATIONS: [Operation; 4] =
    [Operation::All, Operation::Read, Operation::Write, Operation::Describe];
const KINDS: [ResourceType; 2] = [ResourceType::Topic, ResourceType::Group];

struct Dice(u64);

impl Dice {
    fn next(&mut self) -> u64 {
        self.0 += 1;
        Hash(self.0).key() >> 8
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.next() as usize % of.len()]
    }

    fn acl(&mut self) -> Acl {
        let permission = self.pick(&[Permission::Allow, Permission::Allow, Permission::Deny]);
        let pattern = self.pick(&[PatternType::Literal, PatternType::Prefixed]);
        let resource = (self.pick(&KINDS), pattern, self.pick(&NAMES));
        let who = (self.pick(&PRINCIPALS), self.pick(&HOSTS));
        Acl::new((permission, self.pick(&OPERATIONS)), resource, who)
    }
}

fn subject(name: &str, last: u8) -> Subject {
    Subject::new(Principal::user(name), [10, 0, 0, last].into())
}

/// 0 denied, 1 allowed, 2 no match, 3 no ACLs.
fn scan(all: &[(Uuid, Acl)], who: &Subject, operation: Operation, of: (ResourceType, &str)) -> u8 {
    let acls = all.iter().map(|(_, acl)| acl);
    let acls = acls.filter(|acl| acl.resource_type() == of.0 && acl.covers_name(of.1));
    let rank = |acl: &Acl| match who.is_covered_by(acl) && acl.covers_operation(operation) {
        true => u8::from(acl.permission() == Permission::Allow),
        false => 2,
    };
    acls.map(rank).min().unwrap_or(3)
}

/// Kafka once lost the other ACLs of a resource when one was removed (CVE-2024-27309).
#[test]
fn after_any_adds_and_removals_the_index_agrees_with_a_scan_and_older_clones_stay() {
    let (mut dice, mut acls, mut all) = (Dice(0), Acls::default(), Vec::new());
    let mut seen = [0; 4];
    for _ in 0..1500 {
        let (before, all_before) = (acls.clone(), all.clone());
        if dice.next() % 24 < all.len() as u64 {
            let (id, _) = all.swap_remove(dice.next() as usize % all.len());
            acls.remove(id);
        } else {
            let (id, acl) = (Uuid::random(|| dice.next()), dice.acl());
            acls.insert(id, acl.clone());
            all.push((id, acl));
        }
        assert_ne!(acls.digest(), before.digest());
        assert!(all.iter().all(|(_, acl)| acls.contains(acl)) && acls.len() == all.len());
        for (acls, all) in [(&acls, &all), (&before, &all_before)] {
            let who = subject(dice.pick(&["a", "b", "c"]), dice.pick(&[0, 1, 2]));
            for name in NAMES {
                let (operation, resource) =
                    (dice.pick(&OPERATIONS[1..]), (dice.pick(&KINDS), name));
                let found = match acls.find(&who, operation, resource) {
                    Finding::Denied(_) => 0,
                    Finding::Allowed(_) => 1,
                    Finding::NoMatch => 2,
                    Finding::NoAcls => 3,
                };
                assert_eq!(found, scan(all, &who, operation, resource), "{name} in {all:?}");
                seen[usize::from(found)] += 1;
            }
        }
    }
    assert!(seen.iter().all(|&times| times > 100), "{seen:?}");
}

#[test]
fn a_topic_is_writable_unless_a_denial_covers_the_whole_pattern() {
    use PatternType::{Literal, Prefixed};
    for (allowed, denied, is_writable) in [
        ((Literal, "ab"), (Literal, "ab"), false),
        ((Literal, "ab"), (Prefixed, "a"), false),
        ((Literal, "ab"), (Prefixed, "abc"), true),
        ((Prefixed, "ab"), (Literal, "ab"), true),
        ((Prefixed, "ab"), (Prefixed, "ab"), false),
        ((Prefixed, "ab"), (Literal, "*"), false),
        ((Literal, "*"), (Prefixed, "*"), true),
        ((Literal, "*"), (Literal, "*"), false),
    ] {
        let mut acls = Acls::default();
        let rules = [(Permission::Allow, allowed, "User:a"), (Permission::Deny, denied, EVERYBODY)];
        for (nth, (permission, (pattern, name), principal)) in (0..).zip(rules) {
            let topics = (ResourceType::Topic, pattern, name);
            let acl = Acl::new((permission, Operation::Write), topics, (principal, WILDCARD));
            acls.insert(Uuid([nth; 16]), acl);
        }
        let found = acls.find_writable_topic(&subject("a", 1));
        assert_eq!(found.is_some(), is_writable, "{allowed:?} {denied:?}");
        assert_eq!(acls.find_writable_topic(&subject("b", 1)), None);
    }
}

#[test]
fn an_unreadable_acl_never_widens_access() {
    let topic = (ResourceType::Topic, "t");
    let pattern = (ResourceType::Topic, PatternType::Literal, "t");
    let allowing = Acl::new((Permission::Allow, Operation::Read), pattern, (EVERYBODY, WILDCARD));
    let denial = AclCodes { permission: Permission::Deny.code(), ..allowing.codes() };

    for (codes, name, host) in [
        (AclCodes { pattern_type: 9, ..denial }, "[s-u]", WILDCARD),
        (AclCodes { operation: 99, ..denial }, "t", WILDCARD),
        (AclCodes { permission: 9, ..denial }, "t", WILDCARD),
        (denial, "t", "010.0.0.0/8"),
    ] {
        let unreadable = Acl::from_codes(codes, name, ("User:a", host));
        let mut acls = Acls::default();
        acls.insert(Uuid([1; 16]), unreadable.clone());
        assert_eq!(acls.find(&subject("b", 1), Operation::Read, topic), Finding::NoMatch);

        acls.insert(Uuid([2; 16]), allowing.clone());
        assert_eq!(
            acls.find(&subject("a", 1), Operation::Read, topic),
            Finding::Denied(&unreadable)
        );

        acls.remove(Uuid([1; 16]));
        assert_eq!(
            acls.find(&subject("a", 1), Operation::Read, topic),
            Finding::Allowed(&allowing)
        );
    }
}
