//! Holds the operators of the simulator to the functions that `admin` offers.

use std::path::{Path, PathBuf};

/// Functions of these names change nothing.
const READS: &str = "active_ids add_times all_versions at between_brokers check \
    check_keeps_administrator check_sees_all check_sees_all_topics \
    credentials describe describe_open entry excess fenced_broker find \
    find_all first_timestamp_ms flaw group_or_new implied_targets is_stale latest_versions level \
    list may_remove_throttle measure metadata names obstacle of_both of_copy of_entity of_group \
    of_groups of_topics of_transactions omissions open partitions plan policy problems read \
    reports resolve resolve_with_subjects subjects take topic_of validate verify version versions \
    with_imports with_quorum";

/// These carry the requests of the others.
const TRANSPORT: &str = "ask call call_each change retry send sleep submit";
const TRANSPORT_FILES: [&str; 4] = ["lib.rs", "coordinators.rs", "schemas.rs", "web.rs"];

/// Methods, and steps of other operations, with the call in a workload that reaches them.
const REACHED_BY: [(&str, &str); 16] = [
    ("hanging::abort", "Hanging::abort("),
    ("leaders::hold", "plan.follow("),
    ("options::alter_topics", "plan.start("),
    ("promotion::execute", "promotion.execute("),
    ("promotion::fail_over", ".fail_over("),
    ("promotion::prepare", "Promotion::prepare("),
    ("reassignment::follow", "plan.follow("),
    ("reassignment::start", "plan.start("),
    ("throttle::remove_all", "reassignment::finish("),
    ("throttle::remove_from", "reassignment::finish("),
    ("throttle::set", "plan.start("),
    ("topics::create", ".create(admin, &topic)"),
    ("topics::create_all", ".create(admin, &topic)"),
    ("users::delete_credential", "users::delete("),
    ("voters::add", ".add(admin, "),
    ("voters::remove", ".remove(admin)"),
];

fn sources(path: &Path) -> Vec<(PathBuf, String)> {
    match path.read_dir() {
        Ok(entries) => entries.flat_map(|entry| sources(&entry.unwrap().path())).collect(),
        Err(_) if path.ends_with("tests.rs") => vec![],
        Err(_) => vec![(path.to_owned(), std::fs::read_to_string(path).unwrap())],
    }
}

#[test]
fn each_operation_of_admin_that_changes_something_is_run_by_a_workload() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    // The mirror's operator needs two clusters, so it is a part of that run.
    let files = [sources(root), sources(&root.join("../run/mirror"))].concat();
    let workloads = String::from_iter(files.into_iter().map(|(_, text)| text));

    let mut operations = Vec::new();
    for (path, text) in sources(&root.join("../../src/admin")) {
        let carries = TRANSPORT_FILES.iter().any(|file| path.ends_with(file));
        let transport = if carries { TRANSPORT } else { "" };
        for declaration in text.split("pub async fn ").skip(1) {
            let name = declaration.split(['(', '<']).next().unwrap();
            if !READS.split(' ').chain(transport.split(' ')).any(|known| known == name) {
                operations.push(format!("{}::{name}", path.file_stem().unwrap().display()));
            }
        }
    }

    for (listed, _) in REACHED_BY {
        assert!(operations.iter().any(|operation| operation == listed), "{listed} is gone");
    }
    for operation in operations {
        let listed = REACHED_BY.iter().find(|(listed, _)| *listed == operation);
        let call = listed.map_or(format!("{operation}("), |(_, call)| (*call).to_owned());
        assert!(
            workloads.contains(&call),
            "no workload runs {operation}: add an `Operation` for it"
        );
    }
}
