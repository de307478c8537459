//! `ottla security init`: an authority, certificates and options for the nodes, an administrator, and
//! an account for Prometheus.
//!
//! Clients log in by SCRAM over TLS. Nodes know each other by their certificates, on listeners of their own.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use ottla_base::text::address::format_address;
use ottla_base::text::shell;
use ottla_base::types::Uuid;
use ottla_commands::escape::quoted;
use ottla_commands::failure::Failure;
use ottla_commands::output;
use ottla_config::sources::encoding::{self, Comments};
use ottla_config::values::authorizer::STANDARD_AUTHORIZER;
use ottla_config::values::listener::parse_address;
use ottla_config::values::replicas::FULL_FACTOR;
use ottla_security::sasl::scram::{self, Hash};

use self::authority::Authority;
use self::members::{Members, Quorum};

mod authority;
mod members;

pub const EXAMPLES: &str = "\
Examples:
  ottla security init                              one node on this machine
  ottla security init --node a.example.com --node b.example.com --node c.example.com

Run it again in the same place, with the same flags, to renew the certificates. Then copy each
node.pem to its machine; the node notices it. A further --node at the end adds a broker. The
authority, the administrator and the options of the existing nodes stay as they are.";

const ADMIN: &str = "admin";
/// This user has no ACLs, and `metrics.readers` lets it read the metrics.
const METRICS_USER: &str = "metrics";
const ADMIN_FILE: &str = "admin.properties";
const HASH: Hash = Hash::Sha512;
const ITERATIONS: u32 = 4096;
const CLIENT_PORT: u16 = 9092;

/// The host of a node, and its port for clients.
type Address = (String, u16);

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Make an authority, a directory for each node, and the properties of an administrator
    #[command(after_help = EXAMPLES)]
    Init(Init),
}

#[derive(Args, Clone, Debug)]
pub struct Init {
    /// The address of each node, as clients and nodes reach it; it also uses the next two ports [default: localhost:9092]
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = address)]
    node: Vec<(String, u16)>,
    /// Where the files are written
    #[arg(long, value_name = "DIR", default_value = "security")]
    dir: PathBuf,
    /// Where each machine will have the directory of its node [default: /etc/ottla; here for localhost]
    #[arg(long, value_name = "DIR")]
    config_dir: Option<PathBuf>,
    /// How long the certificates of the nodes are valid
    #[arg(long, value_name = "N", default_value_t = 730, value_parser = clap::value_parser!(u16).range(1..=3650))]
    days: u16,
}

/// The files in the directory of `security init`.
pub struct Setup {
    dir: PathBuf,
    authority: Authority,
    /// `None` if the administrator's password was taken out of the directory of a cluster.
    password: Option<String>,
    /// The value of `initial.scram.users`, with one salt for all nodes.
    first_users: Option<String>,
}

fn address(text: &str) -> Result<(String, u16), String> {
    let with_port = parse_address(text).is_some().then(|| text.to_owned());
    let with_port = with_port.unwrap_or_else(|| format!("{text}:{CLIENT_PORT}"));
    let found = parse_address(&with_port).filter(|(_, port)| *port < u16::MAX - 1);
    found
        .map(|(host, port)| (host.to_owned(), port))
        .ok_or_else(|| format!("{} is not HOST or HOST:PORT", quoted(text)))
}

