//! `cordoned.log.dirs`: the data directories that take no new partitions.

use crate::option::split_list;

pub const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";

/// Checks a value against the data directories of its broker. The errors are Kafka's.
pub fn check(value: &str, directories: &[String]) -> Result<(), String> {
    let entries = split_list(value);
    let is_unknown = |entry: &&str| !directories.iter().any(|directory| directory == entry);
    let unknown: Vec<&str> = entries.iter().copied().filter(is_unknown).collect();
    match &entries[..] {
        ["*"] => Ok(()),
        _ if entries.contains(&"*") => {
            Err(format!("When {CORDONED_LOG_DIRS} is set to *, it must not contain other values"))
        }
        _ if unknown.is_empty() => Ok(()),
        _ => Err(format!(
            "All entries in {CORDONED_LOG_DIRS} must be present in log.dirs or log.dir. Missing entries : {}",
            unknown.join(", ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_data_directories_or_a_lone_star_can_be_cordoned() {
        let directories = ["/a".to_owned(), "/b".to_owned()];
        for valid in ["", "*", "/a", "/b, /a"] {
            assert_eq!(check(valid, &directories), Ok(()));
        }
        assert!(check("/a,/c", &directories).unwrap_err().ends_with("Missing entries : /c"));
        assert!(check("*,/a", &directories).unwrap_err().contains("other values"));
    }
}
