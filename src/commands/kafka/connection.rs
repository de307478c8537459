//! Connects a tool to the cluster, with the client properties that Kafka's tools take.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser};
use ottla_admin::{Admin, cluster};
use ottla_base::text::address::format_address;
use ottla_base::types::NodeId;
use ottla_base::types::cold::ColdCollect;
use ottla_client::{CallError, Client, check_error_code};
use ottla_os::TokioEnv;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::wire::{Request, Text};
use tokio::time::{Instant, sleep, timeout};

use super::error::{Error, fail};
use super::properties::{ClientProperties, Properties};
use crate::client_properties::JAAS_FILE;
use crate::output;
use crate::session::{self, Flags};

pub type Brokers = Client<TokioEnv>;

/// The defaults of `request.timeout.ms` and `default.api.timeout.ms`.
const REQUEST_TIMEOUT_MS: u64 = 30_000;
const API_TIMEOUT_MS: u64 = 60_000;
const CONNECT_PAUSE: Duration = Duration::from_millis(200);
/// How long a tool waits for the brokers to apply its change.
const PROPAGATION_MAX: Duration = Duration::from_secs(2);
const PROPAGATION_PAUSE: Duration = Duration::from_millis(5);
/// An endpoint type of DescribeCluster.
pub const CONTROLLERS: i8 = 2;

/// The beginnings of the keys that `session` reads.
const SESSION_KEYS: [&str; 7] =
    ["client.id", "config.providers", "https.ca.location", JAAS_FILE, "sasl.", "security.", "ssl."];

/// The flags of the administrative tools.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection", about = None)]
pub struct AdminFlags {
    /// The brokers to connect to first
    #[arg(long, value_name = "HOST:PORT,...")]
    bootstrap_server: Option<String>,
    /// A file of client properties, such as security.protocol
    #[arg(long, value_name = "FILE")]
    pub command_config: Option<PathBuf>,
}

impl AdminFlags {
    /// `controllers` is the value of `--bootstrap-controller`. The file is often shared with producers and
    /// consumers, so its other properties are no mistake.
    pub fn connection(&self, controllers: Option<&String>) -> Result<Connection, Error> {
        let mut properties = ClientProperties::load(self.command_config.as_deref(), &[])?;
        let servers = controllers.or(self.bootstrap_server.as_ref());
        let mut connection = Connection::new(servers, &mut properties)?;
        connection.is_to_controllers = controllers.is_some();
        Ok(connection)
    }
}

#[derive(Parser)]
#[command(no_binary_name = true)]
struct SessionFlags {
    #[command(flatten)]
    flags: Flags,
}

pub struct Connection {
    servers: String,
    pub is_to_controllers: bool,
    session_properties: Properties,
    file_names_protocol: bool,
    pub request_timeout_ms: u64,
    /// How long to wait for the first response. Scripts run a tool to wait for a broker that is starting.
    pub wait: Duration,
}

impl Connection {
    /// Takes its keys out of `client`.
    pub fn new(
        servers: Option<&String>,
        client: &mut ClientProperties,
    ) -> Result<Connection, Error> {
        let properties = &mut client.all;
        let in_file = properties.take("bootstrap.servers");
        let Some(servers) = servers.cloned().or(in_file) else {
            return fail("--bootstrap-server must be specified");
        };
        let is_of_session = |key: &String| SESSION_KEYS.iter().any(|start| key.starts_with(start));
        let of_session = properties.0.extract_if(.., |key, _| is_of_session(key)).cold_collect();
        let request_timeout_ms = properties.take_number("request.timeout.ms")?;
        let wait_ms = properties.take_number("default.api.timeout.ms")?;
        Ok(Connection {
            servers,
            is_to_controllers: false,
            session_properties: Properties(of_session),
            file_names_protocol: client.file_names_protocol,
            request_timeout_ms: request_timeout_ms.unwrap_or(REQUEST_TIMEOUT_MS),
            wait: Duration::from_millis(wait_ms.unwrap_or(API_TIMEOUT_MS)),
        })
    }

    /// Whether the user has named this `HOST:PORT`.
    pub fn names(&self, address: &str) -> bool {
        session::brokers(self.servers.trim_end_matches(',')).is_ok_and(|named| {
            named.addresses.iter().any(|(host, port)| format_address(host, *port) == address)
        })
    }

    pub fn with_default_client_id(mut self, id: &str) -> Connection {
        self.session_properties.0.entry("client.id".to_owned()).or_insert_with(|| id.to_owned());
        self
    }

    /// Runs `command` as soon as a broker responds, or with the active controller.
    pub fn run(
        &self,
        command: impl AsyncFnOnce(&mut Brokers) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.run_at(None, command)
    }

    /// As `run`. Among controllers, it connects to `node` if that is named.
    pub fn run_at(
        &self,
        node: Option<NodeId>,
        command: impl AsyncFnOnce(&mut Brokers) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let servers = match self.is_to_controllers {
            true => self.find_controller(node)?,
            false => self.servers.clone(),
        };
        self.open_at(&servers, async |mut client| {
            self.wait_for_response(&mut client).await?;
            command(&mut client).await
        })
    }

