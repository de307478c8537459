//! The format of Kafka's checkpoint files: a line with the version, one with the number of entries, then
//! one for each entry. Pure.

const VERSION: &str = "0";

/// The file is not in Kafka's format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct FormatError {
    /// Counts from 1.
    pub line: usize,
    pub problem: String,
}

impl FormatError {
    pub fn at(line: usize, problem: impl Into<String>) -> FormatError {
        FormatError { line, problem: problem.into() }
    }
}

/// The lines before the entries.
pub fn header(entries: usize) -> String {
    format!("{VERSION}\n{entries}\n")
}

/// The lines of the entries, with their numbers.
pub fn entries(text: &str) -> Result<impl Iterator<Item = (usize, &str)>, FormatError> {
    let mut lines = (1..).zip(text.lines());
    match lines.next() {
        Some((_, VERSION)) => {}
        Some((line, found)) => {
            let problem = format!("version {found:?}, {VERSION} expected");
            return Err(FormatError::at(line, problem));
        }
        None => return Err(FormatError::at(1, "no version")),
    }
    let (line, count) = lines.next().unwrap_or((2, ""));
    let count = number::<u32>(line, "number of entries", count)? as usize;
    let found = lines.clone().count();
    if found != count {
        let problem = format!("{count} entries announced, {found} found");
        return Err(FormatError::at(line, problem));
    }
    Ok(lines)
}

/// Reads a whole number from 0 on.
pub fn number<N: std::str::FromStr>(line: usize, what: &str, text: &str) -> Result<N, FormatError> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let parsed = if digits { text.parse().ok() } else { None };
    parsed.ok_or_else(|| FormatError::at(line, format!("{text:?} is no {what}")))
}
