//! `ottla profile`: clusters by name. A profile is a file of client properties in the user's configuration.
//!
//! The current profile applies only to a command that names no cluster in another way. So its password never goes
//! to the brokers of `-b`.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{self, Path, PathBuf};

use clap::{Args, Subcommand};
use ottla_base::types::cold::ColdSort;
use ottla_config::sources::encoding::{self, Comments};
use ottla_os::private;
use serde::Serialize;

use super::client_properties::{SERVERS, merge};
use super::escape::quoted;
use super::failure::Failure;
use super::refusal::{CONFLICT, NOT_FOUND, Tally};
use super::table::Printer;
use super::{client_properties, config_file, output, session};

/// A profile may name another file of properties, which its own override.
const INCLUDE: &str = "command.config";
const ENDING: &str = ".properties";
const CURRENT_FILE: &str = "current";
const VARIABLE: &str = "OTTLA_PROFILE";
pub const BROKERS_VARIABLE: &str = "OTTLA_BROKERS";
pub const CONFIG_VARIABLE: &str = "OTTLA_COMMAND_CONFIG";
const CLUSTER_VARIABLES: [&str; 2] = [BROKERS_VARIABLE, CONFIG_VARIABLE];

pub const EXAMPLES: &str = "\
Examples:
  ottla profile create prod -b one.example.com:9092 --command-config admin.properties
  ottla topic list --profile prod
  ottla profile use prod

Profiles are files of client properties in ~/.config/ottla/profiles.";

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Save the brokers and the login of a cluster under a name
    #[command(after_help = EXAMPLES)]
    Create(Create),
    /// List the profiles, with their brokers and their files
    #[command(after_help = "Examples:\n  ottla profile list")]
    List {
        /// Print JSON, one object a line
        #[arg(long)]
        json: bool,
    },
    /// Choose the profile for commands that name no cluster
    #[command(after_help = "Examples:\n  ottla profile use prod\n  ottla profile use --none")]
    Use {
        /// The profile
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Go back to localhost:9092
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Delete a profile; the files that it names stay
    #[command(after_help = "Examples:\n  ottla profile delete prod")]
    Delete {
        /// The profile
        name: String,
    },
}

#[derive(Args, Clone, Debug)]
pub struct Create {
    /// The name of the profile
    name: String,
    /// The brokers to connect to first
    #[arg(short, long, value_name = "HOST:PORT,...", aliases = ["bootstrap-servers", "brokers"])]
    bootstrap_server: Option<String>,
    /// A client's properties with TLS and a login; the profile keeps the path, and no copy
    #[arg(long, value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// One such property; it overrides the file
    #[arg(short = 'X', long, value_name = "KEY=VALUE")]
    command_property: Vec<String>,
}

#[derive(Serialize)]
struct Row {
    profile: String,
    current: bool,
    brokers: Option<String>,
    file: String,
}

pub fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Create(create) => create.run(),
        Command::List { json } => list(&mut Printer::new(*json, Box::new(io::stdout()))),
        Command::Use { name, none } => choose(name.as_deref().filter(|_| !none)),
        Command::Delete { name } => {
            let path = existing(name)?;
            if chosen()?.as_ref() == Some(name) {
                write_current("")?;
            }
            fs::remove_file(&path).map_err(|error| unusable(&path, &error))
        }
    }
}

/// A flag ranks above the environment, so `--profile` hides the variables that name a cluster.
/// No other thread may read the environment yet.
pub fn hide_variables(words: &[OsString]) {
    let is_flag = |word: &OsString| word.to_string_lossy().split('=').next() == Some("--profile");

    if words.iter().any(is_flag) {
        for name in CLUSTER_VARIABLES {
            // SAFETY: only the allocator's thread runs beside the caller, and it reads no variable.
            unsafe { env::remove_var(name) };
        }
    }
}

/// The profile for commands that name no cluster.
pub fn current() -> Result<Option<String>, Failure> {
    env::var(VARIABLE).map_or_else(|_| chosen(), |name| Ok(Some(name)))
}

/// A person may have chosen it weeks ago, and be about to delete something.
pub fn announce(name: &str) {
    if io::stderr().is_terminal() {
        output::print_line(&format!("profile {}", quoted(name)));
    }
}

/// The user of two such variables may have forgotten one.
pub fn warn_if_overridden() {
    let is_set = |name: &&str| env::var_os(name).is_some();

    if let Some(other) = CLUSTER_VARIABLES.into_iter().find(is_set).filter(|_| is_set(&VARIABLE)) {
        output::warn(&format!("{VARIABLE} has no effect, because {other} is set"));
    }
}

pub fn read(name: &str) -> Result<BTreeMap<String, String>, Failure> {
    let path = existing(name)?;
    let own = client_properties::read_file("profile", &path)?;
    resolve(own, &path)
}

/// Adds the included file. Without brokers, commands that are meant for this cluster would go to localhost.
fn resolve(
    mut own: BTreeMap<String, String>,
    path: &Path,
) -> Result<BTreeMap<String, String>, Failure> {
    let mut all = BTreeMap::new();
    if let Some(included) = own.remove(INCLUDE) {
        let included = directory()?.join(included.trim());
        merge(&mut all, client_properties::read_file(INCLUDE, &included)?);
    }
    merge(&mut all, own);

    let servers = all.get(SERVERS).ok_or_else(|| "it needs bootstrap.servers=HOST:PORT".to_owned());
    match servers.and_then(|servers| session::brokers(servers)) {
        Ok(_) => Ok(all),
        Err(problem) => {
            Err(Failure::Config(vec![format!("profile {}: {problem}", path.display())]))
        }
    }
}

