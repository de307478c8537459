//! The common part of commands that send requests to brokers: their flags, a client, and the output.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::parser::ValueSource;
use clap::{Arg, Args, Command};
use ottla_admin::Admin;
use ottla_client::pool::Address;
use ottla_client::{Client, ClientOptions};
use ottla_config::values::listener::parse_address;
use ottla_config::values::unit::duration;
use ottla_os::TokioEnv;
use ottla_protocol::wire::Request;
use tokio::runtime::Runtime;

use super::client_properties;
use super::escape::quoted;
use super::failure::Failure;
use super::refusal::OrFail;
use super::registry::properties::RegistryProperties;
use super::table::Printer;

const PORT: u16 = 9092;
const OBSERVER_CLIENT_ID: &str = "ottla-client-list";

#[derive(Args, Clone, Debug)]
pub struct Flags {
    /// The brokers to connect to first; the first one that responds is used [default: localhost:9092]
    #[arg(short, long, global = true, value_name = "HOST:PORT,...", env = "OTTLA_BROKERS")]
    #[arg(value_parser = BrokersParser, help_heading = "Connection")]
    #[arg(aliases = ["bootstrap-servers", "brokers"])]
    pub bootstrap_server: Option<Brokers>,
    /// A client's properties with TLS and a login, in the keys of Java or librdkafka
    #[arg(long, global = true, value_name = "FILE", env = "OTTLA_COMMAND_CONFIG")]
    #[arg(help_heading = "Connection", aliases = ["producer.config", "consumer.config"])]
    pub command_config: Option<PathBuf>,
    /// One such property; it overrides the file
    #[arg(short = 'X', long, global = true, value_name = "KEY=VALUE", help_heading = "Connection")]
    pub command_property: Vec<String>,
    /// A saved cluster; see `ottla profile` [env: OTTLA_PROFILE]
    #[arg(long, global = true, value_name = "NAME", help_heading = "Connection")]
    pub profile: Option<String>,
    /// How long to wait for a response, and to retry a request
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration)]
    #[arg(default_value = "30s", help_heading = "Connection")]
    pub timeout: Duration,
    /// Print JSON, one object a line
    #[arg(long, global = true)]
    pub json: bool,
    /// From the properties.
    #[arg(skip)]
    pub client_id: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Brokers {
    pub addresses: Vec<Address>,
    /// They are those of `OTTLA_BROKERS`, which ranks below a flag.
    pub is_from_variable: bool,
}

/// As `brokers`, and notes whether the flag or its variable gave the value.
#[derive(Clone)]
struct BrokersParser;

impl TypedValueParser for BrokersParser {
    type Value = Brokers;

    fn parse_ref(
        &self,
        command: &Command,
        flag: Option<&Arg>,
        value: &OsStr,
    ) -> Result<Brokers, clap::Error> {
        brokers.parse_ref(command, flag, value)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        flag: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<Brokers, clap::Error> {
        let parsed = self.parse_ref(command, flag, value)?;
        Ok(Brokers { is_from_variable: source == ValueSource::EnvVariable, ..parsed })
    }
}

pub fn brokers(text: &str) -> Result<Brokers, String> {
    let address = |text: &str| {
        // People copy the address from `advertised.listeners`, with the name of the listener.
        let text = text.split_once("://").map_or(text, |(_, address)| address);
        let with_port = match text.contains(':') && !text.ends_with(']') {
            // Java resolves an empty host to this machine, and guides write `:9092`.
            true if text.rfind(':') == Some(0) => format!("localhost{text}"),
            true => text.to_owned(),
            false => format!("{text}:{PORT}"),
        };
        let (host, port) = parse_address(&with_port).ok_or_else(|| {
            format!("{} is not HOST:PORT, for example localhost:9092", quoted(text))
        })?;
        Ok((host.to_owned(), port))
    };
    let addresses =
        text.split(',').map(|text| address(text.trim())).collect::<Result<_, String>>()?;
    Ok(Brokers { addresses, is_from_variable: false })
}

/// The flags of a command that cannot be undone.
#[derive(Args, Clone, Copy, Debug)]
pub struct Caution {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Show what would be done, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

impl Caution {
    /// Whether to go on. An error if the answer is no.
    pub fn proceeds(self, session: &Session, question: &str) -> Result<bool, Failure> {
        session.confirm(question, self.yes || self.dry_run).map(|()| !self.dry_run)
    }
}

/// A command at work. The box keeps its code in the crate that has the command.
pub type Running = Pin<Box<dyn Future<Output = Result<(), Failure>>>>;

/// The client and the output of a command.
pub struct Session {
    pub client: Client<TokioEnv>,
    pub admin: Admin,
    /// Lists clients under an id of its own. Under the usual one, its connections would make every
    /// earlier command of this user, such as a `produce`, look as if it still ran.
    pub(crate) observer: Admin,
    pub output: Printer,
    pub input: Box<dyn Read + Send>,
    /// Whether `input` is a regular file, and so has an end.
    pub input_is_file: bool,
    /// Whether the command runs on a terminal, so that it can ask questions.
    pub is_interactive: bool,
    pub timeout: Duration,
    pub(crate) registry: RegistryProperties,
}

impl Session {
    pub fn new(
        env: TokioEnv,
        flags: &Flags,
        input: Box<dyn Read + Send>,
        output: Box<dyn Write + Send>,
    ) -> Session {
        let observer = new_client(env.clone(), flags, OBSERVER_CLIENT_ID);
        let client = new_client(env, flags, &ClientOptions::default().client_id);
        Session {
            admin: Admin::new(&client),
            observer: Admin::new(&observer),
            client,
            output: Printer::new(flags.json, output),
            input,
            input_is_file: false,
            is_interactive: false,
            timeout: flags.timeout,
            registry: RegistryProperties::default(),
        }
    }

