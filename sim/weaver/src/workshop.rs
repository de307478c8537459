//! Where mutants are made: one copy of the tree and one build directory for all of them, so that
//! only what a patch touches is compiled again.
//!
//! That directory is not the one of `cargo sim`. Cargo names a crate's files by its path within the
//! workspace, so there it would take the copy's crates for those of the repository.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::generated::{Changes, key};
use crate::patch::{PATCHES_DIR, Patch};
use crate::weave::{Numbered, Woven};
use crate::{at_path, compiler};

/// The names of the packages, and of their programs.
pub const BROKER: &str = "ottla";
pub const SIMULATOR: &str = "ottla-sim";

/// Tells the tests in the copy where the original is.
pub const REPOSITORY_VARIABLE: &str = "OTTLA_WOVEN_FROM";

/// Below the repository.
const WORKSHOP_DIR: &str = "target/mutants";

/// Lines of the compiler's words that are shown when it refuses.
const COMPLAINT_LINES: usize = 40;

/// What is made of the copy. All that generate code share one build of the library.
#[derive(Clone, Copy)]
pub enum Goal {
    Check,
    Simulator,
    /// The simulator and the broker.
    Programs,
    /// Those of the simulator and of the weaver.
    Tests,
}

/// What the compiler made of the copy.
pub(crate) enum Build {
    Done,
    /// The places in the source that it complains of, and its words.
    Refused {
        places: Vec<compiler::Place>,
        text: String,
    },
}

pub struct Workshop {
    repository: PathBuf,
    /// Absolute: the compiler works in the copy.
    dir: PathBuf,
    /// `None`: those that were kept.
    features: Option<String>,
}

impl Workshop {
    /// That of the repository in the current directory.
    pub fn open() -> Result<Workshop, String> {
        Workshop::open_at(Path::new("."), Path::new(WORKSHOP_DIR))
    }

    pub fn open_at(repository: &Path, dir: &Path) -> Result<Workshop, String> {
        if !repository.join(PATCHES_DIR).is_dir() {
            return Err(format!("there is no {PATCHES_DIR}: run this at the repository's root"));
        }

        let opened = || {
            fs::create_dir_all(dir.join("tree"))?;
            fs::create_dir_all(dir.join("runs"))?;
            fs::canonicalize(dir)
        };
        let dir = opened().map_err(|error| format!("no place for mutants: {error}"))?;
        Ok(Workshop { repository: repository.to_path_buf(), dir, features: None })
    }

    /// Whoever weaves or builds holds this lock, until the file is dropped.
    pub fn lock(&self) -> Result<fs::File, String> {
        let path = self.dir.join("lock");
        let file = fs::File::create(&path).map_err(at_path(&path))?;
        if file.try_lock().is_err() {
            eprintln!("waiting for another build in {}", self.dir.display());
            file.lock().map_err(at_path(&path))?;
        }
        Ok(file)
    }

    /// Sets the features of the broker, with commas or spaces between them.
    pub fn set_features(&mut self, features: &str) {
        self.features = Some(features.to_string());
    }

    /// Makes them the default of later builds, which would else compile the library again.
    pub fn keep_features(&self) -> Result<(), String> {
        write(&self.dir.join("features"), self.features().as_bytes())
    }

    fn features(&self) -> String {
        let kept = || fs::read_to_string(self.dir.join("features")).unwrap_or_default();
        self.features.clone().unwrap_or_else(kept)
    }

    /// The numbers of the changes that the compiler has refused in an earlier build.
    pub fn refused_in(&self, changes: &Changes) -> BTreeSet<u32> {
        let kept = fs::read_to_string(self.dir.join("refused")).unwrap_or_default();
        let is_kept = |each: &&Numbered| {
            let name = key(&each.path, &each.change);
            kept.lines().any(|line| line == name)
        };
        changes.all.iter().filter(is_kept).map(|each| each.number).collect()
    }

    pub(crate) fn keep_refused(
        &self,
        changes: &Changes,
        numbers: &BTreeSet<u32>,
    ) -> Result<(), String> {
        let refused = changes.all.iter().filter(|each| numbers.contains(&each.number));
        let lines = refused.map(|each| key(&each.path, &each.change) + "\n");
        write(&self.dir.join("refused"), String::from_iter(lines).as_bytes())
    }

    /// Where `cargo weave` leaves the programs.
    pub fn bin(&self) -> PathBuf {
        self.dir.join("bin")
    }

    /// A program as the last build has left it.
    pub fn built(&self, name: &str) -> PathBuf {
        self.dir.join("build/sim").join(name)
    }

