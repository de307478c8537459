//! Compares the marks of `refusals` that runs have reached with the list of those that need not be.

use std::collections::BTreeSet;

/// Each paragraph has a reason in lines that begin with `#`, and then the places that it excuses.
pub const LIST: &str = "sim/unreached.txt";

/// `names` are those of `Refusals`, and `reached` is the file that the runs have written.
/// Returns a summary.
pub fn check(names: &[String], list: &str, reached: &str) -> Result<String, String> {
    let listed = parse(names, list)?;
    let numbers = BTreeSet::from_iter(reached.lines().filter_map(|line| line.parse::<u32>().ok()));

    let mut unreached = Vec::new();
    for (number, name) in (1..).zip(names) {
        if !numbers.contains(&number) {
            unreached.push(name.as_str());
        }
    }
    let reached_count = names.len() - unreached.len();
    let summary =
        format!("{reached_count} of {} refusals and repetitions were reached", names.len());

    unreached.retain(|name| !listed.contains(name));
    if unreached.is_empty() {
        return Ok(format!("{summary}, and {LIST} has the others"));
    }
    Err(format!(
        "{summary}. Add a fault that reaches these, or a reason to {LIST}:\n{}",
        unreached.join("\n")
    ))
}

/// The places of the list. Each must exist, and have a reason.
pub fn parse<'a>(names: &[String], list: &'a str) -> Result<BTreeSet<&'a str>, String> {
    let mut listed = BTreeSet::new();
    let mut has_reason = false;

    for (number, line) in (1..).zip(list.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            has_reason = !line.is_empty();
        } else if !has_reason {
            return Err(format!("{LIST}:{number}: begin this paragraph with `# REASON`"));
        } else if names.iter().all(|name| name != line) {
            return Err(format!(
                "{LIST}:{number}: the source has no such place; correct or remove it"
            ));
        } else {
            listed.insert(line);
        }
    }
    Ok(listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_place_must_be_reached_or_listed_with_a_reason() {
        let names = ["a.rs f: One", "a.rs f: Two"].map(str::to_owned);
        let check = |list, reached| check(&names, list, reached);

        assert!(check("# why\na.rs f: Two", "1\n60001\n").unwrap().starts_with("1 of 2"));
        assert!(check("# why\na.rs f: Two", "2\n").unwrap_err().ends_with(":\na.rs f: One"));
        assert!(check("# why\n\na.rs f: Two", "1\n").unwrap_err().contains(":3: begin"));
        assert!(check("# why\na.rs f: Gone", "1\n2\n").unwrap_err().contains("no such place"));
    }
}
