//! Boots the node that production runs, on a simulated machine.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::DirectoryId;
use ottla_base::types::cold::ColdCollect;
use ottla_config::layers::{Layers, Origin};
use ottla_config::sources::builder::{ConfigBuilder, ExpectedCluster, StartupConfig};
use ottla_config::values::quorum::InitialController;
use ottla_server::monitor::Supervisor;
use ottla_server::monitor::gauges::Gauges;
use ottla_server::node;
use ottla_server::node::format::{self, FirstVoters};
use ottla_server::node::recover_quorum::recover_quorum;
use ottla_sim_plan::logins::{LoginPlan, NODE_USER, USERS};
use ottla_sim_plan::monitor::HTTP_PORT;
use ottla_sim_plan::schemas::REGISTRY_PORT;
use ottla_sim_plan::store::STORE_URL;
use ottla_sim_plan::tenants::LOGIN_PORT;
use ottla_sim_plan::{CONTROLLER_PORT, DATA_DIR, NodeRole, Plan};
use ottla_sim_workload::BROKER_PORT;
use ottla_sim_workload::transact::transactional_id;
use ottla_sim_world::env::SimEnv;
use ottla_sim_world::net::address_of;
use ottla_storage::remote::bucket::Bucket;
use tokio::sync::mpsc;

/// The id that all nodes of a cluster are formatted with.
pub const CLUSTER_ID: &str = "simulated-cluster";

/// Among the options of a node, these stand for the command line: another cluster id, and
/// `ottla storage recover-quorum` before the start.
pub const CLUSTER_ID_FLAG: &str = "--cluster-id";
pub const RECOVER_QUORUM_FLAG: &str = "--recover-quorum";

/// For a plan with tenants.
const SECURITY_OPTIONS: [(&str, &str); 4] = [
    (
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
    ),
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
    ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
];

/// Runs until the node is killed, or asked to stop. `Err` says why it stopped by itself. A `replaced` disk was
/// empty when the cluster was there already.
pub async fn run(env: SimEnv, plan: &Plan, host: usize, is_replaced: bool) -> Result<(), String> {
    run_with_gauges(env, plan, host, is_replaced, Gauges::default()).await
}

/// As `run`. The node's metrics can be read through `gauges` once it serves.
pub async fn run_with_gauges(
    env: SimEnv,
    plan: &Plan,
    host: usize,
    is_replaced: bool,
    gauges: Gauges,
) -> Result<(), String> {
    let mut start = settings(plan, host)?;
    let lifting = limit_during_faults(&env, plan, host, &mut start)?;
    let env = env
        .with_first_release((!plan.has_newest_features()).then_some("4.1"))
        .with_first_values(plan.first_values.clone())
        .with_bounds(plan.bounds.clone())
        .with_cores(plan.cores)
        .with_slow_threads(
            Duration::from_millis(plan.offload_ms),
            Duration::from_millis(plan.lasts_ms),
        );
    if plan.has_dynamic_voters() {
        let first = match is_replaced {
            true => FirstVoters::Unknown,
            false => FirstVoters::Initial(plan.controllers().map(first_controller).collect()),
        };
        format::format(&DynEnv::new(env.clone()), &start, &first)
            .await
            .map_err(|error| error.to_string())?;
    }
    let first_epochs =
        plan.transactors.iter().map(|it| (transactional_id(plan, it), it.first_epoch));
    let env = env.with_first_epochs(first_epochs.cold_collect());
    if plan.options_of(host).contains_key(RECOVER_QUORUM_FLAG) {
        Box::pin(recover_quorum(&DynEnv::new(env.clone()), &start, false))
            .await
            .map_err(|error| error.to_string())?;
    }
    env.disk().set_device(plan.device);
    let stop = env.stop_requested();
    let serving = env.clone();
    let reloads = lifting.or(start_reloads(&env, plan, host)?);
    let supervisor = Supervisor { reloads, gauges, ..Supervisor::default() };
    node::run(env, start, supervisor, |_ready| serving.set_serving(), stop)
        .await
        .map_err(|error| error.to_string())
}

