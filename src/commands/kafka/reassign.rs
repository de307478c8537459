//! `kafka-reassign-partitions`: proposes, starts, checks and cancels moves.
//!
//! A proposal is a balance over the named brokers. Unlike Kafka's, it leaves a replica where it is if it can.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{ArgGroup, ArgMatches, Args};
use ottla_admin::Admin;
use ottla_admin::cluster::Partition;
use ottla_admin::reassignment::Report;
use ottla_admin::reassignment::file::{self, Assignment, CURRENT_HEADING, PROPOSED_HEADING};
use ottla_admin::reassignment::layout::{self, Layout};
use ottla_admin::reassignment::throttle::Rates;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;

use super::connection::AdminFlags;
use super::error::{Error, fail};
use super::{arguments, join, print_line, report};
use crate::cluster::reassignments::conclude;
use crate::{output, plan_file};

mod status;

#[derive(Args, Debug)]
#[command(about = "Move partitions between brokers and disks, with the flags of Kafka's tool.")]
#[command(group = ArgGroup::new("action").required(true))]
#[command(group = ArgGroup::new("of_execute").multiple(true).conflicts_with_all(["generate", "verify", "cancel", "list"]))]
#[command(group = ArgGroup::new("of_generate").multiple(true).conflicts_with_all(["execute", "verify", "cancel", "list"]))]
pub struct Arguments {
    /// Print the current assignment of topics, and a balanced one
    #[arg(long, group = "action", requires_all = ["topics_to_move_json_file", "broker_list"])]
    generate: bool,
    /// Start the moves of a file
    #[arg(long, group = "action", requires = "reassignment_json_file")]
    execute: bool,
    /// Show how far the moves of a file are, and remove the throttle after their end
    #[arg(long, group = "action", requires = "reassignment_json_file")]
    verify: bool,
    /// Cancel the moves of a file
    #[arg(long, group = "action", requires = "reassignment_json_file")]
    cancel: bool,
    /// List the moves between brokers that are under way
    #[arg(long, group = "action")]
    list: bool,
    /// The partitions with their replicas, as --generate prints them
    #[arg(long, value_name = "FILE", conflicts_with_all = ["generate", "list"])]
    reassignment_json_file: Option<PathBuf>,
    /// The topics to balance
    #[arg(long, value_name = "FILE", group = "of_generate")]
    topics_to_move_json_file: Option<PathBuf>,
    /// The brokers to balance them over
    #[arg(long, value_name = "ID,...", value_delimiter = ',', group = "of_generate")]
    broker_list: Vec<i32>,
    /// Ignore the racks
    #[arg(long, group = "of_generate")]
    disable_rack_aware: bool,
    /// The most bytes a second between brokers
    #[arg(long, value_name = "BYTES", allow_negative_numbers = true, group = "of_execute")]
    throttle: Option<i64>,
    /// The most bytes a second between the disks of a broker
    #[arg(long, value_name = "BYTES", allow_negative_numbers = true, group = "of_execute")]
    replica_alter_log_dirs_throttle: Option<i64>,
    /// Start although other moves are under way; also to change their throttle
    #[arg(long, group = "of_execute")]
    additional: bool,
    /// Refuse a partition whose number of replicas would change
    #[arg(long, group = "of_execute")]
    disallow_replication_factor_change: bool,
    /// Leave the throttle as it is
    #[arg(long, conflicts_with_all = ["generate", "execute", "list"])]
    preserve_throttles: bool,
    /// How long a request may take
    #[arg(long, value_name = "MS")]
    timeout: Option<u64>,
    #[command(flatten)]
    flags: AdminFlags,
}

pub fn run(matches: &ArgMatches) -> Result<(), Error> {
    let arguments: Arguments = arguments(matches);
    let mut connection = arguments.flags.connection(None)?;
    connection.request_timeout_ms = arguments.timeout.unwrap_or(connection.request_timeout_ms);

    if let Some(path) = &arguments.topics_to_move_json_file {
        let topics = plan_file::read(path, file::parse_topics)?;
        return connection
            .run(async |client| arguments.generate(&Admin::new(client), &topics).await);
    }
    let Some(path) = &arguments.reassignment_json_file else {
        return connection.run(async |client| status::list(&Admin::new(client)).await);
    };

    let wanted = plan_file::read(path, file::parse)?;
    connection.run(async |client| arguments.apply(&Admin::new(client), &wanted).await)
}