impl Create {
    fn run(&self) -> Result<(), Failure> {
        let path = file_of(&self.name)?;
        let properties = self.properties()?;
        let text = client_properties::render(&properties)?;
        resolve(properties, &path)?;

        private::create_dir_all(directory()?).map_err(|error| unusable(&path, &error))?;
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(|error| {
            match error.kind() {
                io::ErrorKind::AlreadyExists => {
                    let line = format!(
                        "profile '{}' exists. Edit {}, or delete the profile first",
                        self.name,
                        path.display()
                    );
                    Failure::Request { code: CONFLICT, line }
                }
                _ => unusable(&path, &error),
            }
        })?;

        output::print_line(&format!(
            "Saved. Use it with --profile {0}, or always: ottla profile use {0}",
            self.name
        ));
        Ok(())
    }

    fn properties(&self) -> Result<BTreeMap<String, String>, Failure> {
        let mut properties = client_properties::of_flags(&self.command_property)?;
        if let Some(servers) = &self.bootstrap_server {
            properties.insert(SERVERS.to_owned(), servers.clone());
        }
        if let Some(file) = &self.command_config {
            properties.insert(INCLUDE.to_owned(), file.display().to_string());
        }

        // The profile is used in other directories, too.
        for (key, value) in &mut properties {
            let is_path = key == INCLUDE
                || (key.ends_with(".location") && Path::new(value.as_str()).exists());
            if is_path && let Ok(absolute) = path::absolute(value.as_str()) {
                *value = absolute.display().to_string();
            }
        }
        Ok(properties)
    }
}

fn list(printer: &mut Printer) -> Result<(), Failure> {
    let directory = directory()?;
    let files: Vec<fs::DirEntry> = match fs::read_dir(&directory).and_then(Iterator::collect) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(unusable(&directory, &error)),
    };

    let current = current()?;
    let mut rows = Vec::new();
    let mut tally = Tally::default();
    for file in files {
        let file_name = file.file_name().to_string_lossy().into_owned();
        let Some(name) = file_name.strip_suffix(ENDING).filter(|name| !name.starts_with('.'))
        else {
            continue;
        };

        let properties = read(name);
        rows.push(Row {
            profile: name.to_owned(),
            current: current.as_deref() == Some(name),
            brokers: properties.as_ref().ok().and_then(|all| all.get(SERVERS)).cloned(),
            file: file.path().display().to_string(),
        });
        tally.add(properties.map(drop));
    }

    rows.cold_sort_by(|one, other| one.profile.cmp(&other.profile));
    printer.rows(&["profile", "current", "brokers", "file"], &rows)?;
    tally.finish()
}

fn choose(name: Option<&str>) -> Result<(), Failure> {
    name.map(read).transpose()?;
    write_current(name.unwrap_or_default())?;

    for variable in CLUSTER_VARIABLES.into_iter().chain([VARIABLE]) {
        if env::var_os(variable).is_some() {
            output::warn(&format!("{variable} is set, and ranks above this choice: unset it"));
        }
    }
    Ok(())
}

fn write_current(name: &str) -> Result<(), Failure> {
    let directory = directory()?;
    let written = private::create_dir_all(&directory)
        .and_then(|()| private::write(directory.join(CURRENT_FILE), name));
    written.map_err(|error| unusable(&directory, &error))
}

/// By `profile use`. A service may have no home, or one that it cannot enter.
fn chosen() -> Result<Option<String>, Failure> {
    let file = directory().ok().map(|directory| directory.join(CURRENT_FILE));
    let Some(file) = file.filter(|file| file.exists()) else { return Ok(None) };

    let text = config_file::read(&file)
        .and_then(|bytes| encoding::decode(&bytes, Comments::None).map_err(io::Error::other));
    let name = text.map_err(|error| unusable(&file, &error))?.trim().to_owned();
    Ok((!name.is_empty()).then_some(name))
}

fn existing(name: &str) -> Result<PathBuf, Failure> {
    let path = file_of(name)?;
    if path.try_exists().unwrap_or(true) {
        return Ok(path);
    }

    let line = format!(
        "there is no profile '{name}': {} is missing. See `ottla profile list`",
        path.display()
    );
    Err(Failure::Request { code: NOT_FOUND, line })
}

fn file_of(name: &str) -> Result<PathBuf, Failure> {
    let is_plain = name.chars().all(|letter| letter.is_alphanumeric() || "._-".contains(letter));
    if !is_plain || !name.starts_with(char::is_alphanumeric) {
        let line = format!(
            "{} is no name of a profile: use letters, digits, '.', '_' and '-'",
            quoted(name)
        );
        return Err(Failure::Usage(line));
    }

    Ok(directory()?.join(format!("{name}{ENDING}")))
}

fn directory() -> Result<PathBuf, Failure> {
    let variable =
        |name: &str| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let base = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));

    let missing =
        || Failure::Config(vec!["profiles need the variable HOME or XDG_CONFIG_HOME".to_owned()]);
    Ok(base.ok_or_else(missing)?.join("ottla/profiles"))
}

fn unusable(path: &Path, error: &io::Error) -> Failure {
    Failure::Other(format!("{}: {error}", path.display()))
}
