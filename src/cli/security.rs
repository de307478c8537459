//! `ottla security init`: an authority, certificates and options for the nodes, and an administrator.
//!
//! Clients log in by SCRAM over TLS. Nodes know each other by their certificates, on listeners of their own.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use ottla_base::types::Uuid;
use ottla_base::types::address::format_address;
use ottla_config::config::authorizer::STANDARD_AUTHORIZER;
use ottla_config::config::listener::parse_address;
use ottla_config::security::sasl::scram::{self, Hash};

use self::authority::Authority;
use super::escape::quoted;
use super::failure::Failure;
use super::output;

mod authority;

pub const EXAMPLES: &str = "\
Examples:
  ottla security init                              one node on this machine
  ottla security init --node a.example.com --node b.example.com --node c.example.com

Run it again with the same flags to renew the certificates of the nodes. Copy each node.pem to its
machine, and send the node SIGHUP. The authority, the administrator and the options stay as they are.";

const ADMIN: &str = "admin";
const ITERATIONS: u32 = 4096;
const CLIENT_PORT: u16 = 9092;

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
    /// The value of `initial.scram.users`.
    first_users: String,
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
    let bootstrap =
        Vec::from_iter(nodes.iter().map(|(host, port)| format_address(host, *port))).join(",");
    let setup = Setup::open(&init.dir, &bootstrap)?;
    let cluster_id = setup.kept("cluster.id", || Ok(Uuid::random(rand::random).to_string()))?;
    let (dir, mut steps) = (init.dir.display(), String::new());
    for (id, (host, _)) in (1..).zip(&nodes) {
        let here = setup.issue(id, host, init.days)?;
        let is_local = host == "localhost" || host.starts_with("127.");
        let there = init
            .config_dir
            .clone()
            .unwrap_or_else(|| if is_local { here.clone() } else { "/etc/ottla".into() });
        let data_dir = if there == here { here.join("data") } else { "/var/lib/ottla".into() };
        let command = format!(
            "ottla --config {} --cluster-id={cluster_id}",
            there.join("server.properties").display()
        );
        let options = [node_options(id, &nodes, &data_dir), setup.options(&there)].concat();
        let text = format!("# Node {id}. It is started with: {command}\n{}", properties(&options));
        setup.kept(&format!("node{id}/server.properties"), || Ok(text))?;
        if there != here {
            steps +=
                &format!("  copy {dir}/node{id} to {host} as {}, and there:\n", there.display());
        }
        steps += &format!("  {command}\n");
    }
    output::print_data(&format!(
        "Wrote {dir}. Whoever has its ca.key or admin.properties may do everything.\nStart the nodes:\n{steps}\
         Then:\n  ottla cluster describe --command-config {dir}/admin.properties"
    ))
}

fn node_options(
    id: usize,
    nodes: &[(String, u16)],
    data_dir: &Path,
) -> Vec<(&'static str, String)> {
    let (host, port) = &nodes[id - 1];
    let listeners = |host: &str| {
        let named = [("CLIENT", 0), ("CONTROLLER", 1), ("INTERNAL", 2)];
        named
            .map(|(name, more)| format!("{name}://{}", format_address(host, port + more)))
            .join(",")
    };
    let voters = (1..)
        .zip(nodes)
        .map(|(id, (host, port))| format!("{id}@{}", format_address(host, port + 1)));
    let is_local = host == "localhost" || host.starts_with("127.");
    let own = [
        ("process.roles", "broker,controller".to_owned()),
        ("node.id", id.to_string()),
        ("listeners", listeners(if is_local { host } else { "" })),
        ("advertised.listeners", listeners(host)),
        ("controller.listener.names", "CONTROLLER".to_owned()),
        ("controller.quorum.voters", Vec::from_iter(voters).join(",")),
        ("log.dirs", data_dir.display().to_string()),
    ];
    own.into_iter().chain(replication_options(nodes.len())).collect()
}

/// With three replicas, one node may fail, and each write still has two copies.
pub fn replication_options(nodes: usize) -> [(&'static str, String); 8] {
    let replicas = nodes.min(3);
    let in_sync = if replicas == 3 { 2 } else { 1 };
    [
        ("default.replication.factor", replicas),
        ("min.insync.replicas", in_sync),
        ("offsets.topic.replication.factor", replicas),
        ("transaction.state.log.replication.factor", replicas),
        ("transaction.state.log.min.isr", in_sync),
        ("share.coordinator.state.topic.replication.factor", replicas),
        ("share.coordinator.state.topic.min.isr", in_sync),
        (ottla_config::config::schemas::REPLICATION_FACTOR, replicas),
    ]
    .map(|(name, value)| (name, value.to_string()))
}

impl Setup {
    /// Makes what `dir` lacks. `bootstrap` goes into the properties of the administrator.
    pub fn open(dir: &Path, bootstrap: &str) -> Result<Setup, Failure> {
        let dir = create_dir(dir)?;
        let key = kept(&dir.join("ca.key"), authority::new_key)?;
        let certificate = kept(&dir.join("ca.pem"), || authority::self_signed(&key))?;
        let password = kept(&dir.join("admin.password"), || Ok(scram::random_text(rand::random)))?;
        let (salt, hash) = (scram::random_text(rand::random), Hash::Sha512);
        let salted = STANDARD
            .encode(hash.stretch(password.as_bytes(), salt.as_bytes(), ITERATIONS).expose());
        let salt = STANDARD.encode(salt);
        let first_users =
            format!("{}=[name={ADMIN},salt={salt},saltedpassword={salted}]", hash.name());
        let login = format!(
            "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"{ADMIN}\" password=\"{password}\";"
        );
        let common = [
            ("bootstrap.servers", bootstrap.to_owned()),
            ("security.protocol", "SASL_SSL".to_owned()),
            ("sasl.mechanism", hash.name().to_owned()),
        ];
        let java = [
            ("sasl.jaas.config", login),
            ("ssl.truststore.type", "PEM".to_owned()),
            ("ssl.truststore.certificates", certificate.replace('\n', " ")),
        ];
        let librdkafka = [
            ("sasl.username", ADMIN.to_owned()),
            ("sasl.password", password),
            ("ssl.ca.location", dir.join("ca.pem").display().to_string()),
        ];
        write(&dir.join("admin.properties"), &properties(&[&common[..], &java].concat()))?;
        write(
            &dir.join("admin.librdkafka.conf"),
            &properties(&[&common[..], &librdkafka].concat()),
        )?;
        Ok(Setup { authority: Authority::open(&key, &certificate)?, dir, first_users })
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
            ("initial.scram.users", &self.first_users),
        ];
        fixed.map(|(name, value)| (name, value.to_owned())).to_vec()
    }

    fn kept(
        &self,
        name: &str,
        make: impl FnOnce() -> Result<String, Failure>,
    ) -> Result<String, Failure> {
        kept(&self.dir.join(name), make)
    }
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
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let text = make()?;
            write(path, &text).map(|()| text)?
        }
        read => read.map_err(failed("read", path))?,
    };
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
