//! One quoted field of a CSV file.
//!
//! The `csv` crate has one style of quoting for a whole file. Our files choose it for each field: an export tells
//! null from an empty text by the quotes, and Kafka's tools quote by length.

use csv::{QuoteStyle, ReaderBuilder, WriterBuilder};

pub fn quote(text: &str) -> String {
    let mut writer = WriterBuilder::new()
        .quote_style(QuoteStyle::Always)
        .buffer_capacity(256)
        .from_writer(Vec::new());
    writer.write_record([text]).expect("writing to memory cannot fail");

    let mut line = writer.into_inner().expect("writing to memory cannot fail");
    let terminator = line.pop();
    assert_eq!(terminator, Some(b'\n'), "a record ends with a line feed");
    String::from_utf8(line).expect("only quotes were added to the text")
}

/// A field without quotes stays as it is. `None` if the text is several quoted fields.
pub fn unquote(field: &str) -> Option<String> {
    if !field.strip_prefix('"').is_some_and(|rest| rest.ends_with('"')) {
        return Some(field.to_owned());
    }

    let mut reader = ReaderBuilder::new().has_headers(false).from_reader(field.as_bytes());
    let record = reader.records().next()?.ok()?;
    (record.len() == 1).then(|| record[0].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_field_is_read_back() {
        assert_eq!(quote(""), r#""""#);
        assert_eq!(quote(r#"a,"b""#), r#""a,""b""""#);

        for text in ["", "1", " a ", "\"", "a\r\nb", &"ü\",".repeat(500)] {
            assert_eq!(unquote(&quote(text)).as_deref(), Some(text));
        }
    }

    #[test]
    fn only_one_field_is_unquoted() {
        assert_eq!(unquote("a,b").as_deref(), Some("a,b"));
        assert_eq!(unquote(r#""a","b""#), None);
    }
}