    /// Where the runs of a mutant leave their remains.
    pub fn runs(&self) -> PathBuf {
        self.dir.join("runs")
    }

    /// The copy.
    pub fn tree(&self) -> PathBuf {
        self.dir.join("tree")
    }

    /// Builds the simulator around the broker as `patch` makes it. It takes the lock itself.
    pub fn build(&self, patch: &str) -> Result<PathBuf, String> {
        let _lock = self.lock()?;
        self.restore(&BTreeMap::new())?;
        self.apply(patch, &self.tree())?;
        if let Build::Refused { text, .. } = self.compile(Goal::Simulator)? {
            return Err(format!("it does not compile:\n{text}"));
        }

        let program = self.runs().join("patched-simulator");
        install(&self.built(SIMULATOR), &program)?;
        Ok(program)
    }

    /// Compiles the copy as it is.
    pub(crate) fn compile(&self, goal: Goal) -> Result<Build, String> {
        let mut cargo = self.cargo_for(goal);
        if let Goal::Tests = goal {
            cargo.arg("--no-run");
        }
        cargo.args(["--message-format", "json"]).stderr(Stdio::inherit());
        let output = cargo.output().map_err(|error| format!("cargo does not run: {error}"))?;
        if output.status.success() {
            return Ok(Build::Done);
        }

        let (places, text) = compiler::errors(&output.stdout);
        match text.is_empty() {
            // Cargo itself refuses, and has said why.
            true => Err(format!("cargo failed in {}", self.tree().display())),
            false => Ok(Build::Refused { places, text: first_lines(&text) }),
        }
    }

    /// Runs what `Goal::Tests` has built.
    pub fn run_tests(&self, arguments: &[String]) -> Result<(), String> {
        let repository = fs::canonicalize(&self.repository).map_err(at_path(&self.repository))?;
        let mut cargo = self.cargo_for(Goal::Tests);
        cargo.env(REPOSITORY_VARIABLE, repository).arg("--").args(arguments);

        let status = cargo.status().map_err(|error| format!("cargo does not run: {error}"))?;
        if status.success() { Ok(()) } else { Err("a test failed".to_string()) }
    }

    /// The files of `src/` that `patch` changes, as it makes them. The copy is not touched.
    pub(crate) fn patched(&self, patch: &str) -> Result<BTreeMap<String, String>, String> {
        let scratch = self.dir.join("scratch");
        if scratch.exists() {
            fs::remove_dir_all(&scratch).map_err(at_path(&scratch))?;
        }
        fs::create_dir(&scratch).map_err(at_path(&scratch))?;

        let paths = patch.lines().filter_map(|line| line.strip_prefix("+++ b/"));
        let paths: Vec<&str> = paths.map(str::trim_end).collect();
        for path in &paths {
            if !path.starts_with("src/") || !path.ends_with(".rs") || path.contains("..") {
                return Err(format!("{path} is no Rust file of src/"));
            }
            write(&scratch.join(path), &self.read(path)?)?;
        }
        self.apply(patch, &scratch)?;

        let mut files = BTreeMap::new();
        for path in paths {
            let text = fs::read_to_string(scratch.join(path)).map_err(at_path(path))?;
            files.insert(path.to_string(), text);
        }
        Ok(files)
    }

    fn cargo_for(&self, goal: Goal) -> Command {
        let mut cargo = match goal {
            Goal::Check => self.cargo("check", "build"),
            Goal::Simulator | Goal::Programs => self.cargo("build", "build"),
            Goal::Tests => self.cargo("test", "build"),
        };
        cargo.args(["--config", "sim/cargo-sim.toml", "-p", SIMULATOR]);
        match goal {
            Goal::Check => cargo.args(["--profile", "dev"]),
            Goal::Simulator => cargo.args(["--profile", "sim"]),
            Goal::Programs => cargo.args(["--profile", "sim", "-p", BROKER]),
            Goal::Tests => cargo
                .args(["--profile", "sim", "-p", "ottla-sim*", "-p", "ottla-weaver"])
                .args(["--config", "sim/cargo-test.toml", "--no-fail-fast"]),
        };

        // The simulator alone leaves these out, and would not share its build with the broker.
        cargo.arg("--features").arg(format!("{BROKER}/default"));
        for feature in self.features().split([',', ' ']).filter(|name| !name.is_empty()) {
            cargo.arg("--features").arg(format!("{BROKER}/{feature}"));
        }
        cargo
    }

    fn cargo(&self, verb: &str, target: &str) -> Command {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or("cargo".into()));
        cargo.current_dir(self.tree());
        cargo.args([verb, "--target-dir"]).arg(self.dir.join(target));
        cargo.env("CARGO_BUILD_BUILD_DIR", self.dir.join(target));

