//! The build script of the package `ottla`: finds out where the binary can read its commit.
//!
//! Whenever the build script runs, the library is compiled again. So in a checkout the script does not watch the
//! commit. It makes the binary include git's reflog of HEAD, and Cargo compiles only the binary when that grows.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// `git archive` replaces the placeholder in this file with the commit: see `.gitattributes`.
const ARCHIVED_COMMIT: &str = "src/version/archived-commit";

fn main() {
    watch("src/version/build.rs");

    if env::var_os("CARGO_FEATURE_CLI").is_some() {
        let out = env::var_os("OUT_DIR").expect("cargo sets it");
        fs::write(Path::new(&out).join("reflog.rs"), reflog_expression())
            .expect("OUT_DIR is writable");
    }
}

/// A Rust expression for the bytes of a reflog, whose last entry names the commit. Empty if that is unknown.
fn reflog_expression() -> String {
    if let Ok(info) = fs::read_to_string(".cargo_vcs_info.json") {
        // A crate from `cargo package`.
        watch(".cargo_vcs_info.json");
        return entry(info.split('"').skip_while(|word| *word != "sha1").nth(2));
    }
    // A repository further up would be another project's.
    if !Path::new(".git").exists() {
        return entry(archived_commit().as_deref());
    }
    let head = git(&["rev-parse", "--verify", "HEAD"]);
    let reflog = git_path("logs/HEAD");
    let text = String::from_utf8_lossy(&fs::read(&reflog).unwrap_or_default()).into_owned();
    let logged = text.lines().next_back().and_then(|line| line.split(' ').nth(1));
    if logged.is_some() && (head.is_none() || head.as_deref() == logged) {
        // The script must run again if the repository is removed. These files hardly ever change.
        let steady = ["description", "config"].map(git_path);
        steady.iter().find(|path| Path::new(path).exists()).inspect(|path| watch(path));
        let root = if Path::new(&reflog).is_absolute() {
            ""
        } else {
            r#"env!("CARGO_MANIFEST_DIR"), "/", "#
        };
        return format!("include_bytes!(concat!({root}{reflog:?}))");
    }
    // Without a reflog, each commit runs the script.
    for name in ["HEAD", "packed-refs", "reftable", "refs/heads"] {
        watch(&git_path(name));
    }
    entry(head.as_deref())
}

/// The commit of a source archive. `None` if the source was copied in another way.
fn archived_commit() -> Option<String> {
    watch(ARCHIVED_COMMIT);

    let commit = fs::read_to_string(ARCHIVED_COMMIT).ok()?.trim().to_owned();
    commit.bytes().all(|digit| digit.is_ascii_hexdigit()).then_some(commit)
}

fn entry(commit: Option<&str>) -> String {
    let line = commit.map(|commit| format!("0 {commit}\n")).unwrap_or_default();
    format!("{line:?}.as_bytes()")
}

/// Cargo would run the script in every build for a file that does not exist.
fn watch(path: &str) {
    if Path::new(path).exists() {
        println!("cargo::rerun-if-changed={path}");
    }
}

fn git_path(name: &str) -> String {
    git(&["rev-parse", "--git-path", name]).unwrap_or_else(|| format!(".git/{name}"))
}

/// `None` if git fails or is not installed.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
