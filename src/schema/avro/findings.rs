//! Puts the result of a resolution into words: where two schemas disagree, and what to do about it.

use super::logical::Logical;
use super::resolution::{Defect, Needs, Pair, Part, TooComplex, resolve};
use super::types::{Kind, Schema};
use crate::model::{COMPARISON_STEPS_MAX, FINDINGS_MAX, Finding, Roles};

pub(super) fn cannot_read(reader: &Schema, writer: &Schema, roles: Roles<'_>) -> Vec<Finding> {
    let pairs = match resolve(reader, writer) {
        Ok(pairs) => pairs,
        Err(TooComplex) => return vec![too_complex(reader, roles)],
    };
    let wording = Wording { reader, writer, roles };
    if pairs[0].is_readable {
        return wording.altered_values(&pairs);
    }

    let visits = walk(&pairs, |pair| !pair.is_readable);
    let defects = visits.iter().enumerate().flat_map(|(place, visit)| {
        pairs[visit.part.pair].defects.iter().map(move |defect| (place, *defect))
    });
    let findings = defects.take(FINDINGS_MAX).map(|(place, defect)| {
        let field = match defect {
            Defect::NoDefault(field) | Defect::AmbiguousAlias(field) => Some(field.name.as_str()),
            _ => None,
        };
        let path = reader.path(field.into_iter().chain(fields_outwards(&visits, place)));
        wording.defect(&pairs[visits[place].part.pair], defect, path)
    });

    let findings: Vec<Finding> = findings.collect();
    assert!(!findings.is_empty(), "each pair that is not readable leads to a defect");
    findings
}

struct Visit<'a> {
    part: Part<'a>,
    /// The place of the visit that led here.
    origin: Option<usize>,
}