/// Adds `options_during_faults` to `start`, and has the node reload its options without them later.
fn limit_during_faults(
    env: &SimEnv,
    plan: &Plan,
    host: usize,
    start: &mut StartupConfig,
) -> Result<Option<mpsc::Receiver<Option<Layers>>>, String> {
    let scheduler = env.scheduler().clone();
    let end = Duration::from_millis(plan.lasts_ms);
    if plan.options_during_faults.is_empty() || scheduler.now() >= end {
        return Ok(None);
    }

    let mut limited = plan.clone();
    limited.nodes[host].options.extend(plan.options_during_faults.clone());
    let usual = std::mem::replace(start, settings(&limited, host)?).layers;

    let (sender, reloads) = mpsc::channel(1);
    env.spawn("signals", async move {
        scheduler.sleep_until(end).await;
        // The node may be stopping.
        let _ = sender.send(Some(usual)).await;
    });
    Ok(Some(reloads))
}

/// During the faults the node's configuration changes back and forth. It ends as it began.
fn start_reloads(
    env: &SimEnv,
    plan: &Plan,
    host: usize,
) -> Result<Option<mpsc::Receiver<Option<Layers>>>, String> {
    let Some(reload_ms) = plan.monitor.as_ref().and_then(|monitor| monitor.reload_ms) else {
        return Ok(None);
    };
    let mut changed = plan.clone();
    changed.nodes[host].options.insert("num.replica.fetchers".to_string(), "4".to_string());
    let readings = [settings(&changed, host)?.layers, settings(plan, host)?.layers];

    let (sender, reloads) = mpsc::channel(1);
    let scheduler = env.scheduler().clone();
    let end = Duration::from_millis(plan.lasts_ms);
    let pause = Duration::from_millis(reload_ms.max(1));
    env.spawn("signals", async move {
        while scheduler.now() + 2 * pause < end {
            for layers in readings.clone() {
                scheduler.sleep(pause).await;
                // The node may be stopping.
                let _ = sender.send(Some(layers)).await;
            }
        }
    });
    Ok(Some(reloads))
}

