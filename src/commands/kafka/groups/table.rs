//! The tables of `kafka-consumer-groups`. Scripts cut them by position, so the widths are Kafka's.

use crate::kafka::plain;

pub struct Table<'a, T> {
    rows: &'a [T],
    /// The header, then a line for each row. Each cell ends with a space.
    lines: Vec<String>,
}

impl<'a, T> Table<'a, T> {
    pub fn new(rows: &'a [T]) -> Table<'a, T> {
        Table { rows, lines: vec![String::new(); rows.len() + 1] }
    }

    /// A longer cell moves the rest of its line.
    pub fn column(&mut self, title: &str, width: usize, cell: impl Fn(&T) -> String) {
        let cells = self.rows.iter().map(|row| plain(&cell(row)));
        for (line, cell) in self.lines.iter_mut().zip([title.to_owned()].into_iter().chain(cells)) {
            let padding = width.saturating_sub(self::width(&cell));
            *line += &format!("{cell}{} ", " ".repeat(padding));
        }
    }

    /// As wide as its longest cell.
    pub fn growing(&mut self, title: &str, width_min: usize, cell: impl Fn(&T) -> String) {
        let widths = self.rows.iter().map(|row| width(&plain(&cell(row))));
        self.column(title, widths.fold(width_min, usize::max), cell);
    }

    /// Without a line end after the last row.
    pub fn text(&self) -> String {
        let lines = self.lines.iter().map(|line| line.strip_suffix(' ').unwrap_or(line));
        lines.collect::<Vec<_>>().join("\n")
    }
}

/// As Java counts.
pub fn width(text: &str) -> usize {
    text.encode_utf16().count()
}

pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).filter(|text| !text.is_empty()).unwrap_or("-".to_owned())
}
