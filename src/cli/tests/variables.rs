//! Hides the caller's variables from all tests of this crate.
//!
//! The parser and `load` would take them for flags and options. No test can remove them itself,
//! because other tests read the environment at the same time. So the loader does it before `main`.

use std::env;
use std::process::Command;

const PREFIXES: [&str; 3] = ["OTTLA_", "KAFKA_", "CLUSTER_ID"];

#[used]
#[cfg_attr(target_vendor = "apple", unsafe(link_section = "__DATA,__mod_init_func"))]
#[cfg_attr(not(target_vendor = "apple"), unsafe(link_section = ".init_array"))]
static BEFORE_MAIN: extern "C" fn() = remove_variables;

extern "C" fn remove_variables() {
    for (name, _) in env::vars_os() {
        if PREFIXES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            // SAFETY: before `main` the process has one thread.
            unsafe { env::remove_var(name) };
        }
    }
}

#[test]
fn the_variables_of_the_caller_reach_no_test() {
    let output = Command::new(env::current_exe().unwrap())
        .args(["no_subcommand_is_serve", "a_file_is_read_by_its_content"])
        .env("OTTLA_LOG_FORMAT", "unknown")
        .env("KAFKA_NUM_PARTITIONS", "none")
        .env("CLUSTER_ID", "two words")
        .output()
        .unwrap();

    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("2 passed; 0 failed"), "{printed}");
}