impl Arguments {
    async fn generate(&self, admin: &Admin, topics: &[String]) -> Result<(), Error> {
        file::check_replicas(&self.broker_list)
            .map_err(|problem| Error::Other(format!("--broker-list {problem}")))?;
        let mut layout = Layout::read(admin).await?;
        if self.disable_rack_aware {
            layout.survey.brokers.iter_mut().for_each(|broker| broker.rack = None);
        }

        if let Some(topic) =
            topics.iter().find(|topic| layout::find(&layout.partitions, topic, 0).is_none())
        {
            return Err(Error::refused(
                ErrorCode::UnknownTopicOrPartition,
                Some(&format!("Topic {topic} not found.")),
            ));
        }
        let topics: BTreeSet<&String> = topics.iter().cold_collect();
        let selected =
            layout.partitions.iter().filter(|partition| topics.contains(&partition.topic));
        let plan = layout
            .spread_over(&selected.clone().map(Partition::id).cold_collect(), &self.broker_list)?;
        plan.warnings.iter().for_each(|warning| output::warn(warning));

        let current =
            Vec::from_iter(selected.clone().map(|partition| layout.assignment_of(partition)));
        let proposed = Vec::from_iter(
            selected.map(|partition| Assignment::new(partition, plan.replicas_of(partition))),
        );
        print_line(&format!("{CURRENT_HEADING}\n{}\n", file::render(&current, "")))?;
        print_line(&format!("{PROPOSED_HEADING}\n{}", file::render(&proposed, "")))
    }

    async fn apply(&self, admin: &Admin, wanted: &[Assignment]) -> Result<(), Error> {
        if self.execute {
            return self.execute(admin, wanted).await;
        }

        let has_ended = match self.cancel {
            true => status::cancel(admin, wanted).await.map(|()| true)?,
            false => status::verify(admin, wanted).await?,
        };
        if has_ended && !self.preserve_throttles {
            status::clear_throttles(admin, wanted).await?;
        }
        Ok(())
    }

    async fn execute(&self, admin: &Admin, wanted: &[Assignment]) -> Result<(), Error> {
        if wanted.is_empty() {
            return fail("Partition reassignment list cannot be empty");
        }
        let layout = Layout::read(admin).await?;
        if !self.additional && !layout.running.is_empty() {
            return fail(
                "Cannot execute because there is an existing partition assignment. --additional overrides this",
            );
        }

        let mut plan = layout.assign(wanted)?;
        plan.keeps_replication_factors = self.disallow_replication_factor_change;
        plan.warnings.iter().for_each(|warning| output::warn(warning));

        let partitions = wanted
            .iter()
            .filter_map(|entry| layout::find(&layout.partitions, &entry.topic, entry.partition));
        let current = Vec::from_iter(partitions.map(|partition| layout.assignment_of(partition)));
        report(&format!("{CURRENT_HEADING}\n\n{}\n", file::render(&current, "")))?;
        report("Save this to use as the --reassignment-json-file option during rollback")?;

        let rates = Rates {
            between_brokers: self.throttle.filter(|&rate| rate >= 0),
            between_disks: self.replica_alter_log_dirs_throttle.filter(|&rate| rate >= 0),
        };
        let mut started = Report::default();
        plan.start(admin, rates, &mut started).await?;
        report_rates(rates)?;
        conclude(started, Ok(()))?;

        report(&format!(
            "Successfully started partition reassignment{} for {}",
            ending(wanted),
            join(wanted.iter().map(Assignment::name), ",")
        ))?;
        for entry in wanted {
            for (broker, directory) in &entry.log_dirs {
                let name = entry.name();
                report(&format!(
                    "Successfully started moving log directory to {directory} for replica {name} with broker {broker} "
                ))?;
            }
        }
        Ok(())
    }
}

fn report_rates(rates: Rates) -> Result<(), Error> {
    if rates != Rates::default() {
        report(
            "Warning: You must run --verify periodically, until the reassignment completes, to ensure the throttle is removed.",
        )?;
    }

    for (kind, rate) in
        [("inter-broker", rates.between_brokers), ("replica-alter-dir", rates.between_disks)]
    {
        if let Some(rate) = rate {
            report(&format!("The {kind} throttle limit was set to {rate} B/s"))?;
        }
    }
    Ok(())
}

/// Of the noun before a list.
fn ending<T>(items: &[T]) -> &'static str {
    if items.len() == 1 { "" } else { "s" }
}