    /// Runs `command` with a client that has not connected yet.
    pub fn open(
        &self,
        command: impl AsyncFnOnce(Brokers) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.open_at(&self.servers, command)
    }

    fn open_at<T>(
        &self,
        servers: &str,
        command: impl AsyncFnOnce(Brokers) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut words = vec![
            format!("--bootstrap-server={}", servers.trim_end_matches(',')),
            format!("--timeout={}ms", self.request_timeout_ms),
        ];
        let properties = self.session_properties.0.iter();
        words.extend(properties.map(|(key, value)| format!("-X{key}={value}")));
        let mut parsed = SessionFlags::try_parse_from(words).map_err(|error| {
            let text = error.to_string();
            Error::Other(text.lines().next().unwrap_or_default().replacen("error: ", "", 1))
        })?;

        // The parser has taken this file from the variable, whose login may be for another cluster.
        parsed.flags.command_config.take_if(|_| self.file_names_protocol);

        let mut done = None;
        session::run(&parsed.flags, async |session| {
            done = Some(command(session.client).await);
            Ok(())
        })?;
        done.expect("the session has run the command")
    }

    pub async fn wait_for_response(&self, client: &mut Brokers) -> Result<(), Error> {
        let (began, mut has_warned) = (Instant::now(), false);
        loop {
            let probe = async {
                match self.is_to_controllers {
                    true => client.call(None, &ApiVersionsRequest::default()).await.map(drop),
                    false => client.describe_topics(Some(&[])).await.map(drop),
                }
            };
            let limit = self.wait.saturating_sub(began.elapsed()).max(CONNECT_PAUSE);
            let problem = match timeout(limit, probe).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) if is_temporary(&error) => error.to_string(),
                Ok(Err(error)) => return Err(error.into()),
                Err(_) => format!("no broker answers at {}", self.servers),
            };
            if began.elapsed() >= self.wait {
                let message = format!("Timed out after {} ms: {problem}", self.wait.as_millis());
                return Err(Error::refused(ErrorCode::RequestTimedOut, Some(&message)));
            }
            if !std::mem::replace(&mut has_warned, true) {
                output::warn(&format!("{problem}; retrying"));
            }
            sleep(CONNECT_PAUSE).await;
        }
    }

    fn find_controller(&self, node: Option<NodeId>) -> Result<String, Error> {
        self.open_at(&self.servers, async |mut client| {
            self.wait_for_response(&mut client).await?;
            let request =
                DescribeClusterRequest { endpoint_type: CONTROLLERS, ..Default::default() };
            let described = read(&mut client, None, &request).await?;
            super::error::check(described.error_code, described.error_message.as_ref())?;
            let id = node.map_or(described.controller_id, |node| node.0);
            match described.brokers.iter().find(|controller| controller.broker_id == id) {
                Some(found) => Ok(format_address(&found.host, found.port)),
                None if node.is_some() => fail(format!("there is no controller {id}")),
                None => fail("there is no active controller"),
            }
        })
    }
}

/// A failed login or an untrusted certificate does not pass with time.
pub fn is_temporary(error: &CallError) -> bool {
    error.is_transient()
}

/// Sends a request that may be repeated.
pub async fn read<R: Request>(
    client: &mut Brokers,
    node: Option<NodeId>,
    request: &R,
) -> Result<R::Response, Error> {
    Ok(client.retry(async |client| client.call(node, request).await).await?)
}

/// Sends a change, and returns its first error. It is sent again only if no controller has received it.
pub async fn change<R: Request>(
    client: &mut Brokers,
    node: Option<NodeId>,
    request: &R,
    results: impl Fn(R::Response) -> Vec<(i16, Option<Text>)>,
) -> Result<(), Error> {
    let sent = client.retry(async |client| {
        let results = match client.call(node, request).await {
            Ok(response) => results(response),
            Err(error) if error.is_definite() => return Err(error),
            Err(error) => return Ok(fail(format!("{error}; the change may have been made"))),
        };
        if let Some((code, _)) =
            results.first().filter(|it| it.0 == ErrorCode::NotController.code())
        {
            check_error_code(*code)?;
        }
        Ok(results.iter().try_for_each(|(code, why)| super::error::check(*code, why.as_ref())))
    });
    sent.await?
}

/// Waits a moment until all brokers show a change. The next line of a script expects to see it, because a JVM
/// takes a second to start.
pub async fn wait_until_shown(
    admin: &Admin,
    shows_change: impl AsyncFn(&Admin) -> Result<bool, ottla_admin::Error>,
) {
    let all = async {
        for node in cluster::active_ids(admin).await.unwrap_or_default() {
            while let Ok(false) = shows_change(&admin.at(node)).await {
                sleep(PROPAGATION_PAUSE).await;
            }
        }
    };
    // The change is committed, also if a broker is slow.
    let _ = timeout(PROPAGATION_MAX, all).await;
}

/// As `wait_until_shown`, for the response to one request.
pub async fn wait_for_brokers<R: Request>(
    client: &mut Brokers,
    request: &R,
    shows_change: impl Fn(R::Response) -> bool,
) {
    wait_until_shown(&Admin::new(client), async |broker| {
        Ok(shows_change(broker.call(None, request).await?))
    })
    .await;
}