pub fn run(Command::Init(init): &Command) -> Result<(), Failure> {
    let nodes = nodes_of(init)?;
    let members = Members::read(&init.dir)?;
    let quorum = members.admit(&nodes)?;
    let has_authority = init.dir.join("ca.pem").exists();
    let setup = Setup::open(&init.dir, members.is_empty())?;
    let cluster_id =
        kept(&setup.dir.join("cluster.id"), || Ok(Uuid::random(rand::random).to_string()))?;

    let dir = init.dir.display();
    let mut renewals = String::new();
    let mut starts = String::new();
    for (id, node) in (1..).zip(&nodes) {
        let host = &node.0;
        let here = setup.issue(id, host, init.days)?;
        let usual = if is_local(host) { here.clone() } else { "/etc/ottla".into() };
        let there = init.config_dir.clone().unwrap_or(usual);
        if members.has(id) {
            renewals += &format!("  {dir}/node{id}/node.pem for {host}\n");
            continue;
        }

        let data_dir = if there == here { here.join("data") } else { "/var/lib/ottla".into() };
        let command = format!(
            "ottla {} --cluster-id={cluster_id}",
            shell::flag("--config", &there.join("server.properties").to_string_lossy())
        );
        let options = [node_options(id, node, &quorum, &data_dir), setup.options(&there)].concat();
        let text = format!("# Node {id}. Its first start is: {command}\n{}", properties(&options));
        write(&here.join("server.properties"), &text)?;

        if there != here {
            starts +=
                &format!("  copy {dir}/node{id} to {host} as {}, and there:\n", there.display());
        }
        starts += &format!("  {command}\n");
    }

    // The operator may have put a new password into these files.
    for (name, text) in setup.admin_files(&bootstrap(&nodes)) {
        if !setup.dir.join(name).exists() {
            write(&setup.dir.join(name), &text)?;
        }
    }

    warn_of_foreign_voters(&members.foreign_voters(&quorum), &init.dir);

    if !starts.is_empty() {
        warn_of_few_replicas(&members.with_fewer_replicas(nodes.len().min(FULL_FACTOR)), &init.dir);
    }

    let voters = quorum.entries.len();
    if !starts.is_empty() && quorum.voter(1).is_some() && voters < nodes.len().min(3) {
        output::warn(&format!(
            "the cluster keeps its {voters} controller(s), so one \
             failed node can stop it. If it has never run, remove {dir} and repeat this command"
        ));
    }

    let mut report = if members.is_empty() {
        let authority = if has_authority { "its existing" } else { "a NEW" };
        format!(
            "Wrote {dir} for a NEW cluster, with {authority} certificate authority. To renew or to \
             grow a cluster, use the directory of that cluster instead.\n\
             Whoever has ca.key or {ADMIN_FILE} may do everything.\n"
        )
    } else {
        format!("Kept the authority and the controllers of cluster {cluster_id}.\n")
    };
    if !renewals.is_empty() {
        report += &format!("Renewed these certificates. Copy each over its node's:\n{renewals}");
    }
    if !starts.is_empty() {
        report += &format!("Start the nodes:\n{starts}");
        report +=
            "Leave out --cluster-id at later starts, so that a missing volume is not formatted.\n";
    }
    let admin_file = shell::flag("--command-config", &format!("{dir}/{ADMIN_FILE}"));
    output::print_data(&format!("{report}Then:\n  ottla cluster describe {admin_file}"))
}

fn nodes_of(init: &Init) -> Result<Vec<Address>, Failure> {
    let nodes = if init.node.is_empty() {
        vec![("localhost".to_owned(), CLIENT_PORT)]
    } else {
        init.node.clone()
    };
    for (nth, (host, port)) in nodes.iter().enumerate() {
        if nodes[..nth].iter().any(|(other, at)| other == host && at.abs_diff(*port) < 3) {
            return Err(Failure::Usage(format!(
                "--node {host}:{port}: each node needs three ports of its own"
            )));
        }
    }

    Ok(nodes)
}

fn warn_of_foreign_voters(ids: &[usize], dir: &Path) {
    let dir = dir.display();
    for id in ids {
        output::warn(&format!(
            "the options of node {id} name other voters than those of the first nodes, so the \
             cluster can split. Remove {dir}/node{id}/server.properties, run this command again, \
             and restart that node with the new file"
        ));
    }
}

fn warn_of_few_replicas(ids: &[usize], dir: &Path) {
    let dir = dir.display();
    for id in ids {
        output::warn(&format!(
            "{dir}/node{id}/server.properties keeps new topics at fewer replicas than this cluster \
             could give them. Remove its options for replication factors and for minimums of \
             in-sync replicas, and restart that node before you start the new ones"
        ));
    }
}

fn is_local(host: &str) -> bool {
    host == "localhost" || host.starts_with("127.")
}

