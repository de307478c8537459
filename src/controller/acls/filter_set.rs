//! Finds the filters of one request that select an ACL, without trying each. Pure.
//!
//! A filter fixes some fields of an ACL and leaves the others open. Filters that fix the same
//! fields have the same shape, and one lookup finds those of them that select an ACL. There are
//! fewer than 200 shapes, and a request seldom has more than one.

use std::collections::{BTreeMap, BTreeSet};

use ottla_security::acl::{
    Acl, AclFilter, Operation, PatternType, Permission, ResourceType, WILDCARD,
};

#[derive(Default)]
pub(super) struct FilterSet<'a> {
    shapes: BTreeSet<Key<'a>>,
    /// The positions of the filters in their request.
    positions: BTreeMap<Key<'a>, Vec<usize>>,
}

/// The fields that a filter fixes. `None` selects all.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key<'a> {
    resource_type: Option<i8>,
    pattern_type: Option<i8>,
    operation: Option<i8>,
    permission: Option<i8>,
    principal: Option<&'a str>,
    host: Option<&'a str>,
    /// The filter selects the ACLs that cover `name`, and not only those that have it.
    selects_covering: bool,
    /// The last field, so that the names which one ACL covers are adjacent.
    name: Option<&'a str>,
}

impl<'a> FilterSet<'a> {
    pub fn insert(&mut self, position: usize, filter: &AclFilter<'a>) {
        assert!(!filter.has_unknown_code(), "such a filter is refused");

        let key = Key::of(filter);
        self.shapes.insert(key.shape());
        self.positions.entry(key).or_default().push(position);
    }

    /// The positions of the filters that match `acl`.
    pub fn selecting(&'a self, acl: &'a Acl) -> impl Iterator<Item = usize> + 'a {
        let of_shape = move |shape: &Key<'a>| {
            let first = shape.first_for(acl);
            let selects = move |key: &Key<'a>| match key.name {
                Some(name) if first.selects_covering => {
                    Key { name: first.name, ..*key } == first && acl.covers_name(name)
                }
                _ => *key == first,
            };
            self.positions.range(first..).take_while(move |(key, _)| selects(key))
        };

        self.shapes.iter().flat_map(of_shape).flat_map(|(_, positions)| positions).copied()
    }
}

impl<'a> Key<'a> {
    fn of(filter: &AclFilter<'a>) -> Key<'a> {
        let AclFilter { resource_type, pattern_type, operation, permission, .. } = *filter;
        let is_any_pattern = matches!(pattern_type, PatternType::Any | PatternType::Match);

        Key {
            resource_type: (resource_type != ResourceType::Any).then(|| resource_type.code()),
            pattern_type: (!is_any_pattern).then(|| pattern_type.code()),
            operation: (operation != Operation::Any).then(|| operation.code()),
            permission: (permission != Permission::Any).then(|| permission.code()),
            principal: filter.principal,
            host: filter.host,
            selects_covering: pattern_type == PatternType::Match && filter.name.is_some(),
            name: filter.name,
        }
    }

    /// The same key for all filters that fix the same fields.
    fn shape(self) -> Key<'a> {
        Key {
            resource_type: self.resource_type.and(Some(0)),
            pattern_type: self.pattern_type.and(Some(0)),
            operation: self.operation.and(Some(0)),
            permission: self.permission.and(Some(0)),
            principal: self.principal.and(Some("")),
            host: self.host.and(Some("")),
            selects_covering: self.selects_covering,
            name: self.name.and(Some("")),
        }
    }

    /// The least key of this shape that can select `acl`.
    fn first_for(self, acl: &'a Acl) -> Key<'a> {
        let covers_all = acl.pattern_type() == PatternType::Literal && acl.name() == WILDCARD;
        let name = if self.selects_covering && covers_all { "" } else { acl.name() };
        let codes = acl.codes();

        Key {
            resource_type: self.resource_type.and(Some(codes.resource_type)),
            pattern_type: self.pattern_type.and(Some(codes.pattern_type)),
            operation: self.operation.and(Some(codes.operation)),
            permission: self.permission.and(Some(codes.permission)),
            principal: self.principal.and(Some(acl.principal())),
            host: self.host.and(Some(acl.host())),
            selects_covering: self.selects_covering,
            name: self.name.and(Some(name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::Rng;

    const NAMES: [&str; 7] = ["", "!", "*", "a", "ab", "abc", "b"];
    const PRINCIPALS: [&str; 2] = ["User:*", "User:a"];
    const HOSTS: [&str; 2] = ["*", "10.0.0.1"];

    fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
        choices[rng.below(choices.len())]
    }

    fn pick_or_none(rng: &mut Rng, choices: &[&'static str]) -> Option<&'static str> {
        choices.get(rng.below(choices.len() + 2)).copied()
    }

    fn any_filter(rng: &mut Rng) -> AclFilter<'static> {
        use PatternType::{Any, Literal, Match, Prefixed};

        AclFilter {
            resource_type: pick(rng, &[ResourceType::Any, ResourceType::Topic]),
            pattern_type: pick(rng, &[Any, Match, Literal, Prefixed]),
            name: pick_or_none(rng, &NAMES),
            principal: pick_or_none(rng, &PRINCIPALS),
            host: pick_or_none(rng, &HOSTS),
            operation: pick(rng, &[Operation::Any, Operation::All, Operation::Read]),
            permission: pick(rng, &[Permission::Any, Permission::Deny]),
        }
    }

    fn any_acl(rng: &mut Rng) -> Acl {
        use PatternType::{Literal, Match, Prefixed, Unknown};

        let permission = pick(rng, &[Permission::Allow, Permission::Deny, Permission::Unknown]);
        let operation = pick(rng, &[Operation::All, Operation::Read]);
        let kind = pick(rng, &[ResourceType::Topic, ResourceType::Group]);
        let resource = (kind, pick(rng, &[Literal, Prefixed, Match, Unknown]), pick(rng, &NAMES));
        Acl::new((permission, operation), resource, (pick(rng, &PRINCIPALS), pick(rng, &HOSTS)))
    }

    #[test]
    fn the_set_finds_the_filters_that_match_one_by_one() {
        let mut rng = Rng::new(1);
        let filters = Vec::from_iter((0..2000).map(|_| any_filter(&mut rng)));
        let mut set = FilterSet::default();
        filters.iter().enumerate().for_each(|(position, filter)| set.insert(position, filter));

        for acl in (0..500).map(|_| any_acl(&mut rng)) {
            let mut found = Vec::from_iter(set.selecting(&acl));
            found.sort_unstable();

            let matching = (0..filters.len()).filter(|&position| filters[position].matches(&acl));
            assert_eq!(found, Vec::from_iter(matching), "{acl}");
        }
    }
}
