//! Schema resolution, as the Avro specification defines it: can a reader read all that a writer may write?
//!
//! Each pair of a reader's and a writer's type is examined once, and depends on the pairs inside it. Failures then
//! spread outwards. So cycles need no special care, shared types cost nothing more, and nothing recurses.

use std::collections::BTreeMap;

use super::defaults;
use super::types::{Enum, Field, Kind, Name, Record, Schema, Type, TypeId};
use crate::model::COMPARISON_STEPS_MAX;

/// The comparison needs more than `COMPARISON_STEPS_MAX` steps.
#[derive(Debug)]
pub(super) struct TooComplex;

#[derive(Debug)]
pub(super) struct Pair<'a> {
    pub reader: TypeId,
    pub writer: TypeId,
    pub needs: Needs,
    pub parts: Vec<Part<'a>>,
    pub defects: Vec<Defect<'a>>,
    pub is_readable: bool,
}

/// How many parts of a pair must be readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    All,
    /// The parts are the branches of a reader's union, the closest first.
    One,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Part<'a> {
    /// A place in the list of pairs.
    pub pair: usize,
    pub field: Option<&'a str>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Defect<'a> {
    OtherType,
    OtherName,
    OtherSize { reader: usize, writer: usize },
    NoBranch,
    NoDefault(&'a Field),
    AmbiguousAlias(&'a Field),
    LostSymbols { first: &'a str, count: usize },
}

/// All pairs that the two roots lead to. The roots are the first.
pub(super) fn resolve<'a>(
    reader: &'a Schema,
    writer: &'a Schema,
) -> Result<Vec<Pair<'a>>, TooComplex> {
    let mut resolver = Resolver {
        reader,
        writer,
        pairs: Vec::new(),
        places: BTreeMap::new(),
        unions: BTreeMap::new(),
        defaults: defaults::Check::new(reader),
        steps: 0,
    };
    resolver.place_of(reader.root, writer.root);

    let mut place = 0;
    while place < resolver.pairs.len() {
        resolver.examine(place)?;
        place += 1;
    }

    spread_failures(&mut resolver.pairs);
    Ok(resolver.pairs)
}

struct Resolver<'a> {
    /// Checks the reader's defaults. One that does not fit is stored, but fills no missing field.
    defaults: defaults::Check<'a>,
    reader: &'a Schema,
    writer: &'a Schema,
    pairs: Vec<Pair<'a>>,
    /// By the reader's type and the writer's.
    places: BTreeMap<(TypeId, TypeId), usize>,
    unions: BTreeMap<TypeId, Branches<'a>>,
    steps: u64,
}

/// A reader's union by what its branches can read, so that two wide unions are not compared branch by branch.
#[derive(Default)]
struct Branches<'a> {
    unnamed: Vec<TypeId>,
    by_simple_name: BTreeMap<&'a str, Vec<TypeId>>,
    by_alias: BTreeMap<&'a Name, Vec<TypeId>>,
}