        // `cargo run` sets these for its program. The build script of ring watches them, so each
        // other caller would compile it again, and the broker with it.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                cargo.env_remove(&name);
            }
        }
        cargo
    }

    fn apply(&self, patch: &str, dir: &Path) -> Result<(), String> {
        let mut git = Command::new("git");
        // The copy lies inside a repository, whose paths are not meant.
        git.current_dir(dir).env("GIT_CEILING_DIRECTORIES", &self.dir);
        git.args(["apply", "--whitespace=nowarn", "-"]);
        git.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let applied = git.spawn().and_then(|mut child| {
            let mut stdin = child.stdin.take().expect("it was asked for");
            stdin.write_all(patch.as_bytes())?;
            drop(stdin);
            child.wait_with_output()
        });
        let output = applied.map_err(|error| format!("git does not run: {error}"))?;
        succeeded(&output).map_err(|why| format!("the patch no longer applies:\n{why}"))
    }

    /// Makes the copy what the repository is now, but for the `woven` files. It writes only what
    /// differs: everything else counts as built.
    pub(crate) fn restore(&self, woven: &BTreeMap<String, Woven>) -> Result<(), String> {
        let mut wanted = self.list(&[])?;
        wanted.extend(woven.keys().cloned());

        let tree = self.tree();
        for path in files_below(&tree).map_err(at_path(&tree))? {
            let within = path.strip_prefix(&tree).expect("found below it");
            if !wanted.contains(&*within.to_string_lossy()) {
                fs::remove_file(&path).map_err(at_path(&path))?;
            }
        }

        for path in &wanted {
            match woven.get(path) {
                Some(file) => write(&tree.join(path), file.text.as_bytes())?,
                None => write(&tree.join(path), &self.read(path)?)?,
            }
        }
        Ok(())
    }

    /// The files of the repository that git does not ignore: those `within` some paths, or else all.
    pub(crate) fn list(&self, within: &[&str]) -> Result<BTreeSet<String>, String> {
        let mut git = Command::new("git");
        git.current_dir(&self.repository);
        git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).args(within);
        let output = git.output().map_err(|error| format!("git does not run: {error}"))?;
        succeeded(&output).map_err(|why| format!("git cannot list the files: {why}"))?;

        let listed = String::from_utf8_lossy(&output.stdout);
        let is_there = |path: &&str| self.repository.join(path).is_file();
        Ok(listed.split('\0').filter(is_there).map(str::to_string).collect())
    }

    pub fn patches(&self) -> Result<Vec<Patch>, String> {
        Patch::read_all(&self.repository.join(PATCHES_DIR))
    }

    /// Reads a file of the repository.
    pub(crate) fn read(&self, path: &str) -> Result<Vec<u8>, String> {
        fs::read(self.repository.join(path)).map_err(at_path(path))
    }

    pub fn read_text(&self, path: &str) -> Result<String, String> {
        String::from_utf8(self.read(path)?).map_err(at_path(path))
    }
}

/// Copies a program. The one that it replaces may be running, and then cannot be written to.
pub fn install(built: &Path, path: &Path) -> Result<(), String> {
    let program = fs::read(built).map_err(at_path(built))?;
    if fs::read(path).is_ok_and(|found| found == program) {
        return Ok(());
    }

    let partial = path.with_extension("partial");
    fs::copy(built, &partial).map_err(at_path(&partial))?;
    fs::rename(&partial, path).map_err(at_path(path))
}

/// Replaces a file, unless it says so already: Cargo goes by the time of the last write.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> Result<(), String> {
    if fs::read(path).is_ok_and(|found| found == bytes) {
        return Ok(());
    }
    fs::create_dir_all(path.parent().expect("it is in the workshop")).map_err(at_path(path))?;
    fs::write(path, bytes).map_err(at_path(path))
}

fn succeeded(output: &Output) -> Result<(), String> {
    if output.status.success() {
        return Ok(());
    }
    Err(first_lines(&String::from_utf8_lossy(&output.stderr)))
}

fn first_lines(text: &str) -> String {
    text.lines().take(COMPLAINT_LINES).collect::<Vec<&str>>().join("\n")
}

fn files_below(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut found = vec![];
    for entry in fs::read_dir(dir)? {
        let (path, kind) = entry.and_then(|entry| Ok((entry.path(), entry.file_type()?)))?;
        if kind.is_dir() {
            found.extend(files_below(&path)?);
        } else {
            found.push(path);
        }
    }
    Ok(found)
}