fn bootstrap(nodes: &[Address]) -> String {
    Vec::from_iter(nodes.iter().map(|(host, port)| format_address(host, *port))).join(",")
}

fn node_options(
    id: usize,
    (host, port): &Address,
    quorum: &Quorum,
    data_dir: &Path,
) -> Vec<(&'static str, String)> {
    let is_voter = quorum.voter(id).is_some();
    let listeners = |host: &str| {
        let named = [("CLIENT", 0), ("CONTROLLER", 1), ("INTERNAL", 2)].into_iter();
        let open = named.filter(|(name, _)| is_voter || *name != "CONTROLLER");
        let urls =
            open.map(|(name, more)| format!("{name}://{}", format_address(host, port + more)));
        Vec::from_iter(urls).join(",")
    };

    let own = [
        ("process.roles", if is_voter { "broker,controller" } else { "broker" }.to_owned()),
        ("node.id", id.to_string()),
        ("listeners", listeners(if is_local(host) { host } else { "" })),
        ("advertised.listeners", listeners(host)),
        ("controller.listener.names", "CONTROLLER".to_owned()),
        (quorum.key, quorum.entries.join(",")),
        ("log.dirs", data_dir.display().to_string()),
    ];
    own.into()
}

impl Setup {
    /// For `ottla dev`, whose ports may change at each start. Makes what `dir` lacks, and writes the
    /// administrator's properties with `bootstrap`.
    pub fn for_development(dir: &Path, bootstrap: &str) -> Result<Setup, Failure> {
        let setup = Setup::open(dir, true)?;
        for (name, text) in setup.admin_files(bootstrap) {
            write(&setup.dir.join(name), &text)?;
        }
        Ok(setup)
    }

    /// Makes the authority if `dir` lacks it. A cluster that exists would not know a new password.
    fn open(dir: &Path, may_make_password: bool) -> Result<Setup, Failure> {
        let dir = create_dir(dir)?;
        let key = kept(&dir.join("ca.key"), authority::new_key)?;
        let certificate = kept(&dir.join("ca.pem"), || authority::self_signed(&key))?;
        let authority = Authority::open(&key, &certificate)?;

        let password_of = |user: &str| {
            let path = dir.join(format!("{user}.password"));
            let is_wanted = may_make_password || path.exists();
            is_wanted.then(|| kept(&path, || Ok(scram::random_text(rand::random)))).transpose()
        };
        let password = password_of(ADMIN)?;
        let metrics_password = password_of(METRICS_USER)?;

        let first_users = password.as_deref().map(|password| {
            let of_metrics = metrics_password.map(|password| first_user(METRICS_USER, &password));
            Vec::from_iter([first_user(ADMIN, password)].into_iter().chain(of_metrics)).join(";")
        });
        Ok(Setup { dir, authority, password, first_users })
    }

    /// The texts of the administrator's client properties, by file name.
    fn admin_files(&self, bootstrap: &str) -> BTreeMap<&'static str, String> {
        let Some(password) = &self.password else { return BTreeMap::new() };
        let escaped = password.replace('\\', "\\\\").replace('"', "\\\"");
        let login = format!(
            "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"{ADMIN}\" password=\"{escaped}\";"
        );
        let common = [
            ("bootstrap.servers", bootstrap.to_owned()),
            ("security.protocol", "SASL_SSL".to_owned()),
            ("sasl.mechanism", HASH.name().to_owned()),
        ];
        let java = [
            ("sasl.jaas.config", login),
            ("ssl.truststore.type", "PEM".to_owned()),
            ("ssl.truststore.certificates", self.authority.certificate().replace('\n', " ")),
        ];
        let librdkafka = [
            ("sasl.username", ADMIN.to_owned()),
            ("sasl.password", password.clone()),
            ("ssl.ca.location", self.dir.join("ca.pem").display().to_string()),
        ];

