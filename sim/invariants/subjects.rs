//! Whether the calls to one subject of the schema registry have an order in which a simple model gives their outcomes.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Violation};

/// The search has one bit for each.
pub const CALLS_MAX: usize = 128;

/// An Avro record of required fields. It reads the data of another one that has all its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    /// One bit for each field.
    pub fields: u8,
    /// Makes equal fields another schema.
    pub doc: u32,
    /// The version of the shared subject that an optional field refers to.
    pub reference: Option<i32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    None,
    #[default]
    Backward,
    Forward,
    BackwardTransitive,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    Register(Shape),
    LookUp(Shape),
    /// Without a version: the whole subject.
    Delete {
        version: Option<i32>,
        is_permanent: bool,
    },
    SetLevel(Level),
    Versions {
        with_deleted: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Versions(Vec<i32>),
    /// By its `error_code`.
    Refused(u32),
}

#[derive(Clone, Debug)]
pub struct Call {
    pub request: Request,
    pub begun: u64,
    /// With its time. `None`: it may take effect at any later time, or never.
    pub ended: Option<(u64, Outcome)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Subject {
    live: BTreeMap<i32, Shape>,
    deleted: BTreeSet<i32>,
    level: Level,
}

const INCOMPATIBLE: Outcome = Outcome::Refused(409);

impl Request {
    pub fn is_change(self) -> bool {
        !matches!(self, Request::LookUp(_) | Request::Versions { .. })
    }
}

impl Subject {
    fn all(&self) -> Vec<i32> {
        let mut numbers = self.deleted.clone();
        numbers.extend(self.live.keys());
        numbers.into_iter().collect()
    }

    fn allows(&self, new: Shape) -> bool {
        let reads = |reader: &Shape, writer: &Shape| reader.fields & !writer.fields == 0;
        let latest = self.live.values().next_back();
        match self.level {
            Level::None => true,
            Level::Backward => latest.is_none_or(|old| reads(&new, old)),
            Level::Forward => latest.is_none_or(|old| reads(old, &new)),
            Level::BackwardTransitive => self.live.values().all(|old| reads(&new, old)),
        }
    }

    fn apply(
        &mut self,
        request: Request,
        is_allowed: impl FnOnce(&Subject, Shape) -> bool,
    ) -> Outcome {
        let live = Vec::from_iter(self.live.keys().copied());
        let version_of =
            |shape| self.live.iter().find(|(_, own)| **own == shape).map(|(number, _)| *number);
        match request {
            Request::Register(shape) => match version_of(shape) {
                Some(known) => Outcome::Versions(vec![known]),
                None if is_allowed(self, shape) => {
                    let next = self.all().last().map_or(1, |last| last + 1);
                    self.live.insert(next, shape);
                    Outcome::Versions(vec![next])
                }
                None => INCOMPATIBLE,
            },
            Request::SetLevel(level) => {
                self.level = level;
                Outcome::Versions(Vec::new())
            }
            Request::Delete { .. } | Request::Versions { with_deleted: true }
                if self.all().is_empty() =>
            {
                Outcome::Refused(40401)
            }
            Request::Delete { version, is_permanent } => self.delete(version, is_permanent),
            Request::Versions { with_deleted: true } => Outcome::Versions(self.all()),
            _ if live.is_empty() => Outcome::Refused(40401),
            Request::Versions { with_deleted: false } => Outcome::Versions(live),
            Request::LookUp(shape) => version_of(shape)
                .map_or(Outcome::Refused(40403), |known| Outcome::Versions(vec![known])),
        }
    }

    fn delete(&mut self, version: Option<i32>, is_permanent: bool) -> Outcome {
        let named = Vec::from_iter(
            self.all().into_iter().filter(|number| version.is_none_or(|own| own == *number)),
        );
        let live =
            Vec::from_iter(named.iter().copied().filter(|number| self.live.contains_key(number)));
        let refusal =
            |of_subject, of_version| Outcome::Refused(version.map_or(of_subject, |_| of_version));
        match (is_permanent, live.is_empty()) {
            _ if named.is_empty() => Outcome::Refused(40402),
            (false, true) => refusal(40404, 40406),
            (true, false) => refusal(40405, 40407),
            (true, true) => {
                self.deleted.retain(|number| !named.contains(number));
                Outcome::Versions(named)
            }
            (false, false) => {
                self.live.retain(|number, _| !live.contains(number));
                self.deleted.extend(&live);
                if self.live.is_empty() {
                    self.level = Level::default();
                }
                Outcome::Versions(live)
            }
        }
    }
}

pub fn check(subject: &str, calls: &[Call]) -> Result<(), Violation> {
    let invariant = match () {
        () if has_order(calls, true) => return Ok(()),
        () if has_order(calls, false) => Invariant::SchemaRulesHold,
        () => Invariant::SubjectsLinearizable,
    };
    let last = &calls[calls.len().saturating_sub(12)..];
    Err(Violation::new(
        invariant,
        format!("no order explains the calls to {subject}, whose last are {last:?}"),
    ))
}

/// Without `checks_levels`, the registry may accept or refuse any schema.
fn has_order(calls: &[Call], checks_levels: bool) -> bool {
    assert!(calls.len() <= CALLS_MAX, "a client takes another subject then");
    let mut pending = vec![(0_u128, Subject::default())];
    let mut seen = BTreeSet::new();
    while let Some((done, before)) = pending.pop() {
        let open = || calls.iter().enumerate().filter(|(place, _)| done >> place & 1 == 0);
        let Some(first_end) = open().filter_map(|(_, call)| Some(call.ended.as_ref()?.0)).min()
        else {
            return true;
        };

        for (place, call) in open().filter(|(_, call)| call.begun <= first_end) {
            let seen_outcome = call.ended.as_ref().map(|(_, outcome)| outcome);
            let mut after = before.clone();
            let outcome = after.apply(call.request, |subject, shape| match checks_levels {
                true => subject.allows(shape),
                false => seen_outcome != Some(&INCOMPATIBLE),
            });

            let next = (done | 1 << place, after);
            if seen_outcome.is_none_or(|own| *own == outcome) && seen.insert(next.clone()) {
                pending.push(next);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(request: Request, begun: u64, ended: Option<(u64, &[i32])>) -> Call {
        Call {
            request,
            begun,
            ended: ended.map(|(at, numbers)| (at, Outcome::Versions(numbers.to_vec()))),
        }
    }

    fn register(fields: u8) -> Request {
        Request::Register(Shape { fields, doc: 0, reference: None })
    }

    #[test]
    fn a_read_may_miss_only_a_change_that_has_not_ended() {
        let list = Request::Versions { with_deleted: false };
        let history = |second_end| {
            [
                call(register(3), 0, Some((1, &[1]))),
                call(register(1), 2, second_end),
                call(list, 4, Some((5, &[1]))),
            ]
        };
        assert!(check("s", &history(None)).is_ok());
        assert!(check("s", &history(Some((6, &[2])))).is_ok());
        assert_eq!(
            check("s", &history(Some((3, &[2])))).unwrap_err().invariant,
            Invariant::SubjectsLinearizable
        );
    }

    #[test]
    fn concurrent_registrations_must_fit_each_other() {
        let calls = [call(register(1), 0, Some((2, &[1]))), call(register(2), 1, Some((3, &[2])))];
        assert_eq!(check("s", &calls).unwrap_err().invariant, Invariant::SchemaRulesHold);
    }
}
