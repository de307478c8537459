//! Says which records of the input were written, which were not, and which may have been.

/// Where a record is in the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The index of its file.
    pub source: usize,
    /// Its line, or its position among the pieces between delimiters. The first is 1.
    pub number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    Written,
    NotWritten,
    /// It was sent, and no response says whether it was stored.
    Unknown,
}

/// What the places of the input are called.
#[derive(Clone, Debug)]
pub struct Names {
    /// Empty for standard input alone.
    pub files: Vec<String>,
    /// "line" or "record". `None` if each file is one record.
    pub unit: Option<&'static str>,
}

impl Names {
    /// `line 7`, `line 7 of a.txt`, `file a.txt`
    pub fn of(&self, place: Place) -> String {
        match (self.unit, self.files.get(place.source)) {
            (Some(unit), Some(file)) => format!("{unit} {} of {file}", place.number),
            (Some(unit), None) => format!("{unit} {}", place.number),
            (None, Some(file)) => format!("file {file}"),
            (None, None) => "standard input".to_owned(),
        }
    }

    /// `1-3`, `a.txt:7`, `a.txt:9 to b.txt:4`, `a.json to c.json`
    fn of_run(&self, Run { first, last, .. }: &Run) -> String {
        let short = |place: &Place| match (self.unit, self.files.get(place.source)) {
            (Some(_), Some(file)) => format!("{file}:{}", place.number),
            (Some(_), None) => place.number.to_string(),
            (None, file) => file.map_or("-", String::as_str).to_owned(),
        };
        match first.source == last.source {
            true if first == last => short(first),
            true => format!("{}-{}", short(first), last.number),
            false => format!("{} to {}", short(first), short(last)),
        }
    }
}

/// Consecutive records with the same outcome.
#[derive(Debug)]
struct Run {
    delivery: Delivery,
    first: Place,
    last: Place,
    count: u64,
}

/// The outcomes of all records so far. It stays small, because writing ends soon after the first failure.
#[derive(Debug, Default)]
pub struct Report {
    runs: Vec<Run>,
}

impl Report {
    /// Records are added in the order of the input.
    pub fn add(&mut self, place: Place, delivery: Delivery) {
        assert!(self.runs.last().is_none_or(|run| run.last < place), "records come in order");
        match self.runs.last_mut().filter(|run| run.delivery == delivery) {
            Some(run) => (run.last, run.count) = (place, run.count + 1),
            None => self.runs.push(Run { delivery, first: place, last: place, count: 1 }),
        }
    }

    pub fn count(&self, delivery: Delivery) -> u64 {
        self.runs.iter().filter(|run| run.delivery == delivery).map(|run| run.count).sum()
    }

    /// One line. `is_complete`: the input was read to its end.
    pub fn summary(&self, names: &Names, is_complete: bool) -> String {
        let places = |delivery| {
            let runs = self.runs.iter().filter(|run| run.delivery == delivery);
            let runs: Vec<String> = runs.map(|run| names.of_run(run)).collect();
            let unit = names.unit.unwrap_or("file");
            match self.count(delivery) {
                0 => String::new(),
                _ if names.unit.is_none() && names.files.is_empty() => String::new(),
                1 => format!(" ({unit} {})", runs.join(", ")),
                _ => format!(" ({unit}s {})", runs.join(", ")),
            }
        };
        let written = plural(self.count(Delivery::Written), "record");
        let mut line = format!("{written} written{}", places(Delivery::Written));
        for (delivery, words) in
            [(Delivery::Unknown, "may have been written"), (Delivery::NotWritten, "not written")]
        {
            if let count @ 1.. = self.count(delivery) {
                line.push_str(&format!(", {count} {words}{}", places(delivery)));
            }
        }
        if !is_complete {
            line.push_str("; the rest of the input was not read");
        }
        line
    }
}

/// `1 record`, `2 records`
pub fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use Delivery::{NotWritten, Unknown, Written};

    #[test]
    fn the_summary_names_every_record() {
        let mut report = Report::default();
        let all = [Written, Written, Unknown, Written, NotWritten, NotWritten];
        for (number, delivery) in (1..).zip(all) {
            report.add(Place { source: usize::from(number == 6), number }, delivery);
        }
        let names = Names { files: vec!["a".to_owned(), "b".to_owned()], unit: Some("line") };
        assert_eq!(
            report.summary(&names, false),
            "3 records written (lines a:1-2, a:4), 1 may have been written (line a:3), \
             2 not written (lines a:5 to b:6); the rest of the input was not read"
        );
        assert_eq!(Report::default().summary(&names, true), "0 records written");
    }
}
