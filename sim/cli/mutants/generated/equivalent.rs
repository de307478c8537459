//! Changes that do no harm, each with its reason. The judgements are model-labelled.
//!
//! `sim/data/mutants/equivalent.txt` has a line for each: `FILE | FUNCTION | BEFORE => AFTER | WHY`. Line
//! numbers would not outlive the next change of the file.

use std::collections::BTreeSet;

use ottla_weaver::generated::key;
use ottla_weaver::sites::Change;

const FILE: &str = "sim/data/mutants/equivalent.txt";

#[derive(Debug, Default)]
pub struct Equivalents(BTreeSet<String>);

impl Equivalents {
    #[allow(clippy::disallowed_methods)]
    pub fn read() -> Result<Equivalents, String> {
        let text = std::fs::read_to_string(FILE).map_err(|error| format!("{FILE}: {error}"))?;
        Equivalents::parse(&text)
    }

    fn parse(text: &str) -> Result<Equivalents, String> {
        let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let key = |line: &str| match line.rsplit_once(" | ") {
            Some((key, why)) if !why.trim().is_empty() && key.contains(" => ") => {
                Ok(key.trim().to_string())
            }
            _ => Err(format!("{FILE}: FILE | FUNCTION | BEFORE => AFTER | WHY, not `{line}`")),
        };
        lines.map(key).collect::<Result<_, _>>().map(Equivalents)
    }

    pub fn has(&self, path: &str, change: &Change) -> bool {
        self.0.contains(key(path, change).trim_end())
    }
}

#[cfg(test)]
mod tests {
    use ottla_weaver::sites::find;

    use super::*;

    #[test]
    fn a_change_is_known_by_its_words_and_needs_a_reason() {
        let change = find("fn f() { if a\n < b { go(); } }").unwrap().remove(0);
        let line = format!("{} | nothing depends on it", key("src/a.rs", &change));
        let known = Equivalents::parse(&format!("# words\n\n{line}\n")).unwrap();
        assert!(known.has("src/a.rs", &change) && !known.has("src/b.rs", &change));
        let removal = find("fn f() { go(); }").unwrap().remove(0);
        let line = format!("{} | it does nothing", key("src/a.rs", &removal));
        assert!(Equivalents::parse(&line).unwrap().has("src/a.rs", &removal));
        assert!(Equivalents::parse("src/a.rs | f | a => b").is_err());
        assert!(Equivalents::parse("src/a.rs | f | a => b | ").is_err());
    }

    #[test]
    #[allow(clippy::disallowed_methods)]
    fn the_list_names_only_files_that_exist() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let list = Equivalents::parse(&std::fs::read_to_string(root.join(FILE)).unwrap()).unwrap();

        for key in list.0 {
            let (path, _) = key.split_once(" | ").unwrap();
            assert!(root.join(path).is_file(), "{FILE} names {path}, which is gone");
        }
    }
}
