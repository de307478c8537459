//! Which values of a union are shown with the name of their branch, as `{"shop.Paid": {…}}`.
//!
//! **Invariant.** The encoder takes the JSON of a value for the branch that it came from. A value is
//! shown without the name wherever that holds, because that is easier to read.

use super::logical::Logical;
use super::scalar::{self, Notation};
use super::types::{Kind, Schema, Type, TypeId};
use super::wire::Reader;
use crate::json::{Comments, Json};

/// In a wider union all values but null have a name, so that none is compared with all branches.
const COMPARED_BRANCHES_MAX: usize = 16;
/// The same for a value that is a record, whose comparison costs much less.
const COMPARED_RECORDS_MAX: usize = 256;

/// The kinds of JSON that several branches can have, as bits.
const NUMBER: u8 = 1;
const STRING: u8 = 2;
const OBJECT: u8 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Naming {
    Plain,
    Named,
    /// Only if another branch would take its JSON, which `is_taken_by_other` tells.
    IfMistakable,
}

/// Whether a value of the union may have a name. Then the encoder tries that reading first.
pub(super) fn may_name(schema: &Schema, branches: &[TypeId]) -> bool {
    if branches.len() > COMPARED_BRANCHES_MAX {
        return true;
    }

    let mut seen = 0;
    branches.iter().any(|branch| {
        let own = json_kinds(&schema[*branch]);
        let overlaps = seen & own != 0;
        seen |= own;
        overlaps
    })
}

/// For the value of this branch with which `payload` begins.
pub(super) fn naming(
    schema: &Schema,
    branches: &[TypeId],
    chosen: &Type,
    payload: &[u8],
) -> Naming {
    if matches!(chosen.kind, Kind::Null) || !may_name(schema, branches) {
        return Naming::Plain;
    }
    let is_record = matches!(chosen.kind, Kind::Record(_));
    if branches.len() > if is_record { COMPARED_RECORDS_MAX } else { COMPARED_BRANCHES_MAX } {
        return Naming::Named;
    }

    let types = || branches.iter().map(|branch| &schema[*branch]);
    let records = || {
        types().filter_map(|branch| match &branch.kind {
            Kind::Record(record) => Some(record),
            _ => None,
        })
    };
    let is_branch_name = |name: &str| types().any(|branch| is_called(branch, name));
    let is_named = match &chosen.kind {
        Kind::Record(record) => {
            // The encoder prefers the records that have exactly the members of an object.
            let alike = records().filter(|other| other.names_digest == record.names_digest);
            alike.count() > 1 || matches!(&record.fields[..], [only] if is_branch_name(&only.name))
        }
        Kind::Map(_) => {
            records().next().is_some() || first_key(payload).is_some_and(is_branch_name)
        }
        Kind::Boolean | Kind::Array(_) => false,
        _ => return Naming::IfMistakable,
    };
    if is_named { Naming::Named } else { Naming::Plain }
}

/// Whether the encoder would give the JSON of a scalar to another branch than `chosen`.
pub(super) fn is_taken_by_other(
    schema: &Schema,
    branches: &[TypeId],
    chosen: &Type,
    json: &[u8],
) -> bool {
    let text = str::from_utf8(json).expect("the decoder writes UTF-8");
    let value = Json::parse(text, Comments::Refused).expect("the decoder writes JSON");

    let ranked = branches.iter().filter_map(|branch| {
        let branch = &schema[*branch];
        let rank = scalar::rank(branch, &value)?;
        scalar::write(branch, &value, Notation::Plain, &mut Vec::new()).map(|()| (rank, branch))
    });
    ranked.min_by_key(|(rank, _)| *rank).is_some_and(|(_, best)| !std::ptr::eq(best, chosen))
}

/// By its full name or its simple one.
pub(super) fn is_called(branch: &Type, written: &str) -> bool {
    let Some(name) = branch.name() else { return branch.kind.word() == written };
    match written.strip_suffix(&name.simple) {
        Some("") => true,
        Some(prefix) => prefix.strip_suffix('.') == Some(&name.space),
        None => false,
    }
}

/// A float may be the string "NaN", and a date or a decimal may be either.
fn json_kinds(branch: &Type) -> u8 {
    match (&branch.kind, branch.logical) {
        (_, Some(Logical::Decimal(_) | Logical::Temporal(_))) | (Kind::Float | Kind::Double, _) => {
            NUMBER | STRING
        }
        (Kind::Int | Kind::Long, _) => NUMBER,
        (Kind::String | Kind::Bytes | Kind::Enum(_) | Kind::Fixed(_), _) => STRING,
        (Kind::Record(_) | Kind::Map(_), _) => OBJECT,
        (Kind::Null | Kind::Boolean | Kind::Array(_) | Kind::Union(_), _) => 0,
    }
}

/// Of the map with which the payload begins.
fn first_key(payload: &[u8]) -> Option<&str> {
    let mut reader = Reader { rest: payload };
    match reader.long().ok()? {
        0 => return None,
        ..0 => _ = reader.length().ok()?,
        1.. => {}
    }
    reader.string().ok()
}
