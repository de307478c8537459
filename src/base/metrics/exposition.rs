//! Writes Prometheus' text format, version 0.0.4.
//!
//! **Invariant.** Whatever a label's value is, it stays one value on one line, and different values stay
//! different. After `limit`, the number of series and their size are bounded.

use std::fmt::Write as _;
use std::hash::Hasher;
use std::io::Write as _;

use siphasher::sip::SipHasher13;

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A longer value of a label is cut. Every name of a topic fits.
const VALUE_BYTES_MAX: usize = 256;

/// The text may have this many bytes for each series of the limit.
const SERIES_BYTES: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// The labels of a series, escaped once for all series that have them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Labels(String);

/// The value of a series.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value {
    Integer(i64),
    Float(f64),
}

/// One response to a scrape. The series of a family must follow each other.
#[derive(Debug)]
pub struct Exposition {
    text: Vec<u8>,
    /// The name of the current family.
    family: String,
    /// Its HELP and TYPE lines, until its first series is written.
    header: String,
    series: usize,
    series_max: usize,
    bytes_max: usize,
    dropped: usize,
}

impl Labels {
    pub const fn new() -> Labels {
        Labels(String::new())
    }

    /// Adds a label. `name` must be valid. A value that is too long or has control characters is changed, and
    /// then ends with `~` and a hash of the original.
    pub fn with(mut self, name: &str, value: &str) -> Labels {
        let kept = &value[..value.floor_char_boundary(VALUE_BYTES_MAX)];
        self.begin(name, kept.len());
        let mut is_changed = kept.len() < value.len();
        for c in kept.chars() {
            match c {
                '\\' => self.0.push_str("\\\\"),
                '"' => self.0.push_str("\\\""),
                '\n' => self.0.push_str("\\n"),
                // The format has no escape for these, and terminals and parsers act on them.
                _ if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') => {
                    let _ = write!(self.0, "\\\\u{:04x}", u32::from(c));
                    is_changed = true;
                }
                _ => self.0.push(c),
            }
        }
        if is_changed {
            let mut hasher = SipHasher13::new();
            hasher.write(value.as_bytes());
            let _ = write!(self.0, "~{:016x}", hasher.finish());
        }
        self.0.push('"');
        self
    }

    pub fn with_number(mut self, name: &str, value: impl Into<i64>) -> Labels {
        self.begin(name, 8);
        let _ = write!(self.0, "{}\"", value.into());
        self
    }

    fn begin(&mut self, name: &str, value_bytes: usize) {
        self.0.reserve(name.len() + value_bytes + 4);
        if !self.0.is_empty() {
            self.0.push(',');
        }
        self.0.push_str(name);
        self.0.push_str("=\"");
    }
}

/// Makes the name of a metric or a label of any text: other characters become `_`.
pub fn valid_name(text: &str) -> String {
    let valid = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
    let mut name: String = text.chars().take(VALUE_BYTES_MAX).map(valid).collect();
    if !name.starts_with(|c: char| !c.is_ascii_digit()) {
        name.insert(0, '_');
    }
    name
}

impl Default for Exposition {
    fn default() -> Exposition {
        Exposition::with_capacity(0)
    }
}

impl Exposition {
    pub fn with_capacity(bytes: usize) -> Exposition {
        Exposition {
            text: Vec::with_capacity(bytes),
            family: String::new(),
            header: String::new(),
            series: 0,
            series_max: usize::MAX,
            bytes_max: usize::MAX,
            dropped: 0,
        }
    }

    /// Allows only so many more series. Later ones are dropped, and `dropped` tells how many.
    pub fn limit(&mut self, series: usize) {
        self.series_max = self.series.saturating_add(series);
        self.bytes_max = self.text.len().saturating_add(series.saturating_mul(SERIES_BYTES));
    }

    /// Begins a family. One without series leaves no trace. `name` must be valid, and `help` one line.
    pub fn family(&mut self, name: &str, kind: Kind, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        name.clone_into(&mut self.family);
        self.header.clear();
        let _ = write!(self.header, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    /// A series of the current family.
    pub fn sample(&mut self, labels: &Labels, value: impl Into<Value>) {
        self.write("", labels, value.into());
    }

    /// The series of the current family that has no labels. The limit does not hold for it.
    pub fn total(&mut self, value: impl Into<Value>) {
        let limits = (self.series_max, self.bytes_max);
        (self.series_max, self.bytes_max) = (usize::MAX, usize::MAX);
        self.sample(&Labels::new(), value);
        (self.series_max, self.bytes_max) = (limits.0.saturating_add(1), limits.1);
    }

    /// A series whose name is that of the current family with a suffix, such as `_sum`.
    pub fn sample_of(&mut self, suffix: &str, labels: &Labels, value: impl Into<Value>) {
        self.write(suffix, labels, value.into());
    }

    /// A family of one series without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Into<Value>) {
        self.family(name, Kind::Gauge, help);
        self.sample(&Labels::new(), value);
    }

    /// A family of one series without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Into<Value>) {
        self.family(name, Kind::Counter, help);
        self.sample(&Labels::new(), value);
    }

