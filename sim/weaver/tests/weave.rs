//! `cargo weave` on a tiny workspace that has the layout of this one, and on this one's patches.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ottla_weaver::planted::{Bugs, numbers};
use ottla_weaver::programs;
use ottla_weaver::weave::{VARIABLE, Woven};
use ottla_weaver::workshop::{Goal, REPOSITORY_VARIABLE, SIMULATOR, Workshop};

const ANSWER: &str = "pub fn answer() -> u8 { 1 }";
const MAIN: &str = r#"
fn main() { print!("{}", ottla::answer::answer()); }
#[test]
fn the_answer_is_one() { assert_eq!(ottla::answer::answer(), 1); }
"#;
const WORKSPACE: &str = r#"
features.default = []
features.gssapi = []
dependencies.ottla-base.path = "src/base"
workspace.members = ["sim", "sim/weaver"]
profile.sim.inherits = "dev"
profile.sim.debug = false
"#;

struct Repository {
    root: PathBuf,
}

impl Repository {
    /// The broker answers 1, and with the planted bug `two` it answers 2.
    fn new(name: &str) -> Repository {
        let repository = Repository { root: empty_dir(name) };
        let manifest = |name: &str, rest: &str| {
            format!("package = {{ name = '{name}', edition = '2024' }}\n{rest}")
        };

        repository.write(".gitignore", "target/");
        repository.write("Cargo.toml", &manifest("ottla", WORKSPACE));
        repository.write("src/lib.rs", "pub mod answer;");
        repository.write("src/answer.rs", ANSWER);
        repository.write("src/main.rs", MAIN);
        repository.write("src/base/Cargo.toml", &manifest("ottla-base", "lib.path = 'lib.rs'"));
        repository.write("src/base/lib.rs", ANSWER);
        repository.write("sim/cargo-test.toml", "");
        repository.write(
            "sim/Cargo.toml",
            &manifest(
                "ottla-sim",
                "dependencies.ottla = { path = '..', default-features = false }",
            ),
        );
        repository.write("sim/cargo-sim.toml", "build.target-dir = 'target/sim'");
        repository.write("sim/src/main.rs", MAIN);
        repository.write("sim/weaver/Cargo.toml", &manifest("ottla-weaver", "lib.doctest = false"));
        repository.write("sim/weaver/src/lib.rs", "");
        repository.plant("two", &ANSWER.replace('1', "2"));

        let git = Command::new("git").arg("init").current_dir(&repository.root).output();
        assert!(git.unwrap().status.success());
        repository
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{text}\n")).unwrap();
    }

    fn plant(&self, name: &str, line: &str) {
        self.write(&format!("sim/data/mutants/{name}.patch"), &patch(line));
    }

    fn workshop(&self) -> Workshop {
        Workshop::open_at(&self.root, &self.root.join("target/mutants")).unwrap()
    }

    fn is_current(&self) -> bool {
        programs::are_current(&self.workshop()).unwrap()
    }

    /// All that the weaver has printed, as an error if it failed.
    fn weave(&self, arguments: &[&str]) -> Result<String, String> {
        let mut weaver = Command::new(env!("CARGO_BIN_EXE_ottla-weaver"));
        weaver.env("CARGO_TERM_COLOR", "never").env("CARGO_TERM_QUIET", "false");
        let output = weaver.args(arguments).current_dir(&self.root).output().unwrap();

        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(printed) } else { Err(printed) }
    }
}

fn empty_dir(name: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    if dir.exists() {
        fs::remove_dir_all(&dir).unwrap();
    }
    dir
}

fn patch(line: &str) -> String {
    format!("--- a/src/answer.rs\n+++ b/src/answer.rs\n@@ -1 +1 @@\n-{ANSWER}\n+{line}\n")
}

fn answer(program: &Path, switched_on: Option<u32>) -> String {
    let variable = switched_on.map(|number| (VARIABLE, number.to_string()));
    String::from_utf8(Command::new(program).envs(variable).output().unwrap().stdout).unwrap()
}

fn this_repository(name: &str) -> Workshop {
    // `cargo weave --test` builds these tests in the copy, whose source is woven already.
    let root = match std::env::var_os(REPOSITORY_VARIABLE) {
        Some(root) => PathBuf::from(root),
        None => Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."),
    };
    Workshop::open_at(&root, &empty_dir(name)).unwrap()
}

#[test]
fn every_planted_bug_of_this_repository_can_be_woven() {
    let bugs = Bugs::read(&this_repository("all")).unwrap_or_else(|why| panic!("{why}"));
    assert!(!bugs.numbers.is_empty());
}

#[test]
fn one_switch_turns_on_a_bug_in_several_crates() {
    let repository = Repository::new("crates");
    let in_root = patch(&ANSWER.replace('1', "10 + ottla_base::answer()"));
    let in_base = patch(&ANSWER.replace('1', "5")).replace("src/answer.rs", "src/base/lib.rs");
    repository.write("sim/data/mutants/both.patch", &(in_root + &in_base));
    repository.weave(&[]).unwrap();

    let numbers = numbers(&repository.workshop().patches().unwrap());
    let program = repository.root.join("target/mutants/bin/ottla-sim");
    assert_eq!(answer(&program, None), "1");
    assert_eq!(answer(&program, Some(numbers["both"])), "15");
}

