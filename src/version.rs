//! The version of this binary, with the commit that it was built from.

use std::sync::LazyLock;

/// Digits of the commit that are shown.
const DIGITS: usize = 12;

// The build script has written the expression (`version/build.rs`). Only the digits get into the binary.
const COMMIT: Option<[u8; DIGITS]> = last_commit(include!(concat!(env!("OUT_DIR"), "/reflog.rs")));

/// Such as `0.2.0 (1a2b3c4d5e6f)`.
pub fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let commit = COMMIT.as_ref().and_then(|digits| str::from_utf8(digits).ok());
        format!("{} ({})", env!("CARGO_PKG_VERSION"), commit.unwrap_or("unknown commit"))
    });
    &TEXT
}

/// The second word of the last line of a git reflog, whose lines begin with the old commit and the new one.
const fn last_commit(reflog: &[u8]) -> Option<[u8; DIGITS]> {
    let mut at = reflog.len().saturating_sub(1);
    while at > 0 && reflog[at - 1] != b'\n' {
        at -= 1;
    }
    while at < reflog.len() && reflog[at] != b' ' {
        at += 1;
    }
    match reflog.split_at_checked(at + 1) {
        Some((_, rest)) => rest.first_chunk().copied(),
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commit_is_that_of_the_last_entry() {
        let reflog = b"0000 aaaaaaaaaaaaaaaa A <a@b> 1\tclone\naaaa 0123456789abcdef A <a@b> 2\tcommit: x y\n";
        assert_eq!(last_commit(reflog), Some(*b"0123456789ab"));
        for broken in [&b""[..], b"\n", b"0000\n", b"0000 abc\n"] {
            assert_eq!(last_commit(broken), None);
        }
    }
}