        // The files of librdkafka have no escapes.
        let lines = common.iter().chain(&librdkafka).map(|(key, value)| format!("{key}={value}\n"));
        BTreeMap::from([
            (ADMIN_FILE, properties(&[&common[..], &java].concat())),
            ("admin.librdkafka.conf", String::from_iter(lines)),
        ])
    }

    /// Writes a new key and certificate for a node, and returns their directory.
    pub fn issue(&self, id: usize, host: &str, days: u16) -> Result<PathBuf, Failure> {
        let dir = create_dir(&self.dir.join(format!("node{id}")))?;
        write(&dir.join("node.pem"), &self.authority.issue(&format!("node{id}"), host, days)?)?;
        write(&dir.join("ca.pem"), self.authority.certificate())?;
        Ok(dir)
    }

    /// The options that secure a node with the listeners CLIENT, CONTROLLER and INTERNAL. `dir` has its stores.
    pub fn options(&self, dir: &Path) -> Vec<(&'static str, String)> {
        let fixed = [
            ("listener.security.protocol.map", "CLIENT:SASL_SSL,CONTROLLER:SSL,INTERNAL:SSL"),
            ("inter.broker.listener.name", "INTERNAL"),
            ("ssl.keystore.type", "PEM"),
            ("ssl.keystore.location", &dir.join("node.pem").display().to_string()),
            ("ssl.truststore.type", "PEM"),
            ("ssl.truststore.location", &dir.join("ca.pem").display().to_string()),
            // A listener with a login does not read this key.
            ("ssl.client.auth", "required"),
            (
                "ssl.principal.mapping.rules",
                &format!("RULE:^CN=[^,]*,OU={0}$/{0}/,DEFAULT", authority::NODES),
            ),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-512,SCRAM-SHA-256"),
            ("authorizer.class.name", STANDARD_AUTHORIZER),
            ("super.users", &format!("User:{ADMIN};User:{}", authority::NODES)),
            ("metrics.readers", &format!("User:{METRICS_USER}")),
        ];

        let users = self.first_users.clone().map(|users| ("initial.scram.users", users));
        fixed.into_iter().map(|(name, value)| (name, value.to_owned())).chain(users).collect()
    }
}

/// A user, as `initial.scram.users` names it without showing the password.
fn first_user(name: &str, password: &str) -> String {
    let salt = scram::random_text(rand::random);
    let salted = HASH.stretch(password.as_bytes(), salt.as_bytes(), ITERATIONS);
    let salted = STANDARD.encode(salted.expose());
    let salt = STANDARD.encode(salt);
    format!("{}=[name={name},salt={salt},saltedpassword={salted}]", HASH.name())
}

pub fn properties(options: &[(&str, String)]) -> String {
    options
        .iter()
        .map(|(name, value)| format!("{name}={}\n", value.replace('\\', "\\\\")))
        .collect()
}

fn failed(what: &str, path: &Path) -> impl Fn(io::Error) -> Failure {
    let place = format!("cannot {what} {}", path.display());
    move |error| Failure::Disk(format!("{place}: {error}"))
}

/// Returns its absolute path.
fn create_dir(dir: &Path) -> Result<PathBuf, Failure> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed("create", dir))?;
    dir.canonicalize().map_err(failed("find", dir))
}

/// The text of a file, which is made if it is not there.
fn kept(path: &Path, make: impl FnOnce() -> Result<String, Failure>) -> Result<String, Failure> {
    let text = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let text = make()?;
            write(path, &text).map(|()| text)?
        }
        read => encoding::decode(&read.map_err(failed("read", path))?, Comments::None)
            .map_err(|error| Failure::Config(vec![format!("{}: {error}", path.display())]))?,
    };

    // A shell leaves an empty file when the command before `>` fails.
    if text.trim().is_empty() {
        let line = format!("{} is empty: write its content again", path.display());
        return Err(Failure::Config(vec![line]));
    }
    Ok(text.trim().to_owned())
}

/// Replaces the file in one step, because a node may read it at any time. Only its owner may read it.
fn write(path: &Path, text: &str) -> Result<(), Failure> {
    let unfinished = path.with_extension("tmp");
    let written = || {
        let mut file = fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&unfinished)?;
        writeln!(file, "{}", text.trim_end())?;
        file.sync_all()?;
        fs::rename(&unfinished, path)
    };
    written().map_err(failed("write", path))
}
