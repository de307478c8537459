//! Rules the compiler cannot hold us to. Each failure names the file and says what to do.
//!
//! Only code counts: comments are stripped, and so are the tests at the end of a file, which may
//! stand on the real world.

use std::fs;
use std::path::{Path, PathBuf};

mod bounds;
mod modes;

const LINES_MAX: usize = 800;

/// These files are tables, and may be longer: a reader looks up one row, so a split would not help.
const TABLES: &[&str] = &["src/config/tables/broker.rs"];

/// Lowest first. A module may import itself and what stands in an earlier layer, but not its
/// neighbours: they meet only in the layers below and above them. Modules that share an entry, with
/// spaces between them, may import each other. `*` stands for all that are not named.
type Layers = &'static [&'static [&'static str]];

/// The layers inside each crate that has several. Cargo holds the order of the crates.
const LAYERS: &[(&str, Layers)] = &[
    ("src/base", &[&["types", "metrics", "cause"], &["limits", "text"], &["env"]]),
    ("src/schema", &[&["*"], &["search"]]),
    ("src/storage", &[&["log"], &["directory", "remote"], &["partition"], &["replicas"]]),
    ("src/controller", &[&["quorum"], &["*"]]),
    (
        "src/broker",
        &[
            &["peers", "to_code"],
            &["replication", "coordination"],
            &["tiers"],
            &["queues"],
            &["Broker clients fetches lifecycle membership metrics tls"],
            &["api"],
        ],
    ),
    (
        "src/server",
        &[&["http"], &["console"], &["connection listener login monitor node restore"], &["embed"]],
    ),
    (
        "sim/world",
        &[
            &["prng", "trace", "history", "fields", "first_values"],
            &["scheduler", "triggers"],
            &["clock", "lateness"],
            &["disk", "net", "store"],
            &["env"],
            &["world"],
        ],
    ),
    (
        "sim/run",
        &[
            &["deadline", "coverage", "leaks"],
            &["operator"],
            &["broker", "harness", "nemesis"],
            &["traffic", "error_lines"],
            &["proxy"],
            &["calm", "expiry", "idle", "lasting", "mirror", "restore"],
            &["drills", "file_sweep"],
            &["runner"],
        ],
    ),
];

/// A folder, the crates or the modules of `ottla_storage` that are none of its business, and why.
const STRANGERS: &[(&str, &[&str], &str)] = &[
    ("src/storage/log", &["ottla_metadata"], "a log knows nothing of its topic"),
    ("src/controller/quorum", &["ottla_metadata"], "the quorum does not know what a record means"),
    (
        "src/controller",
        &["partition", "replicas"],
        "the controller speaks in metadata records alone",
    ),
    ("src/coordinator", &["replicas"], "the broker hands a coordinator its partitions"),
];

/// Given the same events, a pure file does the same thing, for ever. Its header says so in a sentence that begins
/// with this word.
const PURE: &str = "Pure";
/// The same for a file and all in its folder.
const PURE_FOLDER: &str = "Pure, with its submodules";

/// What a pure file has no use for, and what it takes instead.
const BANNED_IN_PURE: &[(&str, &str)] = &[
    ("async", "an event that comes in, an effect that goes out"),
    ("await", "an event that comes in, an effect that goes out"),
    ("ottla_base::env", "`now` and chance as arguments"),
    ("ottla_os", "`now` and chance as arguments"),
    ("HashMap", "BTreeMap: its order is the same everywhere"),
    ("HashSet", "BTreeSet: its order is the same everywhere"),
    ("Mutex", "an owner, who calls"),
    ("RwLock", "an owner, who calls"),
    ("tracing", "effects, which the driver may log"),
    ("error!", "effects, which the driver may log"),
    ("warn!", "effects, which the driver may log"),
    ("info!", "effects, which the driver may log"),
    ("debug!", "effects, which the driver may log"),
    ("event!", "effects, which the driver may log"),
];

/// Only `os`, `embed`, the commands and the build scripts touch the real world.
const BANNED: &[(&str, &str)] = &[
    ("std::fs", "env::disk"),
    ("std::thread", "Env::spawn or Env::offload"),
    ("std::process", "an error that the command line turns into an exit code"),
    ("std::env", "config: the command line reads the environment"),
    ("TcpStream", "env::net"),
    ("TcpListener", "env::net"),
    ("UdpSocket", "env::net"),
    ("ToSocketAddrs", "Net::resolve"),
    ("SystemTime", "Clock::wall_ms"),
    ("Instant::now", "Clock::now"),
    ("std::time::Instant", "types::Instant"),
    ("tokio::time", "env::clock"),
    ("tokio::net", "env::net"),
    ("tokio::fs", "env::disk"),
    ("tokio::spawn", "Env::spawn"),
    ("tokio::task", "Env::spawn or Env::offload"),
    ("tokio::signal", "the command line"),
    ("rand", "Env::random_u64"),
    ("madsim", "a trait in env: src never knows that it is simulated"),
    ("cfg(madsim)", "a trait in env: src never knows that it is simulated"),
    ("println!", "tracing"),
    ("eprintln!", "tracing"),
];

/// `ci/scripts/other-systems` finds the calls that this list lacks.
const LINUX_ONLY: &[&str] = &[
    "\"/proc",
    "\"/sys",
    "libc::",
    "target_os",
    "os::linux",
    "fadvise",
    "fallocate",
    "preadv2",
    "fs::fdatasync",
    "fs::sendfile",
    "fs::syncfs",
    "set_tcp_cork",
    "death_signal",
];

/// Nothing that differs from process to process, in the broker as in the simulator around it.
const BANNED_EVERYWHERE: &[(&str, &str)] = &[
    ("HashMap", "BTreeMap: its order is the same in every process"),
    ("HashSet", "BTreeSet: its order is the same in every process"),
    ("hashbrown", "BTreeMap: its order is the same in every process"),
    ("ahash", "BTreeMap: its order is the same in every process"),
    ("DefaultHasher", "a hash of our own, the same in every process"),
    ("RandomState", "a hash of our own, the same in every process"),
    ("thread_rng", "Env::random_u64, or Chance in the simulator"),
    ("getrandom", "Env::random_u64, or Chance in the simulator"),
    ("fastrand", "Env::random_u64, or Chance in the simulator"),
    ("futures::select", "tokio::select! with `biased;`"),
    ("select_all", "a loop that polls in order"),
    ("select_ok", "a loop that polls in order"),
    ("FuturesUnordered", "a loop that polls in order"),
    ("JoinSet", "Env::spawn and a channel"),
    ("available_parallelism", "an option, or an argument"),
    ("ThreadId", "nothing: who runs a task is nobody's business"),
];

/// A simulated run has one clock, one chance, one order of things: those of its world.
const BANNED_IN_RUNS: &[(&str, &str)] = &[
    ("std::fs", "the simulated disk"),
    ("TcpStream", "the simulated network"),
    ("TcpListener", "the simulated network"),
    ("UdpSocket", "the simulated network"),
    ("ToSocketAddrs", "the simulated network"),
    ("std::env", "the plan"),
    ("std::process", "commands.rs: a run is inside one process"),
    ("std::thread", "a task of the simulated process"),
    ("SystemTime", "the agenda, or a node's clock"),
    ("Instant::now", "the agenda, or a node's clock"),
    ("std::time::Instant", "the agenda, or a node's clock"),
    ("tokio::time", "the agenda"),
    ("tokio::net", "the simulated network"),
    ("tokio::fs", "the simulated disk"),
    ("tokio::spawn", "a task of the simulated process"),
    ("tokio::task", "a task of the simulated process"),
    ("rand", "Chance"),
];

/// These stand around the runs, in the real world.
const AROUND_RUNS: &[&str] = &[
    "sim/explore",
    "sim/cli/cli.rs",
    "sim/cli/commands",
    "sim/cli/main.rs",
    "sim/cli/mutants",
    // It gives the run its thread.
    "sim/run/runner.rs",
];

/// Nothing of these is left behind, in any of our code.
const LEFTOVERS: &[&str] = &["todo!", "unimplemented!", "dbg!", "FIXME", "#[ignore", "TODO"];

/// Words that this code once had of its own, and what engineers of this field say. No name in `src` may have one
/// of them as a part. Tests may, because their names are sentences.
const PRIVATE_WORDS: &[(&str, &str)] = &[
    ("asked", "requested, or sent"),
    ("attendance", "presence"),
    ("counted", "acked, or committed"),
    ("fate", "state, or outcome"),
    ("funded", "reserved"),
    ("funding", "permit"),
    ("gone", "removed, missing, or lost"),
    ("judge", "check"),
    ("parcel", "batch"),
    ("parked", "idle"),
    ("stranger", "unknown"),
    ("tell", "report, or send"),
    ("told", "reported, or the name of the value"),
    ("upkeep", "maintenance"),
    ("witness", "observer"),
];

/// The same for whole names: parts of other names may have another meaning.
const PRIVATE_NAMES: &[(&str, &str)] =
    &[("left", "remaining"), ("moves", "version"), ("quiet", "idle")];

/// Pages that name files of this repository.
const PAGES_WITH_PATHS: &[&str] =
    &["ARCHITECTURE.md", "CONTRIBUTING.md", "docs/contributing/glossary.md"];

#[test]
fn imports_point_downward() {
    for (root, layers) in LAYERS {
        for source in sources(root) {
            let module = source.module(root);
            let Some(own) = place_of(layers, &module).filter(|_| module != "lib") else { continue };
            for target in source.imports("crate") {
                let is_allowed = |other: Place| other.entry == own.entry || other.layer < own.layer;
                assert!(
                    place_of(layers, &target).is_none_or(is_allowed),
                    "{}: `{module}` may not import `{target}`, which stands beside or above it",
                    source.name()
                );
            }
        }
    }
}

#[test]
fn no_layer_imports_what_is_none_of_its_business() {
    for (folder, modules, why) in STRANGERS {
        for source in sources("src").filter(|source| source.name().starts_with(folder)) {
            let of_storage = source.imports("ottla_storage");
            let imports_one = modules.iter().any(|module| {
                let is_named = |line: String| line.contains(&format!("{module}::"));
                of_storage.iter().any(|name| name == module)
                    || (module.starts_with("ottla_") && source.code().any(is_named))
            });
            assert!(!imports_one, "{}: {why}", source.name());
        }
    }
}

#[test]
fn every_module_has_a_layer() {
    for (root, layers) in LAYERS {
        for source in sources(root) {
            let module = source.module(root);
            assert!(
                place_of(layers, &module).is_some() || module == "lib",
                "{}: say in tests/repository/tidy.rs which layer `{module}` is",
                source.name()
            );
        }
    }
}

#[test]
fn one_place_decides_what_a_disk_error_means_for_a_replica() {
    let folders = ["src/storage/partition", "src/storage/replicas", "src/broker"];
    for source in folders.into_iter().flat_map(sources) {
        for call in [".take_offline(", ".warn_disk_full("] {
            assert!(
                source.is_test() || !source.text.contains(call),
                "{}: pass the error to `directory/disk_errors`",
                source.name()
            );
        }
    }
}

#[test]
fn the_parts_of_the_broker_are_types_of_their_own() {
    for source in sources("src/broker") {
        assert!(
            !source.text.contains("\nimpl Broker {")
                || ["src/broker/lib.rs", "src/broker/lifecycle.rs"]
                    .contains(&source.name().as_str()),
            "{}: give these methods a type that has only the fields they need",
            source.name()
        );
    }
}

/// A logger whose module has moved still accepts a level, and changes nothing.
#[test]
fn each_logger_names_a_target_that_exists() {
    let table = fs::read_to_string("src/broker/api/broker_loggers.rs").expect("it has the loggers");
    let modules: Vec<_> = table.split('"').filter_map(|text| text.strip_prefix("ottla_")).collect();
    assert!(!modules.is_empty(), "the table of the loggers has moved");

    for module in modules {
        let file = format!("src/{}", module.replace("::", "/"));
        assert!(
            exists_in_a_crate(&file),
            "src/broker/api/broker_loggers.rs: nothing logs as `ottla_{module}`"
        );
    }
}

#[test]
fn the_world_is_reached_through_env() {
    for source in sources("src").filter(|source| !source.may_touch_the_world()) {
        for line in source.code().map(|line| foreign(&line)) {
            for (banned, instead) in BANNED {
                assert!(
                    !has_word(&line, banned),
                    "{}: {banned} is banned, use {instead}: {line}",
                    source.name()
                );
            }
            let hides_instant = line.contains("std::time::{") && has_word(&line, "Instant");
            assert!(!hides_instant, "{}: use types::Instant: {line}", source.name());
        }
    }
}

#[test]
fn only_one_module_needs_linux() {
    let is_portable = |source: &Source| !source.name().starts_with("src/os/sys");
    for source in sources("src").filter(|source| !source.is_test()).filter(is_portable) {
        for line in source.code() {
            let found = LINUX_ONLY.iter().find(|call| line.contains(**call));
            assert!(found.is_none(), "{}: add this to `src/os/sys`: {line}", source.name());
        }
    }
}

#[test]
fn pure_files_stay_pure() {
    for source in sources("src").filter(Source::is_pure) {
        for line in source.code() {
            for (banned, instead) in BANNED_IN_PURE {
                assert!(
                    !has_word(&line, banned),
                    "{}: {banned} in a pure file, use {instead}: {line}",
                    source.name()
                );
            }
        }
    }
}

#[test]
fn a_file_is_pure_by_its_own_header_or_that_of_its_folder() {
    let is_pure =
        |path: &str, text: &str| Source { path: path.into(), text: text.into() }.is_pure();

    assert!(is_pure("src/broker/x.rs", "//! Decides.\n//!\n//! Pure: events come in.\n"));
    assert!(is_pure("src/coordinator/transaction/x/y.rs", "//! Decides.\n"));
    assert!(!is_pure("src/coordinator/transaction/tests.rs", "//! Tests.\n"));
    assert!(!is_pure("src/broker/x.rs", "//! Drives the pure `y`.\n\n/// Pure.\nmod y;\n"));
}

#[test]
fn nothing_differs_from_process_to_process() {
    for source in sources("src").chain(simulator_sources()).filter(|source| !source.is_test()) {
        for line in source.code() {
            // The exhaustive search's own hash has no random key.
            let line = line.replace("HashMap<u64, V, BuildHasherDefault<Fingerprint>>", "");
            for (banned, instead) in BANNED_EVERYWHERE {
                assert!(
                    !has_word(&line, banned),
                    "{}: {banned} is banned, use {instead}: {line}",
                    source.name()
                );
            }
        }
    }
}

#[test]
fn a_simulated_run_reaches_nothing_but_its_world() {
    let around = |source: &Source| AROUND_RUNS.iter().any(|start| source.name().starts_with(start));
    for source in simulator_sources().filter(|source| !source.is_test() && !around(source)) {
        for line in source.code().map(|line| foreign(&line)) {
            for (banned, instead) in BANNED_IN_RUNS {
                assert!(
                    !has_word(&line, banned),
                    "{}: {banned} is banned, use {instead}: {line}",
                    source.name()
                );
            }
        }
    }
}

/// An unbiased `select!` draws its order at random, behind the simulator's back.
#[test]
fn every_select_is_biased() {
    for source in all_sources() {
        let code: Vec<_> = source.code().collect();
        for (line, next) in code.iter().zip(code.iter().skip(1)) {
            let is_select = line.trim_end().ends_with("select! {");
            assert!(
                !is_select || next.trim() == "biased;",
                "{}: begin the select with `biased;`: {line}",
                source.name()
            );
        }
    }
}

#[test]
fn files_stay_short_and_say_what_they_are_for() {
    for source in all_sources() {
        let lines = source.text.lines().count();
        let name = source.name();
        let is_allowed = lines <= LINES_MAX || TABLES.contains(&name.as_str());
        assert!(is_allowed, "{name}: {lines} lines, {LINES_MAX} at most: open a folder");

        // One line that calls a function says it all.
        let is_stub = source.path.starts_with("fuzz/fuzz_targets");
        let says = source.is_unit_test() || is_stub || source.text.starts_with("//!");
        assert!(says, "{name}: begin with a comment that says why it is");
    }
}

#[test]
fn nothing_is_left_behind() {
    for source in all_sources().filter(|source| !source.path.ends_with("tests/repository/tidy.rs"))
    {
        for leftover in LEFTOVERS {
            assert!(!source.text.contains(leftover), "{}: {leftover}", source.name());
        }
    }
}

#[test]
fn there_is_one_path_to_each_thing() {
    let is_facade = |source: &Source| source.name() == "src/lib.rs";

    for source in all_sources().filter(|source| !source.is_unit_test() && !is_facade(source)) {
        let name = source.name();
        assert!(!name.ends_with("/mod.rs"), "{name}: name it after its folder, beside the folder");
        for line in source.code() {
            let line = line.trim();
            let is_use = line.starts_with("use ") || line.starts_with("pub use ");
            assert!(!(is_use && line.ends_with("::*;")), "{name}: import by name: {line}");
            let is_export = line.starts_with("pub use ") || line.starts_with("pub(crate) use ");
            // `embed` is private, so the root has the only public path to its items.
            let is_export =
                is_export && !(name == "src/server/lib.rs" && line.contains(" embed::"));
            assert!(!(is_export && line.contains("::")), "{name}: no re-exports: {line}");
        }
    }
}

#[test]
fn no_folder_repeats_the_name_of_its_parent() {
    for source in all_sources() {
        let folders = Vec::from_iter(source.path.parent().into_iter().flatten());
        let repeats = folders.windows(2).any(|pair| pair[0] == pair[1]);
        assert!(!repeats, "{}: move it up, or name its folder after its job", source.name());
    }
}

#[test]
fn names_are_words_of_the_field() {
    for source in sources("src").filter(|source| !source.is_test()) {
        for name in source.names() {
            let parts = parts_of(&name);
            let private =
                PRIVATE_WORDS.iter().find(|(word, _)| parts.iter().any(|part| part == word));
            let private = private.or(PRIVATE_NAMES.iter().find(|(word, _)| name == *word));
            if let Some((word, instead)) = private {
                panic!("{}: `{name}` has the private word {word}, use {instead}", source.name());
            }
        }
    }
}

/// The words of a name: `MemoryReserved` and `memory_reserved` have the same.
fn parts_of(name: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    for c in name.chars() {
        if c == '_' || c.is_uppercase() {
            parts.push(String::new());
        }
        if c != '_' {
            parts.last_mut().expect("there is one").extend(c.to_lowercase());
        }
    }
    parts
}

/// `a/b` in a page, or in the header of a crate, stands for a file or a folder.
#[test]
fn the_files_that_pages_name_exist() {
    let crate_roots = crate_folders().map(|folder| folder.join("lib.rs"));

    for page in PAGES_WITH_PATHS.iter().map(PathBuf::from).chain(crate_roots) {
        let text = fs::read_to_string(&page).expect("the pages of this list exist");
        let text = if page.ends_with("lib.rs") { header(&text) } else { text };

        for name in text.split('`').skip(1).step_by(2).filter(|name| is_path(name)) {
            assert!(
                exists_in_a_crate(name),
                "{} names `{name}`, which does not exist",
                page.display()
            );
        }
    }
}

#[test]
fn cargo_test_at_the_root_tests_each_crate() {
    let manifest = fs::read_to_string("Cargo.toml").expect("the root has one");
    let (_, rest) = manifest.split_once("default-members = [").expect("the workspace lists them");
    let (members, _) = rest.split_once(']').expect("the list ends");

    for folder in crate_folders().filter(|folder| folder.starts_with("src")) {
        let entry = format!("\"{}\"", folder.display());
        assert!(members.contains(&entry), "Cargo.toml: add {entry} to `default-members`");
    }
}

fn is_path(name: &str) -> bool {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    name.contains('/') && name.chars().all(is_part) && !name.contains("NAME")
}

/// Without this test a rule that never matches anything would not be noticed.
#[test]
fn the_rules_bite() {
    assert!(has_word("use std::fs;", "std::fs"));
    assert!(has_word("let n = rand::random();", "rand"));
    assert!(!has_word("let operand = 1;", "rand"));
    assert!(!has_word(&foreign("use crate::env::tokio::net::TokioNet;"), "tokio::net"));
    assert!(has_word(&foreign("use std::{fs, io};"), "std::fs"));
    assert!(has_word(&foreign("use tokio::{io, time};"), "tokio::time"));
    assert!(!has_word("env.random_u64()", "rand"));
    let source = Source {
        path: PathBuf::from("src/storage/log/x.rs"),
        text: "//! x\nuse crate::{env::disk, broker};\nlet a = 1; // std::fs\n\
               let url = \"a://b\";\n#[cfg(test)]\nmod tests {\nuse std::fs;\n}\n"
            .to_owned(),
    };
    assert_eq!(source.imports("crate"), ["env", "broker"]);
    let code: Vec<_> = source.code().collect();
    assert!(!code.iter().any(|line| line.contains("std::fs")), "{code:?}");
    assert!(code.iter().any(|line| line.contains("a://b")), "{code:?}");
    assert_eq!(source.module("src/storage"), "log");
    let names: Vec<_> = source.names().collect();
    assert_eq!(names[..5], ["use", "crate", "env", "disk", "broker"]);
    assert!(names.contains(&"url".to_owned()) && !names.contains(&"b".to_owned()), "{names:?}");
    assert_eq!(parts_of("was_toldTwice"), ["was", "told", "twice"]);
    assert!(exists_in_a_crate("log/append") && !exists_in_a_crate("log/absent"));
}

struct Source {
    path: PathBuf,
    text: String,
}

impl Source {
    fn name(&self) -> String {
        self.path.display().to_string()
    }

    /// The top module that the file belongs to.
    fn module(&self, root: &str) -> String {
        let inside = self.path.strip_prefix(root).expect("only asked of files below the root");
        let inside = inside.with_extension("").display().to_string();
        inside.split('/').next().expect("a file has a name").to_owned()
    }

    fn may_touch_the_world(&self) -> bool {
        let name = self.name();
        let real = [
            "src/os",
            "src/server/embed",
            "src/commands",
            "src/chaos/engine",
            "src/cli",
            "src/main.rs",
        ];
        real.iter().any(|start| name.starts_with(start)) || self.is_build_script() || self.is_test()
    }

    fn is_build_script(&self) -> bool {
        ["src/protocol/build.rs", "src/version/build.rs"].contains(&self.name().as_str())
    }

    fn is_test(&self) -> bool {
        self.path.file_name().is_some_and(|name| name == "tests.rs")
            || self.path.components().any(|part| part.as_os_str() == "tests")
    }

    /// A module of tests in a file of its own, which may import all that it tests.
    fn is_unit_test(&self) -> bool {
        self.is_test() && !self.path.starts_with("tests")
    }

    fn is_pure(&self) -> bool {
        let is_pure_folder = |folder: &Path| {
            let module = fs::read_to_string(folder.with_extension("rs"))
                .or_else(|_| fs::read_to_string(folder.join("lib.rs")));
            module.is_ok_and(|text| header(&text).contains(PURE_FOLDER))
        };

        let says_so = has_word(&header(&self.text), PURE);
        !self.is_test() && (says_so || self.path.ancestors().skip(1).any(is_pure_folder))
    }

    /// Lines without comments, up to the tests at the end.
    fn code(&self) -> impl Iterator<Item = String> {
        let tests = ["#[cfg(test)]\nmod tests", "#[cfg(test)]\npub mod tests"];
        let end = tests.iter().filter_map(|start| self.text.find(start)).min();
        let end = end.unwrap_or(self.text.len());
        let lines = self.text[..end].lines().map(|line| match line.find("//") {
            Some(0) => String::new(),
            Some(at) if !line[..at].ends_with(':') => line[..at].to_owned(),
            _ => line.to_owned(),
        });
        lines.filter(|line| !line.trim().is_empty())
    }

    /// All names and keywords in the code, without those in strings.
    fn names(&self) -> impl Iterator<Item = String> {
        let code: String = self.code().map(|line| line + "\n").collect();
        let code = code.replace("'\"'", "").replace("\\\\", "").replace("\\\"", "");
        let outside: Vec<String> = code.split('"').step_by(2).map(str::to_owned).collect();
        let is_name = |c: char| c.is_alphanumeric() || c == '_';
        outside.into_iter().flat_map(move |code| {
            let names = code.split(|c| !is_name(c)).filter(|name| !name.is_empty());
            names.map(str::to_owned).collect::<Vec<_>>()
        })
    }

    /// The top modules that follow `root::`, which is `crate` or the name of one.
    fn imports(&self, root: &str) -> Vec<String> {
        let code: String = self.code().map(|line| line + "\n").collect();

        let mut found = Vec::new();
        for rest in code.split(&format!("{root}::")).skip(1) {
            let group = rest.strip_prefix('{').and_then(|rest| rest.split_once("};"));
            let items = match group {
                Some((items, _)) => items.split(',').collect(),
                None => vec![rest],
            };
            for item in items {
                let word: String =
                    item.trim().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
                found.push(word);
            }
        }
        found
    }
}

/// The comment at the top of a file, as one line.
fn header(text: &str) -> String {
    text.lines().map_while(|line| line.strip_prefix("//!")).collect()
}

/// Where a module stands among the layers of its crate.
struct Place {
    layer: usize,
    entry: &'static str,
}

fn place_of(layers: Layers, module: &str) -> Option<Place> {
    let find = |name: &str| {
        layers.iter().enumerate().find_map(|(layer, entries)| {
            let entry = entries.iter().find(|entry| entry.split(' ').any(|own| own == name))?;
            Some(Place { layer, entry })
        })
    };
    find(module).or_else(|| find("*"))
}

/// Whether `word` stands in `line` by itself, not as a part of a longer name.
fn has_word(line: &str, word: &str) -> bool {
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        !before.is_some_and(is_name) && !after.is_some_and(is_name)
    })
}