/// The wanted pairs, the outer ones first. The parts of a shared pair are visited once, on the shortest path.
fn walk<'a>(pairs: &[Pair<'a>], is_wanted: impl Fn(&Pair<'a>) -> bool) -> Vec<Visit<'a>> {
    let mut visits = vec![Visit { part: Part { pair: 0, field: None }, origin: None }];
    let mut is_expanded = vec![false; pairs.len()];
    let mut place = 0;
    while let Some(visit) = visits.get(place) {
        let pair = &pairs[visit.part.pair];
        if !std::mem::replace(&mut is_expanded[visit.part.pair], true) {
            let parts =
                followed_parts(pairs, pair).iter().filter(|part| is_wanted(&pairs[part.pair]));
            visits.extend(parts.map(|part| Visit { part: *part, origin: Some(place) }));
        }
        place += 1;
    }
    visits
}

/// Of a reader's union, only the branch that reads the value matters, or else the closest one.
fn followed_parts<'a, 'b>(pairs: &[Pair<'a>], pair: &'b Pair<'a>) -> &'b [Part<'a>] {
    if pair.needs == Needs::All || pair.parts.is_empty() {
        return &pair.parts;
    }
    let chosen = pair.parts.iter().position(|part| pairs[part.pair].is_readable).unwrap_or(0);
    &pair.parts[chosen..=chosen]
}

fn fields_outwards<'a>(visits: &'a [Visit<'a>], place: usize) -> impl Iterator<Item = &'a str> {
    let places = std::iter::successors(Some(place), |place| visits[*place].origin);
    places.filter_map(|place| visits[place].part.field)
}

struct Wording<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    roles: Roles<'a>,
}

impl Wording<'_> {
    fn defect(&self, pair: &Pair<'_>, defect: Defect<'_>, path: String) -> Finding {
        let Roles { reader, writer } = self.roles;
        let own = self.reader.describe(pair.reader);
        let written = self.writer.describe(pair.writer);
        let written_name = self.writer[pair.writer].branch_name();

        let problem = match defect {
            Defect::OtherType | Defect::NoBranch => {
                format!("{writer} may write {written}, which {reader} cannot read as {own}")
            }
            Defect::OtherName => format!("{writer} writes {written}, and {reader} expects {own}"),
            Defect::OtherSize { reader: own_size, writer: written_size } => {
                format!("{own} has {own_size} bytes in {reader}, and {written_size} in {writer}")
            }
            Defect::NoDefault(field) if field.default.is_some() => {
                format!(
                    "the default does not fit the field in {reader}, and {writer} does not write it"
                )
            }
            Defect::NoDefault(_) => {
                format!("the field has no default in {reader}, and {writer} does not write it")
            }
            Defect::AmbiguousAlias(_) => {
                format!(
                    "the name and the aliases of the field in {reader} match more than once in {writer}"
                )
            }
            Defect::LostSymbols { first, count } => {
                let others =
                    if count > 1 { format!(" and {} more", count - 1) } else { String::new() };
                format!(
                    "{writer} may write the symbol {first}{others}, which {own} lacks in {reader}"
                )
            }
        };
        let remedy = match defect {
            Defect::OtherType => {
                format!(
                    "keep the type, use a union of both in {reader}, or add a new field instead"
                )
            }
            Defect::NoBranch => format!("the union needs the branch {written_name} in {reader}"),
            Defect::OtherName => {
                format!("keep the name, or give the type the alias {written_name} in {reader}")
            }
            Defect::OtherSize { .. } => "keep the size, or add a new field instead".to_owned(),
            Defect::NoDefault(_) => {
                format!("it needs a default or an alias in {reader}, or must be in {writer}, too")
            }
            Defect::AmbiguousAlias(_) => "remove an alias, or one of the fields".to_owned(),
            Defect::LostSymbols { .. } => {
                format!("the enum needs all those symbols, or a default, in {reader}")
            }
        };
        Finding { path, problem, remedy }
    }

    /// The values that the reader resolves, and takes for other ones than were written.
    fn altered_values(&self, pairs: &[Pair<'_>]) -> Vec<Finding> {
        let visits = walk(pairs, |pair| pair.is_readable);
        let findings = visits.iter().enumerate().filter_map(|(place, visit)| {
            let path = || self.reader.path(fields_outwards(&visits, place));
            self.altered_value(&pairs[visit.part.pair], path)
        });
        findings.take(FINDINGS_MAX).collect()
    }

    fn altered_value(&self, pair: &Pair<'_>, path: impl FnOnce() -> String) -> Option<Finding> {
        let Roles { reader, writer } = self.roles;
        let own = &self.reader[pair.reader];
        let written = &self.writer[pair.writer];
        let has_union =
            matches!(own.kind, Kind::Union(_)) || matches!(written.kind, Kind::Union(_));
        let keeps_values = match (own.logical, written.logical) {
            // Some readers round a decimal to their own precision.
            (Some(Logical::Decimal(own)), Some(Logical::Decimal(written))) => {
                own.scale == written.scale && own.precision >= written.precision
            }
            (None, Some(Logical::Uuid)) => matches!(written.kind, Kind::String),
            (own, written) => own == written,
        };
        if keeps_values || has_union {
            return None;
        }

        let own =
            own.logical.map_or_else(|| format!("plain {}", own.kind.word()), Logical::describe);
        let written = written
            .logical
            .map_or_else(|| format!("plain {}", written.kind.word()), Logical::describe);
        Some(Finding {
            path: path(),
            problem: format!(
                "{writer} writes {written}, which {reader} reads as {own} without converting it"
            ),
            remedy: "keep the logical type, or add a new field instead".to_owned(),
        })
    }
}

fn too_complex(schema: &Schema, Roles { reader, writer }: Roles<'_>) -> Finding {
    Finding {
        path: schema.path(std::iter::empty()),
        problem: format!(
            "comparing {reader} with {writer} takes more than {COMPARISON_STEPS_MAX} steps"
        ),
        remedy: "use fewer types of one name, or set the level of compatibility to NONE".to_owned(),
    }
}
