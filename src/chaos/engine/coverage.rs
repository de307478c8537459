//! The table of the faults that each path of a program must survive before it passes. Pure.

use std::collections::BTreeSet;

use serde::Serialize;

use super::baseline::Baseline;
use super::paths::Path;
use crate::fault::Point;

/// The faults that find most bugs, with the most telling one first.
const TELLING: [(Mishap, Point); 8] = [
    (Mishap::KilledBefore, Point::Produce),
    (Mishap::KilledBefore, Point::Commit),
    (Mishap::Fails, Point::Produce),
    (Mishap::TimesOut, Point::Produce),
    (Mishap::KilledAfter, Point::Commit),
    (Mishap::KilledAfter, Point::Produce),
    (Mishap::KilledAfter, Point::EndTransaction),
    (Mishap::Fails, Point::EndTransaction),
];

/// A column of the table: what happens to a call, as the program sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Mishap {
    KilledBefore,
    KilledAfter,
    Fails,
    TimesOut,
}

#[derive(Clone, Debug, Serialize)]
pub struct Cell {
    #[serde(flatten)]
    pub path: Path,
    pub fault: Mishap,
    /// The seed that has this fault alone.
    pub seed: u64,
    /// Whether the fault has fired in a run that got a verdict.
    pub tried: bool,
}

/// The cells in the order of their seeds, which count from 1.
#[derive(Default, Serialize)]
pub struct Coverage(Vec<Cell>);

impl Mishap {
    pub fn name(self) -> &'static str {
        match self {
            Mishap::KilledBefore => "killed before",
            Mishap::KilledAfter => "killed after",
            Mishap::Fails => "fails",
            Mishap::TimesOut => "times out",
        }
    }

    fn applies_to(self, path: &Path, baseline: &Baseline) -> bool {
        let writes = path.topic.as_ref().and_then(|topic| baseline.calls.writes.get(topic));
        let has_responses = writes.is_some_and(|writes| writes.has_responses);

        match (self, path.point) {
            (Mishap::TimesOut, Point::Produce) => has_responses,
            // Where a commit follows the write, the kill before that commit shows the same.
            (Mishap::KilledAfter, Point::Produce) => {
                let commits = baseline.paths.iter().any(|path| path.point == Point::Commit);
                has_responses && (!commits || baseline.has_outbox)
            }
            _ => true,
        }
    }
}

impl Coverage {
    pub fn new(baseline: &Baseline) -> Coverage {
        let mut cells = Vec::new();
        for (fault, point) in TELLING {
            let paths = baseline.paths.iter().filter(|path| path.point == point);
            for path in paths.filter(|path| fault.applies_to(path, baseline)) {
                let seed = cells.len() as u64 + 1;
                cells.push(Cell { path: path.clone(), fault, seed, tried: false });
            }
        }
        Coverage(cells)
    }

    pub fn cells(&self) -> &[Cell] {
        &self.0
    }

    /// The number of cells that a program with one input and one output would not have.
    pub fn further_cells(&self) -> usize {
        let kinds = BTreeSet::from_iter(self.0.iter().map(|cell| (cell.fault, cell.path.point)));
        self.0.len() - kinds.len()
    }

    pub fn on_fired(&mut self, seed: u64) {
        self.0.iter_mut().for_each(|cell| cell.tried |= cell.seed == seed);
    }

    pub fn gaps(&self) -> impl Iterator<Item = &Cell> {
        self.0.iter().filter(|cell| !cell.tried)
    }

    /// The table as text, with a row for each path.
    pub fn lines(&self) -> Vec<String> {
        const CORNER: &str = "The program";

        let paths = BTreeSet::from_iter(self.0.iter().map(|cell| &cell.path));
        let columns = BTreeSet::from_iter(self.0.iter().map(|cell| cell.fault));
        let Some(width) = paths.iter().map(|path| path.to_string().len().max(CORNER.len())).max()
        else {
            return Vec::new();
        };

        let line = |label: &str, text_of: &dyn Fn(Mishap) -> String| {
            let texts =
                Vec::from_iter(columns.iter().map(|fault| format!("{:<13}", text_of(*fault))));
            format!("  {label:<width$}  {}", texts.join("  ")).trim_end().to_owned()
        };
        let mut lines = vec![line(CORNER, &|fault| fault.name().to_owned())];
        lines.extend(
            paths.iter().map(|path| line(&path.to_string(), &|fault| self.text(path, fault))),
        );
        lines
    }

    fn text(&self, path: &Path, fault: Mishap) -> String {
        match self.0.iter().find(|cell| cell.path == *path && cell.fault == fault) {
            Some(cell) if cell.tried => format!("seed {}", cell.seed),
            Some(_) => "NOT TRIED".to_owned(),
            None => "-".to_owned(),
        }
    }
}