    /// The timeout for requests that have one.
    pub fn timeout_ms(&self) -> i32 {
        i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX)
    }

    /// Sends a request that may be repeated to any broker. `what` says what is not done if it fails.
    pub async fn ask<R: Request>(
        &mut self,
        request: &R,
        what: &str,
    ) -> Result<R::Response, Failure> {
        self.admin.ask(None, request).await.or_fail(what)
    }

    /// Asks for the confirmation of an operation that cannot be undone.
    pub fn confirm(&self, question: &str, yes: bool) -> Result<(), Failure> {
        if yes {
            return Ok(());
        }
        if !self.is_interactive {
            let line = format!("{question} Confirm with --yes: this is not a terminal");
            return Err(Failure::Usage(line));
        }
        let mut answer = String::new();
        let requested = write!(io::stderr(), "{} [y/N] ", super::escape::visible(question))
            .and_then(|()| io::stdin().read_line(&mut answer));
        requested
            .map_err(|error| Failure::Other(format!("the confirmation cannot be read: {error}")))?;
        match answer.trim().to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::Other("nothing was changed".to_owned())),
        }
    }
}

/// Runs `command` in the real world.
pub fn run(
    flags: &Flags,
    command: impl AsyncFnOnce(Session) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (runtime, session) = open(flags)?;

    // Boxed, so that the code of the runtime is not generated for each command.
    let running: Pin<Box<dyn Future<Output = _>>> = Box::pin(command(session));
    runtime.block_on(running)
}

/// `default_id` is the client id, unless the properties name one.
fn new_client(env: TokioEnv, flags: &Flags, default_id: &str) -> Client<TokioEnv> {
    let default = ClientOptions::default();
    let options = ClientOptions {
        client_id: flags.client_id.as_deref().unwrap_or(default_id).to_owned(),
        bootstrap: flags
            .bootstrap_server
            .clone()
            .map_or_else(|| default.bootstrap.clone(), |brokers| brokers.addresses),
        request_timeout_ms: u64::try_from(flags.timeout.as_millis()).unwrap_or(u64::MAX),
        ..default
    };
    Client::new(env, options).with_failover()
}

fn open(flags: &Flags) -> Result<(Runtime, Session), Failure> {
    let runtime = TokioEnv::runtime()
        .map_err(|error| Failure::Other(format!("the runtime does not start: {error}")))?;
    let env = TokioEnv::new(runtime.handle().clone());
    let mut flags = flags.clone();
    let properties = client_properties::read(&mut flags)?;
    let security = runtime.block_on(client_properties::security(&env, &properties));
    let security = security.map_err(|error| Failure::Config(vec![error.to_string()]))?;
    let observer = new_client(env.clone(), &flags, OBSERVER_CLIENT_ID);
    let mut session = Session::new(env, &flags, Box::new(io::stdin()), Box::new(io::stdout()));
    session.observer = Admin::new(&observer.with_security(security.clone()));
    session.client = session.client.with_security(security);
    session.admin = Admin::new(&session.client);
    session.registry = RegistryProperties(properties);
    session.is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    let stdin = io::stdin().as_fd().try_clone_to_owned().and_then(|fd| File::from(fd).metadata());
    session.input_is_file = stdin.is_ok_and(|metadata| metadata.is_file());
    Ok((runtime, session))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brokers_are_named_with_or_without_a_port() {
        let named = brokers("PLAINTEXT://a:1, b,[::1]:3,[::2]").unwrap();
        let named: Vec<_> =
            named.addresses.iter().map(|(host, port)| (host.as_str(), *port)).collect();
        assert_eq!(named, [("a", 1), ("b", 9092), ("::1", 3), ("::2", 9092)]);
        assert_eq!(brokers("SASL_SSL://a:1"), brokers("a:1"));
        assert_eq!(brokers(":1,PLAINTEXT://:2"), brokers("localhost:1,localhost:2"));
        for wrong in ["", ":", "a:", "a:b", "a:1,"] {
            assert!(brokers(wrong).unwrap_err().contains("HOST:PORT"), "{wrong}");
        }
    }
}
