//! Puts users' text into the commands that we print, so that a shell and our parser take it as it is.

/// Quotes `text` where a shell would not take it as one word.
pub fn word(text: &str) -> String {
    let quoted = shlex::Quoter::new().allow_nul(true).quote(text);
    quoted.expect("only a zero byte is refused, and that is allowed").into_owned()
}

/// A flag with its value. A value that begins with a dash would pass for the next flag.
pub fn flag(name: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{name}{separator}{}", word(value))
}

/// The last argument of a command, which has no flag of its own.
pub fn last_argument(text: &str) -> String {
    let end_of_flags = if text.starts_with('-') { "-- " } else { "" };
    format!("{end_of_flags}{}", word(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_one_argument() {
        assert_eq!(word("plans/a.json"), "plans/a.json");
        assert_eq!(word(""), "''");
        assert_eq!(word("$HOME"), "'$HOME'");
        assert_eq!(shlex::split(&word("Ann's $HOME")).unwrap(), ["Ann's $HOME"]);
        assert_eq!(flag("--file", "My Project/a"), "--file 'My Project/a'");
        assert_eq!(flag("--topic", "-name"), "--topic=-name");
        assert_eq!(last_argument("-name:0"), "-- -name:0");
    }
}
