//! Serves the report of a broker's own trouble, which `admin/health` asks for as an option.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

use ottla_admin::health::is_under_replicated;
use ottla_admin::health::replicas::SparseTopic;
use ottla_admin::health::trouble::{HiddenFaults, Kind, REPORT_KEY, Replication, Report, Trouble};
use ottla_admin::words::examples;
use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::text::address::format_address;
use ottla_base::text::shell;
use ottla_base::types::NodeId;
use ottla_config::checks::{durability, second_cluster};
use ottla_config::values::replicas::MIN_ISR;
use ottla_controller::replication_factor::{self, FewReplicas};
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::ConfigResource;
use ottla_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::Broker;
use crate::api::RequestContext;
use crate::metrics::trouble;

const HIDDEN: &str = "(hidden without DescribeConfigs on the cluster)";

/// Needs Describe on the cluster, as the rest of a health check.
pub(super) async fn serve(ctx: &RequestContext, access: Access) -> DescribeConfigsResponse {
    let mut result = DescribeConfigsResult::default();
    match access.check_cluster(Operation::Describe) {
        Ok(()) => {
            let mut report = trouble::report(&ctx.broker).await;
            report.metadata_end = Some(ctx.broker.image().provenance.end.0);
            report.troubles.extend(invalid_settings(ctx));
            if ctx.broker.image().brokers.len() == 1 {
                let settings = ctx.broker.settings();
                report.warnings.extend(second_cluster::warning(&settings.config, &settings.layers));
            }
            if ctx.broker.cluster().quorum.is_leader() {
                let settings = ctx.broker.settings();
                report.warnings.extend(second_cluster::warning_of_leader(&settings.config));
            }
            report.warnings.extend(durability_warnings(&ctx.broker, &access));
            if access.allows_cluster(Operation::DescribeConfigs) {
                report.warnings.extend(shared_addresses(&ctx.broker));
                report.warnings.extend(open_directories(&ctx.broker).await);
            }
            report.has_sparse_topics = Some(!sparse_topics(&ctx.broker, &Access::ALL).is_empty());
            add_hidden(ctx, &access, &mut report);
            add_unlisted_controllers(&ctx.broker, &mut report);
            if !access.allows_cluster(Operation::DescribeConfigs) {
                hide_details(&mut report);
            }

            let text = serde_json::to_string(&report).expect("a report has text keys");
            result.configs.push(DescribeConfigsResourceResult {
                name: Text::from(REPORT_KEY),
                value: Some(Text::from(text)),
                ..DescribeConfigsResourceResult::default()
            });
        }
        Err(code) => result.error_code = code.code(),
    }
    DescribeConfigsResponse { results: vec![result], ..DescribeConfigsResponse::default() }
}

/// Needs Describe on the cluster, as the report does.
pub(super) fn serve_sparse_topics(
    ctx: &RequestContext,
    access: &Access,
) -> DescribeConfigsResponse {
    let mut result = DescribeConfigsResult::default();
    match access.check_cluster(Operation::Describe) {
        Ok(()) => {
            let topics = sparse_topics(&ctx.broker, access);
            result.configs = topics.iter().map(SparseTopic::to_entry).collect();
        }
        Err(code) => result.error_code = code.code(),
    }
    DescribeConfigsResponse { results: vec![result], ..DescribeConfigsResponse::default() }
}

fn sparse_topics(broker: &Broker, access: &Access) -> Vec<SparseTopic> {
    let image = broker.image();
    let settings = broker.settings();

    let mut topics = Vec::new();
    for topic in image.topics_by_name(Bound::Unbounded) {
        let few =
            replication_factor::few_replicas(&image, topic, image.brokers.len(), &settings.layers);
        let wanted = match few {
            None => continue,
            Some(FewReplicas::Unintended { wanted }) => Some(wanted),
            Some(FewReplicas::KeptOnce) => None,
        };
        let is_visible = access.allows_topic(Operation::Describe, &topic.name);
        topics.push(SparseTopic { name: is_visible.then(|| topic.name.to_string()), wanted });
    }
    topics
}

/// Of the stored options, and of those that this node was started with.
fn durability_warnings(broker: &Broker, access: &Access) -> Vec<String> {
    let sees_brokers = access.allows_cluster(Operation::DescribeConfigs);
    let is_visible = |resource: &ConfigResource| match resource.kind {
        ConfigResource::TOPIC => [Operation::Describe, Operation::DescribeConfigs]
            .into_iter()
            .all(|operation| access.allows_topic(operation, &resource.name)),
        _ => sees_brokers,
    };
    let mut lines = broker.image().visible_durability_warnings(broker.node(), &is_visible);

    for line in durability::warnings(&broker.settings().layers) {
        lines.push(if sees_brokers {
            line
        } else {
            format!("an option weakens durability {HIDDEN}")
        });
    }
    lines
}