impl<'a> Resolver<'a> {
    fn examine(&mut self, place: usize) -> Result<(), TooComplex> {
        let Pair { reader: reader_id, writer: writer_id, .. } = self.pairs[place];
        let reader = &self.reader[reader_id];
        let writer = &self.writer[writer_id];

        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(branches)) => {
                for branch in branches {
                    self.add_part(place, reader_id, *branch, None)?;
                }
                return Ok(());
            }
            (Kind::Union(branches), _) => return self.examine_union(place, branches),
            (own, written) if !is_promotable(written, own) => {
                self.pairs[place].defects.push(Defect::OtherType);
                return Ok(());
            }
            _ => {}
        }

        if let Some(definition) = &reader.definition
            && let Some(written) = writer.name()
            && definition.name.simple != written.simple
        {
            self.spend(definition.aliases.len())?;
            if !definition.aliases.contains(written) {
                self.pairs[place].defects.push(Defect::OtherName);
            }
        }

        match (&reader.kind, &writer.kind) {
            (Kind::Array(own), Kind::Array(written)) | (Kind::Map(own), Kind::Map(written)) => {
                self.add_part(place, *own, *written, None)
            }
            (Kind::Record(own), Kind::Record(written)) => self.examine_record(place, own, written),
            (Kind::Enum(own), Kind::Enum(written)) => self.examine_enum(place, own, written),
            (&Kind::Fixed(reader), &Kind::Fixed(writer)) if reader != writer => {
                self.pairs[place].defects.push(Defect::OtherSize { reader, writer });
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn examine_union(&mut self, place: usize, branches: &[TypeId]) -> Result<(), TooComplex> {
        let Pair { reader: union_id, writer: writer_id, .. } = self.pairs[place];
        let reader = self.reader;
        let written = &self.writer[writer_id];
        if !self.unions.contains_key(&union_id) {
            let indexed = self.index(branches)?;
            self.unions.insert(union_id, indexed);
        }

        let mut candidates = self.unions[&union_id].candidates(written);
        self.spend(candidates.len())?;
        candidates.retain(|branch| is_promotable(&written.kind, &reader[*branch].kind));
        candidates.sort_by_key(|branch| {
            let own = &reader[*branch];
            own.kind.word() != written.kind.word() || own.name() != written.name()
        });

        self.pairs[place].needs = Needs::One;
        if candidates.is_empty() {
            self.pairs[place].defects.push(Defect::NoBranch);
        }
        candidates.into_iter().try_for_each(|branch| self.add_part(place, branch, writer_id, None))
    }

    fn index(&mut self, branches: &[TypeId]) -> Result<Branches<'a>, TooComplex> {
        let reader = self.reader;
        let mut indexed = Branches::default();
        for &branch in branches {
            let Some(definition) = &reader[branch].definition else {
                indexed.unnamed.push(branch);
                continue;
            };

            self.spend(1 + definition.aliases.len())?;
            indexed.by_simple_name.entry(&definition.name.simple).or_default().push(branch);
            for alias in &definition.aliases {
                indexed.by_alias.entry(alias).or_default().push(branch);
            }
        }
        Ok(indexed)
    }

    fn examine_record(
        &mut self,
        place: usize,
        reader: &'a Record,
        writer: &'a Record,
    ) -> Result<(), TooComplex> {
        for field in &reader.fields {
            self.spend(1 + field.aliases.len())?;
            let names = std::iter::once(&field.name).chain(&field.aliases);
            let mut sources = names.filter_map(|name| writer.field(name));

            match sources.next() {
                Some(_) if sources.next().is_some() => {
                    self.pairs[place].defects.push(Defect::AmbiguousAlias(field));
                }
                Some(source) => {
                    self.add_part(place, field.type_id, source.type_id, Some(&field.name))?
                }
                None => match &field.default {
                    Some(default) if self.defaults.is_valid(field.type_id, default, &[]) => {}
                    _ => self.pairs[place].defects.push(Defect::NoDefault(field)),
                },
            }
        }
        Ok(())
    }

    fn examine_enum(
        &mut self,
        place: usize,
        reader: &Enum,
        writer: &'a Enum,
    ) -> Result<(), TooComplex> {
        if reader.default.as_ref().is_some_and(|default| reader.places.contains_key(default)) {
            return Ok(());
        }

        self.spend(writer.symbols.len())?;
        let mut lost = writer.symbols.iter().filter(|symbol| !reader.places.contains_key(*symbol));
        if let Some(first) = lost.next() {
            self.pairs[place].defects.push(Defect::LostSymbols { first, count: 1 + lost.count() });
        }
        Ok(())
    }

    fn add_part(
        &mut self,
        place: usize,
        reader: TypeId,
        writer: TypeId,
        field: Option<&'a str>,
    ) -> Result<(), TooComplex> {
        self.spend(1)?;
        let pair = self.place_of(reader, writer);
        self.pairs[place].parts.push(Part { pair, field });
        Ok(())
    }

    fn place_of(&mut self, reader: TypeId, writer: TypeId) -> usize {
        // A new pair costs more time and memory than a look-up does.
        const PAIR_STEPS: u64 = 3;

        *self.places.entry((reader, writer)).or_insert_with(|| {
            self.steps += PAIR_STEPS;
            self.pairs.push(Pair {
                reader,
                writer,
                needs: Needs::All,
                parts: Vec::new(),
                defects: Vec::new(),
                is_readable: true,
            });
            self.pairs.len() - 1
        })
    }

    fn spend(&mut self, steps: usize) -> Result<(), TooComplex> {
        self.steps += steps as u64;
        if self.steps > COMPARISON_STEPS_MAX { Err(TooComplex) } else { Ok(()) }
    }
}

impl Branches<'_> {
    fn candidates(&self, written: &Type) -> Vec<TypeId> {
        let Some(name) = written.name() else { return self.unnamed.clone() };
        let namesakes = self.by_simple_name.get(name.simple.as_str());
        namesakes.into_iter().chain(self.by_alias.get(name)).flatten().copied().collect()
    }
}

/// Whether the two are of one kind, or the specification promotes the one to the other.
fn is_promotable(writer: &Kind, reader: &Kind) -> bool {
    match (writer, reader) {
        (Kind::Int, Kind::Long | Kind::Float | Kind::Double)
        | (Kind::Long, Kind::Float | Kind::Double)
        | (Kind::Float, Kind::Double)
        | (Kind::String, Kind::Bytes)
        | (Kind::Bytes, Kind::String) => true,
        _ => std::mem::discriminant(writer) == std::mem::discriminant(reader),
    }
}

fn spread_failures(pairs: &mut [Pair<'_>]) {
    let mut users = vec![Vec::new(); pairs.len()];
    let mut failed = Vec::new();
    for (place, pair) in pairs.iter_mut().enumerate() {
        pair.parts.iter().for_each(|part| users[part.pair].push(place));
        if !pair.defects.is_empty() {
            pair.is_readable = false;
            failed.push(place);
        }
    }

    let mut failed_parts = vec![0; pairs.len()];
    while let Some(place) = failed.pop() {
        for &user in &users[place] {
            failed_parts[user] += 1;
            let pair = &mut pairs[user];
            let fails = pair.needs == Needs::All || failed_parts[user] == pair.parts.len();
            if fails && pair.is_readable {
                pair.is_readable = false;
                failed.push(user);
            }
        }
    }
}