    /// Counts series that the caller did not collect, because they would not fit.
    pub fn add_dropped(&mut self, series: usize) {
        self.dropped += series;
    }

    pub fn dropped(&self) -> usize {
        self.dropped
    }

    pub fn series(&self) -> usize {
        self.series
    }

    pub fn finish(self) -> Vec<u8> {
        self.text
    }

    fn write(&mut self, suffix: &str, labels: &Labels, value: Value) {
        assert!(!self.family.is_empty(), "a series belongs to a family");
        if self.series >= self.series_max || self.text.len() >= self.bytes_max {
            self.dropped += 1;
            return;
        }
        self.series += 1;
        let text = &mut self.text;
        if !self.header.is_empty() {
            text.extend_from_slice(self.header.as_bytes());
            self.header.clear();
        }
        text.extend_from_slice(self.family.as_bytes());
        text.extend_from_slice(suffix.as_bytes());
        if !labels.0.is_empty() {
            text.push(b'{');
            text.extend_from_slice(labels.0.as_bytes());
            text.push(b'}');
        }
        // Writing to a vector cannot fail.
        let _ = match value {
            // Most values of partitions are flags and small counts.
            Value::Integer(digit @ 0..=9) => text.write_all(&[b' ', b'0' + digit as u8, b'\n']),
            Value::Integer(number) => writeln!(text, " {number}"),
            Value::Float(f64::INFINITY) => text.write_all(b" +Inf\n"),
            Value::Float(f64::NEG_INFINITY) => text.write_all(b" -Inf\n"),
            Value::Float(number) => writeln!(text, " {number}"),
        };
    }
}

macro_rules! integers {
    ($($type:ty),+) => {
        $(
            impl From<$type> for Value {
                fn from(number: $type) -> Value {
                    Value::Integer(i64::try_from(i128::from(number)).unwrap_or(i64::MAX))
                }
            }
        )+
    };
}

integers!(bool, i32, i64, u32, u64);

impl From<usize> for Value {
    fn from(number: usize) -> Value {
        Value::from(number as u64)
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Value {
        Value::Float(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(out: Exposition) -> String {
        String::from_utf8(out.finish()).unwrap()
    }

    #[test]
    fn a_family_has_its_header_once_and_only_with_series() {
        let mut out = Exposition::default();
        out.family("empty", Kind::Gauge, "Nothing.");
        out.family("a_total", Kind::Counter, "Things.");
        out.sample(&Labels::new(), 12_u64);
        out.sample(&Labels::new().with("topic", "t").with_number("partition", -1), 0.5);
        let expected = "# HELP a_total Things.\n# TYPE a_total counter\na_total 12\n\
                        a_total{topic=\"t\",partition=\"-1\"} 0.5\n";
        assert_eq!(text(out), expected);
    }

    #[test]
    fn a_value_stays_text_and_different_values_stay_different() {
        let label = |value: &str| Labels::new().with("g", value).0;
        assert_eq!(label("a\"} 1\nb\\é"), r#"g="a\"} 1\nb\\é""#);
        assert!(label("\x1b[31m\r").starts_with(r#"g="\\u001b[31m\\u000d~"#));
        assert_ne!(label("\x1b"), label("\\u001b"));
        let long = "é".repeat(20_000);
        assert!(label(&long).len() < 300);
        assert_ne!(label(&format!("{long}a")), label(&format!("{long}b")));
    }

    #[test]
    fn a_value_that_is_cut_keeps_no_memory_for_the_rest() {
        let labels = Labels::new().with("client_id", &"x".repeat(32_000));
        assert!(labels.0.capacity() < 4 * VALUE_BYTES_MAX, "{}", labels.0.capacity());
    }

    #[test]
    fn series_beyond_the_limit_are_dropped_and_reported() {
        let mut out = Exposition::default();
        out.gauge("before", "Not limited.", 1);
        out.limit(2);
        out.family("a", Kind::Gauge, "Limited.");
        (0..5).for_each(|index| out.sample(&Labels::new().with_number("i", index), true));
        out.gauge("b", "No room.", 1);
        assert_eq!((out.series(), out.dropped()), (3, 4));
        assert!(text(out).ends_with("a{i=\"0\"} 1\na{i=\"1\"} 1\n"));
    }

    #[test]
    fn any_text_becomes_a_valid_name() {
        assert_eq!(valid_name("org.apache-kafka\n{é"), "org_apache_kafka___");
        assert_eq!((valid_name("9a"), valid_name("")), ("_9a".to_owned(), "_".to_owned()));
    }
}
