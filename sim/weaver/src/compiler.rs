//! Reads what cargo says with `--message-format json`: a line for each message. Pure.

use std::ops::Range;

use serde_json::Value;

/// A file below the root of the package, and bytes of it.
pub type Place = (String, Range<usize>);

/// The places of all errors, and the errors in words.
pub fn errors(output: &[u8]) -> (Vec<Place>, String) {
    let (mut places, mut text) = (vec![], String::new());
    for message in lines(output) {
        let message = &message["message"];
        if message["level"] != "error" {
            continue;
        }
        text += message["rendered"].as_str().unwrap_or_default();

        // Of a moved value, only a note names the assignment that was left out.
        let notes = items(&message["children"]).filter(|child| child["level"] == "note");
        for part in [message].into_iter().chain(notes) {
            places.extend(items(&part["spans"]).filter_map(place));
        }
    }
    (places, text)
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn place(span: &Value) -> Option<Place> {
    let byte = |name: &str| Some(span[name].as_u64()? as usize);
    Some((span["file_name"].as_str()?.to_string(), byte("byte_start")?..byte("byte_end")?))
}

fn lines(output: &[u8]) -> impl Iterator<Item = Value> {
    output.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_places_and_warnings_do_not_count() {
        let output = br#"{"reason":"compiler-message","message":{"level":"warning","spans":[],"rendered":"w"}}
{"reason":"compiler-message","message":{"level":"error","rendered":"mismatched","spans":[{"file_name":"src/a.rs","byte_start":3,"byte_end":9}]}}
"#;
        assert_eq!(errors(output), (vec![("src/a.rs".to_string(), 3..9)], "mismatched".into()));
    }
}
