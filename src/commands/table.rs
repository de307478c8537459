//! Prints data: a table for people, one JSON object a line for programs.
//!
//! Both are made of the same rows, so a column has the name of its field.

use std::io::{self, IsTerminal, Write};

use bytesize::ByteSize;
use comfy_table::{CellAlignment, Table, presets};
use serde::Serialize;
use serde_json::Value;

use super::escape::{is_invisible, visible};
use super::failure::Failure;

/// A column whose name ends with this has units in a table.
const BYTES: &str = "_bytes";
/// The spaces between two columns.
const GAP: u16 = 2;
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

pub struct Printer {
    pub json: bool,
    to: Box<dyn Write + Send>,
}

impl Printer {
    pub fn new(json: bool, to: Box<dyn Write + Send>) -> Printer {
        Printer { json, to }
    }

    /// Prints rows. A table has only `columns`, JSON has every field.
    pub fn rows<T: Serialize>(&mut self, columns: &[&str], rows: &[T]) -> Result<(), Failure> {
        if !self.json {
            return self.write(table(columns, &values(rows)).as_bytes());
        }
        rows.iter().try_for_each(|row| self.object(row))
    }

    /// One line of JSON.
    pub fn object(&mut self, object: &impl Serialize) -> Result<(), Failure> {
        let line = serde_json::to_string(object).expect("rows have text keys and no cycles");
        self.write((visible(&line) + "\n").as_bytes())
    }

    /// For people only.
    pub fn text(&mut self, text: &str) -> Result<(), Failure> {
        if self.json { Ok(()) } else { self.write(format!("{text}\n").as_bytes()) }
    }

    /// Whether a person watches the output.
    pub fn is_screen(&self) -> bool {
        !self.json && io::stdout().is_terminal()
    }

    /// Clears the terminal, so that the next output replaces the last one.
    pub fn clear(&mut self) -> Result<(), Failure> {
        if !self.is_screen() {
            return Ok(());
        }
        self.write(CLEAR_SCREEN.as_bytes())
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let written = self.to.write_all(bytes).and_then(|()| self.to.flush());
        written.map_err(output_failure)
    }

    /// Writes once, and returns how many bytes the output has taken.
    pub fn write_some(&mut self, bytes: &[u8]) -> Result<usize, Failure> {
        loop {
            match self.to.write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                written => return written.map_err(output_failure),
            }
        }
    }
}

fn output_failure(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::OutputClosed,
        _ => Failure::Other(format!("standard output cannot be written: {error}")),
    }
}

fn values<T: Serialize>(rows: &[T]) -> Vec<Value> {
    let value = |row| serde_json::to_value(row).expect("rows have text keys and no cycles");
    rows.iter().map(value).collect()
}

/// Numbers stand to the right. Nothing at all is printed for no rows.
fn table(columns: &[&str], rows: &[Value]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let title = |name: &&str| name.trim_end_matches(BYTES).replace('_', " ").to_uppercase();
    let cell = |name: &str, value: &Value| match value.as_u64() {
        Some(bytes) if name.ends_with(BYTES) => size(bytes),
        _ => cell(value),
    };
    let is_number = |name: &str| {
        rows.iter().all(|row| row[name].is_number() || row[name].is_null())
            && rows.iter().any(|row| row[name].is_number())
    };

    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(columns.iter().map(title));
    table.add_rows(rows.iter().map(|row| columns.iter().map(|name| cell(name, &row[name]))));
    for (column, name) in table.column_iter_mut().zip(columns) {
        column.set_padding((0, GAP));
        if is_number(name) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt() + "\n"
}

/// `1.5 MiB`
pub fn size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(yes) => if *yes { "yes" } else { "no" }.to_owned(),
        // Control characters would break the table, so such text is shown as in JSON.
        Value::String(text) if text.chars().any(is_invisible) => visible(&value.to_string()),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(all) if all.is_empty() => "-".to_owned(),
        Value::Array(all) => all.iter().map(cell).collect::<Vec<_>>().join(","),
        Value::Object(all) => {
            let pairs = all.iter().map(|(key, value)| format!("{}:{}", visible(key), cell(value)));
            pairs.collect::<Vec<_>>().join(",")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn columns_are_aligned_and_numbers_stand_to_the_right() {
        let rows = [
            json!({ "topic": "orders", "end_offset": 7, "isr": [1, 2], "rack": null }),
            json!({ "topic": "a", "end_offset": 1234567890, "isr": [], "rack": null, "more": 1 }),
        ];
        let text = table(&["topic", "end_offset", "isr", "rack"], &rows);
        let expected = "\
TOPIC   END OFFSET  ISR  RACK
orders           7  1,2  -
a       1234567890  -    -
";
        assert_eq!(text, expected);
        assert_eq!(table(&["topic"], &[]), "");
    }

    #[test]
    fn a_cell_is_as_wide_as_a_terminal_shows_it() {
        let rows = ["注文処理", "e\u{301}"].map(|group| json!({ "group": group, "lag": 1 }));
        let expected = "GROUP     LAG\n注文処理    1\ne\u{301}           1\n";
        assert_eq!(table(&["group", "lag"], &rows), expected);
    }

    #[test]
    fn a_line_break_in_a_value_breaks_no_table() {
        assert_eq!(cell(&json!("a\nb")), "\"a\\nb\"");
    }
}