/// The line as the bans see it: our own `env::tokio` left out, groups of imports spelt out.
fn foreign(line: &str) -> String {
    let mut line = line.replace("env::tokio", "env").replace("super::tokio", "super");
    for root in ["std::", "tokio::"] {
        let group = line.split_once(&format!("{root}{{")).map(|(_, group)| group.to_owned());
        for item in group.iter().flat_map(|group| group.split([',', '}'])) {
            line.push_str(&format!(" {root}{}", item.trim()));
        }
    }
    line
}

fn simulator_sources() -> impl Iterator<Item = Source> {
    sources("sim").filter(|source| !source.path.starts_with("sim/weaver"))
}

fn crate_folders() -> impl Iterator<Item = PathBuf> {
    let entries =
        ["src", "sim"].into_iter().flat_map(|root| fs::read_dir(root).expect("it exists"));
    let paths = entries.map(|entry| entry.expect("the folder is ours to read").path());
    paths.filter(|path| path.join("lib.rs").exists())
}

/// Whether `name` is a file or a folder below the root, `src`, `sim` or the folder of a crate.
fn exists_in_a_crate(name: &str) -> bool {
    let roots = ["", "src", "sim"].map(PathBuf::from).into_iter().chain(crate_folders());
    roots
        .map(|root| root.join(name))
        .any(|path| path.exists() || path.with_extension("rs").exists())
}

fn all_sources() -> impl Iterator<Item = Source> {
    ["src", "sim", "tests", "fuzz", "ci"].into_iter().flat_map(sources)
}

fn sources(root: &str) -> impl Iterator<Item = Source> {
    let mut found = Vec::new();
    walk(Path::new(root), &mut found);
    found.sort();
    found.into_iter().map(|path| {
        let text = fs::read_to_string(&path).expect("our sources are text");
        Source { path, text }
    })
}

fn walk(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("the folders of this list stand in the repository") {
        let path = entry.expect("the folder is ours to read").path();
        if path.is_dir() && !path.ends_with("target") && !path.ends_with("node_modules") {
            walk(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}