/// On top of `SECURITY_OPTIONS`. Nodes must be super users, because they meet before any ACL is loaded.
fn login_options(plan: &Plan, logins: &LoginPlan) -> [(&'static str, String); 7] {
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
    let users = USERS.map(str::to_owned).into_iter().chain(plan.denied_users().into_keys());
    let accounts = Vec::from_iter(users.map(|user| format!(r#"user_{user}="{user}""#))).join(" ");
    let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT";
    [
        ("listener.security.protocol.map", protocols.to_string()),
        ("super.users", format!("User:ANONYMOUS;User:{NODE_USER}")),
        ("sasl.enabled.mechanisms", "SCRAM-SHA-256,PLAIN".to_string()),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN".to_string()),
        ("sasl.mechanism.controller.protocol", "PLAIN".to_string()),
        (
            "sasl.jaas.config",
            format!("{module} required username={NODE_USER} password={NODE_USER} {accounts};"),
        ),
        ("connections.max.reauth.ms", logins.session_ms().to_string()),
    ]
}

fn first_controller(node: usize) -> InitialController {
    let (id, host) = (node as i32 + 1, address_of(node).to_string());
    InitialController { id, host, port: CONTROLLER_PORT, directory: DirectoryId([id as u8; 16]) }
}

/// What clients bootstrap from.
pub fn addresses(plan: &Plan) -> Vec<(String, u16)> {
    plan.brokers().map(|node| (address_of(node).to_string(), BROKER_PORT)).collect()
}

/// The store of the first cluster, as a command opens it.
pub fn source(env: &DynEnv, plan: &Plan) -> Result<Bucket, String> {
    let start = settings(plan, 0)?;
    Bucket::open(env, STORE_URL, &start.config).map_err(|error| error.to_string())
}

/// The options of the listeners for the metrics, the console and the registry.
fn http_options(plan: &Plan, host: usize) -> Vec<(&'static str, String)> {
    let is_broker = plan.nodes[host].roles.contains(&NodeRole::Broker);
    let has_logins = plan.is_secured() || plan.logins.is_some();

    let mut options = Vec::new();
    if plan.monitor.is_some() {
        options.push(("http.listener", format!("0.0.0.0:{HTTP_PORT}")));
        options.push(("metrics.readers", "User:ANONYMOUS".to_owned()));
    }
    if is_broker && plan.schemas.is_some() {
        options.push(("schema.registry.listener", format!("0.0.0.0:{REGISTRY_PORT}")));
    }
    if is_broker && (plan.schemas.is_some() || (plan.monitor.is_some() && !has_logins)) {
        options.push(("http.client.listener", "PLAINTEXT".to_owned()));
    }
    options
}

pub fn settings(plan: &Plan, host: usize) -> Result<StartupConfig, String> {
    let mut settings = ConfigBuilder::default();
    let mut set = |name: &str, value: &str| settings.set(name, value, Origin::CommandLine);
    let is_alone = plan.nodes.len() == 1;
    let (mut listeners, mut advertised) = (vec![], vec![]);
    let roles = [
        (NodeRole::Broker, "PLAINTEXT", BROKER_PORT),
        (NodeRole::Controller, "CONTROLLER", CONTROLLER_PORT),
    ];
    for (role, name, port) in roles {
        // A node that is alone needs no listener for controllers.
        if plan.nodes[host].roles.contains(&role) && !(is_alone && role == NodeRole::Controller) {
            listeners.push(format!("{name}://0.0.0.0:{port}"));
            advertised.push(format!("{name}://{}:{port}", address_of(host)));
        }
    }
    if plan.is_secured() {
        SECURITY_OPTIONS.into_iter().for_each(|(name, value)| set(name, value));
        if plan.nodes[host].roles.contains(&NodeRole::Broker) {
            listeners.push(format!("SASL_PLAINTEXT://0.0.0.0:{LOGIN_PORT}"));
            advertised.push(format!("SASL_PLAINTEXT://{}:{LOGIN_PORT}", address_of(host)));
        }
    }
    for (name, value) in plan.logins.iter().flat_map(|logins| login_options(plan, logins)) {
        set(name, &value);
    }
    set("node.id", &(host + 1).to_string());
    set("listeners", &listeners.join(","));
    set("advertised.listeners", &advertised.join(","));
    set("log.dirs", DATA_DIR);
    for (name, value) in http_options(plan, host) {
        set(name, &value);
    }
    if !plan.has_default_safeguards {
        // Plans from before there were checkers for compaction do without it; others enable it.
        set("log.cleaner.enable", "false");
        // The same for these: stories and drills count on a whole session, and on a slow leader that stays.
        set("broker.silence.timeout.ms", "0");
        set("log.dir.impaired.ms", "0");
        set("log.scrub.interval.ms", "0");
        set("controller.quorum.restart.wait.ms", "0");
    }
    set("object.store.merge.segments", "0");
    set("object.store.page.segments", "0");
    // A run waits until the store has no garbage.
    set("object.store.quarantine.ms", &ottla_sim_plan::store::QUARANTINE.as_millis().to_string());
    if !is_alone {
        let voter = |node| format!("{}@{}:{CONTROLLER_PORT}", node + 1, address_of(node));
        let server = |node| format!("{}:{CONTROLLER_PORT}", address_of(node));
        if plan.has_dynamic_voters() {
            let servers: Vec<String> = plan.controllers().map(server).collect();
            set("controller.quorum.bootstrap.servers", &servers.join(","));
            set("controller.quorum.auto.join.enable", "true");
        } else {
            let voters: Vec<String> = plan.controllers().map(voter).collect();
            set("controller.quorum.voters", &voters.join(","));
        }
    }
    let options = plan.options_of(host);
    for (name, value) in options.iter().filter(|(name, _)| !name.starts_with("--")) {
        set(name, value);
    }
    let mut start = settings.build(&format!("host-{host}"), true).map_err(|errors| {
        let errors: Vec<_> = errors.iter().map(ToString::to_string).collect();
        errors.join("; ")
    })?;
    if !is_alone {
        let id = options.get(CLUSTER_ID_FLAG).map_or(CLUSTER_ID, String::as_str);
        start.cluster = ExpectedCluster::Exactly(id.to_string());
    }
    Ok(start)
}