/// Ottla creates no such directory, and does not change the mode of one that it is given.
async fn open_directories(broker: &Arc<Broker>) -> Vec<String> {
    // The report says by itself that a disk has failed or hangs, and must not wait for it.
    let sound = broker.directories().iter().filter(|directory| {
        directory.flusher.offline().is_none() && !directory.condition().is_stalled()
    });
    let mut paths = Vec::from_iter(sound.map(|directory| directory.files.path().to_owned()));

    let env = broker.env().clone();
    let looking = broker.env().offload(move || {
        paths.retain(|path| env.disk().is_open_to_others(path).unwrap_or(false));
        paths
    });
    let line = |path: PathBuf| {
        let path = path.to_string_lossy();
        format!(
            "other users of its machine can read the log directory {path}. Close it with `chmod o-rwx {}`",
            shell::word(&path)
        )
    };
    looking.await.into_iter().map(line).collect()
}

/// A check sees only the addresses of the listener that it uses. Brokers may share another one on
/// purpose, such as `localhost` for local tools, so that is only a warning.
fn shared_addresses(broker: &Broker) -> Vec<String> {
    let image = broker.image();
    let Some(own) = image.broker(broker.node()) else { return Vec::new() };

    let mut lines = Vec::new();
    for endpoint in &own.endpoints {
        let active = image.brokers.values().filter(|other| !other.fenced);
        let sharing = active.filter(|other| other.endpoints.contains(endpoint));

        if sharing.count() > 1 {
            let address = format_address(&endpoint.host, endpoint.port);
            lines.push(format!(
                "several brokers advertise {address} for listener {}, so its clients reach only one of them",
                endpoint.name
            ));
        }
    }
    lines
}

fn invalid_settings(ctx: &RequestContext) -> Option<Trouble> {
    let invalid = ctx.broker.image().invalid_settings(ctx.broker.node());
    let detail = examples(invalid.iter().map(|setting| setting.detail.clone()));
    let commands = examples(invalid.iter().map(|setting| format!("`{}`", setting.command)));

    (!invalid.is_empty()).then(|| Trouble {
        count: invalid.len(),
        remedy: format!("Store what you mean, or run {commands}"),
        ..Trouble::new(Kind::InvalidSetting, detail)
    })
}

/// So a user without a right to all topics can still be sure that the cluster is healthy, and that
/// this broker may stop.
fn add_hidden(ctx: &RequestContext, access: &Access, report: &mut Report) {
    let image = ctx.broker.image();
    let settings = ctx.broker.settings();
    let mut counts = BTreeMap::<Replication, usize>::new();
    let mut faults = HiddenFaults::default();

    for topic in
        image.topics.values().filter(|topic| !access.allows_topic(Operation::Describe, &topic.name))
    {
        report.hides_topics = true;
        for partition in topic.partitions.values() {
            let is_alive = |node: NodeId| image.broker(node).is_some_and(|broker| !broker.fenced);
            let in_sync = partition.isr.iter().filter(|node| is_alive(**node)).count();
            let adding = partition.adding_replicas.len();

            faults.offline += usize::from(!partition.serving_leader().is_some_and(is_alive));
            faults.under_replicated +=
                usize::from(is_under_replicated(partition.replicas.len(), in_sync, adding));
        }

        let own_min_isr =
            image.topic_config(&topic.name, MIN_ISR).and_then(|value| value.trim().parse().ok());
        let min_isr = own_min_isr.unwrap_or(settings.config.min_insync_replicas as usize);

        for partition in
            topic.partitions.values().filter(|partition| partition.isr.contains(&ctx.broker.node()))
        {
            let mut isr = Vec::from_iter(partition.isr.iter().map(|node| node.0));
            isr.sort_unstable();
            *counts
                .entry(Replication { replicas: partition.replicas.len(), isr, min_isr })
                .or_default() += 1;
        }
    }
    report.hidden_partitions = Some(Vec::from_iter(counts));
    report.hidden_faults = Some(faults);
}

/// A controller with static voters counts itself among them. So if this node does not, the two
/// count their majorities among different nodes.
fn add_unlisted_controllers(broker: &Broker, report: &mut Report) {
    report.learns_voters = broker.quorum().kraft_level() > 0
        || broker.settings().config.controller_quorum_voters.is_empty();
    if report.learns_voters {
        return;
    }

    let image = broker.image();
    let voters = broker.quorum().other_voters();
    for controller in image.controllers.values().filter(|other| other.id != broker.node()) {
        // A registration outlives the role. One process registers both roles with one incarnation.
        let is_only_broker = image
            .broker(controller.id)
            .is_some_and(|registered| registered.incarnation != controller.incarnation);
        if !is_only_broker && voters.iter().all(|voter| voter.id != controller.id) {
            report.unlisted_controllers.insert(controller.id.0);
        }
    }
}

/// Details and remedies name URLs, listeners and the values of options.
fn hide_details(report: &mut Report) {
    for trouble in &mut report.troubles {
        let detail = format!("{} {HIDDEN}", trouble.kind.name());
        *trouble = Trouble { count: trouble.count, ..Trouble::new(trouble.kind, detail) };
    }
    if !std::mem::take(&mut report.needed_stores).is_empty() {
        report.needed_stores.insert(HIDDEN.to_owned());
    }
}
