//! Holds the fault model to its length, and the simulator's excuses to its rows.

use std::fs;

const MODEL: &str = "docs/durability.md";
const EXCUSES: &str = "sim/invariants/causes.rs";
const WORDS_MAX: usize = 1200;

/// The first cell of each row of the first table below `heading`.
fn first_cells(page: &str, heading: &str) -> Vec<String> {
    let text = fs::read_to_string(page).unwrap();
    let below = text.lines().skip_while(|line| *line != heading);
    let table = below.skip_while(|line| !line.starts_with("|---")).skip(1);

    let rows = table.map_while(|line| line.strip_prefix("| ")?.split(" | ").next());
    let cells = Vec::from_iter(rows.map(str::to_owned));
    assert!(!cells.is_empty(), "{page} has no table below `{heading}`");
    cells
}

#[test]
fn the_fault_model_stays_short() {
    let words = fs::read_to_string(MODEL).unwrap().split_whitespace().count();
    assert!(words <= WORDS_MAX, "{MODEL} has {words} words, and may have {WORDS_MAX}");
}

#[test]
fn each_excuse_of_the_simulator_names_one_row_of_the_fault_model() {
    let rows = first_cells(MODEL, "## What is not promised");

    // The header lists the excuses, and each begins with its row in bold letters.
    let source = fs::read_to_string(EXCUSES).unwrap();
    let excuses =
        source.lines().filter_map(|line| line.strip_prefix("//! - **")?.split("**").next());
    let excuses = Vec::from_iter(excuses);
    assert!(!excuses.is_empty(), "{EXCUSES} lists no excuse");

    for named in excuses {
        let count = rows.iter().filter(|row| row.starts_with(named)).count();
        assert_eq!(count, 1, "{EXCUSES}: one row of {MODEL} must begin with `{named}`");
    }
}