#[test]
fn both_programs_have_a_bug_only_while_it_is_switched_on() {
    let repository = Repository::new("switch");
    repository.plant("three", &ANSWER.replace('1', "3"));
    repository.weave(&[]).unwrap();

    let numbers = numbers(&repository.workshop().patches().unwrap());
    for name in ["ottla", "ottla-sim"] {
        let program = repository.root.join("target/mutants/bin").join(name);
        assert_eq!(answer(&program, None), "1");
        assert_eq!(answer(&program, Some(numbers["two"])), "2");
        assert_eq!(answer(&program, Some(numbers["three"])), "3");
    }

    let in_target = fs::read_dir(repository.root.join("target")).unwrap();
    assert_eq!(in_target.map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>(), ["mutants"]);
}

#[test]
fn the_library_is_compiled_once_for_the_programs_and_the_tests() {
    let repository = Repository::new("once");
    let first = repository.weave(&["--features", "gssapi"]).unwrap();
    assert!(first.contains("Compiling ottla v"), "{first}");

    let built = repository.weave(&["--test", "--no-run"]).unwrap();
    assert!(!built.contains("Compiling ottla v") && !built.contains("test result"), "{built}");

    let tested = repository.weave(&["--test"]).unwrap();
    assert!(!tested.contains("Compiling") && tested.contains("1 passed"), "{tested}");

    let again = repository.weave(&["--features", "gssapi"]).unwrap();
    assert!(!again.contains("Compiling"), "{again}");

    repository.write("sim/src/main.rs", &MAIN.replace('1', "7"));
    assert!(repository.weave(&["--test"]).unwrap_err().contains("a test failed"));
}

#[test]
fn a_change_of_the_source_or_of_a_patch_outdates_the_programs() {
    let repository = Repository::new("outdated");
    assert!(!repository.is_current());
    repository.weave(&[]).unwrap();

    repository.write("sim/data/mutants/plans/two.json", "{}");
    assert!(repository.is_current());

    for path in ["src/answer.rs", "sim/src/main.rs", "sim/data/mutants/two.patch", "Cargo.toml"] {
        let original = fs::read(repository.root.join(path)).unwrap();
        repository.write(path, "other");
        assert!(!repository.is_current(), "{path}");

        fs::write(repository.root.join(path), original).unwrap();
        assert!(repository.is_current(), "{path}");
    }
}

#[test]
fn each_patch_that_cannot_be_woven_is_named() {
    let repository = Repository::new("unweavable");
    repository.plant("signature", &ANSWER.replace("u8", "u16"));
    repository.write("sim/data/mutants/old.patch", &patch("").replace("u8", "u16"));

    let error = repository.weave(&[]).unwrap_err();
    assert!(error.contains("signature.patch cannot be woven: it changes src/answer.rs"), "{error}");
    assert!(error.contains("old.patch cannot be woven: the patch no longer applies"), "{error}");
    assert!(!error.contains("two.patch"), "{error}");
}

#[test]
fn a_patch_that_the_compiler_refuses_is_named_and_leaves_no_old_program() {
    let repository = Repository::new("refused");
    repository.weave(&[]).unwrap();
    repository.plant("mistyped", &ANSWER.replace('1', "true"));

    for arguments in [&["--check"][..], &[]] {
        let error = repository.weave(arguments).unwrap_err();
        assert!(error.contains("the compiler refuses sim/data/mutants/mistyped.patch"), "{error}");
        assert!(error.contains("mismatched types") && !error.contains("two.patch"), "{error}");
    }
    assert!(!repository.workshop().bin().exists());
}

#[test]
fn a_generated_change_that_the_compiler_refuses_is_left_out() {
    let workshop = Repository::new("generated").workshop();
    let generated = |refused: &BTreeSet<u32>| {
        let mut file = Woven { text: "pub fn answer() -> u8 {".to_string(), places: vec![] };
        for (number, value) in [(1, "true"), (2, "9")] {
            if !refused.contains(&number) {
                file.push(
                    number,
                    &format!("if ottla_base::mutant::is({number}) {{ return {value}; }}"),
                );
            }
        }
        file.text += " 1 }\n";
        BTreeMap::from([("src/answer.rs".to_string(), file)])
    };

    let bugs = Bugs::read(&workshop).unwrap();
    let refused = bugs.compile_with(&workshop, Goal::Simulator, &generated).unwrap();
    assert_eq!(refused, BTreeSet::from([1]));
    assert_eq!(answer(&workshop.built(SIMULATOR), Some(2)), "9");
}

#[test]
fn a_patch_from_elsewhere_never_gets_into_the_woven_programs() {
    let repository = Repository::new("elsewhere");
    let workshop = repository.workshop();
    let patched = workshop.build(&patch("pub fn answer() -> u16 { 300 }")).unwrap();
    assert!(!repository.is_current());

    repository.weave(&[]).unwrap();
    assert_eq!(answer(&patched, None), "300");
    assert_eq!(answer(&workshop.bin().join(SIMULATOR), None), "1");
}

#[test]
fn wrong_arguments_get_one_line() {
    let repository = Repository::new("arguments");
    for arguments in [&["--release"][..], &["--features"], &["--no-run"], &["--test", "--check"]] {
        let error = repository.weave(arguments).unwrap_err();
        assert!(error.contains(arguments[0]) && error.lines().count() == 1, "{error}");
    }
}
