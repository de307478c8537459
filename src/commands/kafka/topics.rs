//! `kafka-topics`: creates, lists, describes, extends and deletes topics.

use std::collections::BTreeSet;

use clap::{ArgGroup, ArgMatches, Args};
use ottla_admin::cluster;
use ottla_admin::options::Resource;
use ottla_admin::topics::{Creation, NewTopic};
use ottla_base::types::TopicId;
use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::wire::Text;

use self::describe::Filters;
use super::connection::{AdminFlags, Brokers, change, wait_for_brokers};
use super::error::{Error, fail};
use super::{arguments, java, join, plain, print_line, report};
use crate::config::warn_of_risks;
use crate::escape::quoted;
use crate::safeguards::InternalTopics;

mod describe;

const CHANGE_TIMEOUT_MS: i32 = 30_000;
const COLLISION_WARNING: &str = "WARNING: Due to limitations in metric names, topics with a period ('.') or \
    underscore ('_') could collide. To avoid issues it is best to use either, but not both.";

#[derive(Args, Debug)]
#[command(
    about = "Create, list, describe, extend and delete topics, with the flags of Kafka's tool."
)]
#[command(group = ArgGroup::new("action").required(true))]
pub struct Arguments {
    /// Create a topic
    #[arg(long, group = "action", requires = "topic")]
    create: bool,
    /// Print the names of topics
    #[arg(long, group = "action")]
    list: bool,
    /// Print the options and partitions of topics
    #[arg(long, group = "action")]
    describe: bool,
    /// Add partitions to topics; kafka-configs changes their options
    #[arg(long, group = "action", requires_all = ["topic", "partitions"])]
    alter: bool,
    /// Delete topics, without asking
    #[arg(long, group = "action", requires = "topic")]
    delete: bool,
    /// The topic; except with --create, a regular expression
    #[arg(long)]
    topic: Option<String>,
    /// The id of the topic to describe
    #[arg(long, value_name = "ID", value_parser = topic_id, allow_hyphen_values = true)]
    #[arg(conflicts_with_all = ["create", "list", "alter", "delete"])]
    topic_id: Option<TopicId>,
    /// The number of partitions
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    #[arg(conflicts_with_all = ["list", "describe", "delete"], allow_negative_numbers = true)]
    partitions: Option<i32>,
    /// The number of replicas of each partition
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    #[arg(conflicts_with_all = ["list", "describe", "alter", "delete", "replica_assignment"])]
    #[arg(allow_negative_numbers = true)]
    replication_factor: Option<i16>,
    /// The brokers of each partition, such as 1:2,2:3,3:1
    #[arg(long, value_name = "LIST", value_parser = assignment)]
    #[arg(conflicts_with_all = ["list", "describe", "delete"])]
    replica_assignment: Option<Assignment>,
    /// An option of the new topic; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = option)]
    #[arg(conflicts_with_all = ["list", "describe", "alter", "delete"])]
    config: Vec<(String, String)>,
    /// Succeed if no topic matches
    #[arg(long, conflicts_with_all = ["create", "list"])]
    if_exists: bool,
    /// Succeed if the topic exists already
    #[arg(long, conflicts_with_all = ["list", "describe", "alter", "delete"])]
    if_not_exists: bool,
    /// Leave out internal topics
    #[arg(long, conflicts_with_all = ["create", "alter", "delete"])]
    exclude_internal: bool,
    #[command(flatten)]
    internal_topics: InternalTopics,
    #[command(flatten)]
    filters: Filters,
    #[command(flatten)]
    flags: AdminFlags,
}

/// The replicas of each partition.
#[derive(Clone, Debug)]
struct Assignment(Vec<Vec<i32>>);

fn assignment(text: &str) -> Result<Assignment, String> {
    let broker =
        |id: &str| id.trim().parse().map_err(|_| format!("{} is no broker id", quoted(id)));
    let replicas = |list: &str| list.split(':').map(broker).collect::<Result<Vec<i32>, _>>();
    let all = text.split(',').map(replicas).collect::<Result<Vec<_>, _>>()?;
    for (partition, replicas) in all.iter().enumerate() {
        if replicas.iter().cold_collect::<BTreeSet<_>>().len() != replicas.len() {
            return Err(format!("partition {partition} names a broker twice"));
        }
        if replicas.len() != all[0].len() {
            return Err(format!("partition {partition} has another replication factor"));
        }
    }
    Ok(Assignment(all))
}

fn option(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

fn topic_id(text: &str) -> Result<TopicId, String> {
    TopicId::parse(text).ok_or_else(|| "an id has 22 characters of base64".to_owned())
}

pub fn run(matches: &ArgMatches) -> Result<(), Error> {
    let arguments: Arguments = arguments(matches);
    if arguments.create && arguments.partitions.is_some() && arguments.replica_assignment.is_some()
    {
        return fail("--replica-assignment cannot be used with --partitions");
    }
    let done = arguments.flags.connection(None)?.run(async |client| arguments.run(client).await);
    if let Err(error @ (Error::Refused { .. } | Error::Other(_))) = &done {
        report(&format!("Error while executing topic command : {error}"))?;
    }
    done
}

impl Arguments {
    async fn run(&self, client: &mut Brokers) -> Result<(), Error> {
        if let (true, Some(name)) = (self.create, &self.topic) {
            return self.create(client, name).await;
        }
        let topics = self.find(client).await?;
        let names: Vec<Text> = topics.iter().filter_map(|topic| topic.name.clone()).collect();
        if self.list {
            return print_line(&join(&names, "\n"));
        }
        if topics.is_empty() {
            return match (self.wanted_id(), self.topic.as_deref()) {
                _ if self.if_exists => Ok(()),
                (Some(id), _) => fail(format!("TopicId '{id}' does not exist as expected")),
                (None, None | Some("")) => Ok(()),
                (None, Some(name)) => {
                    fail(format!("Topic '{}' does not exist as expected", plain(name)))
                }
            };
        }
        match (self.describe, self.partitions) {
            (true, _) => self.filters.describe(client, topics).await,
            (false, Some(count)) => self.extend(client, &topics, count).await,
            (false, None) => {
                self.internal_topics.check(names.iter().map(Text::as_str))?;
                delete(client, &names).await
            }
        }
    }

    fn wanted_id(&self) -> Option<TopicId> {
        self.topic_id.filter(|id| *id != TopicId::ZERO)
    }

    /// The topics that the flags select, sorted by name.
    async fn find(&self, client: &mut Brokers) -> Result<Vec<MetadataResponseTopic>, Error> {
        let pattern = self.topic.as_deref().map(java::topic_list).transpose()?;
        let by_name = self.topic.as_deref().filter(|_| self.wanted_id().is_none());
        let names = by_name.and_then(java::plain_names);

        let mut topics =
            client.retry(async |client| client.describe_topics(names.as_deref()).await).await?;
        topics.retain(|topic| {
            let name = topic.name.as_deref().unwrap_or_default();
            let is_named = match self.wanted_id() {
                Some(id) => topic.topic_id == id,
                None => pattern.as_ref().is_none_or(|pattern| pattern.is_match(name)),
            };
            is_named && cluster::is_listed(topic) && !(self.exclude_internal && topic.is_internal)
        });
        topics.cold_sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    async fn create(&self, client: &mut Brokers, name: &str) -> Result<(), Error> {
        if name.contains(['.', '_']) {
            report(COLLISION_WARNING)?;
        }

        let assigned = self.replica_assignment.iter().flat_map(|assignment| &assignment.0);
        // The last value of a key counts.
        let options = self.config.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            assignment: assigned.cloned().collect(),
            options: options.cold_collect(),
        };

        warn_of_risks(&Resource::Topic(name.to_owned()), &topic.options);
        let request = Creation::within_ms(CHANGE_TIMEOUT_MS).request(&[topic]);
        let created = change(client, None, &request, |response| {
            response.topics.into_iter().map(|it| (it.error_code, it.error_message)).collect()
        });
        match created.await {
            Err(error) if self.if_not_exists && error.is(ErrorCode::TopicAlreadyExists) => Ok(()),
            Err(error) => Err(error),
            Ok(()) => {
                wait_for_topics(client, &[Text::new(name)], |topic| !is_unknown(topic)).await;
                report(&format!("Created topic {name}."))
            }
        }
    }

    async fn extend(
        &self,
        client: &mut Brokers,
        topics: &[MetadataResponseTopic],
        count: i32,
    ) -> Result<(), Error> {
        let extension = |topic: &MetadataResponseTopic| CreatePartitionsTopic {
            name: topic.name.clone().unwrap_or_default(),
            count,
            // The list also names the partitions that exist.
            assignments: self.replica_assignment.as_ref().map(|assignment| {
                let new = assignment.0.iter().skip(topic.partitions.len()).cloned();
                new.map(|broker_ids| CreatePartitionsAssignment { broker_ids }).collect()
            }),
        };
        let request = CreatePartitionsRequest {
            topics: topics.iter().map(extension).collect(),
            timeout_ms: CHANGE_TIMEOUT_MS,
            validate_only: false,
        };
        let extended = change(client, None, &request, |response| {
            response.results.into_iter().map(|it| (it.error_code, it.error_message)).collect()
        });
        extended.await?;
        let names: Vec<Text> = request.topics.into_iter().map(|topic| topic.name).collect();
        wait_for_topics(client, &names, |topic| topic.partitions.len() >= count as usize).await;
        Ok(())
    }
}

async fn delete(client: &mut Brokers, names: &[Text]) -> Result<(), Error> {
    let named = |name: &Text| DeleteTopicState { name: Some(name.clone()), ..Default::default() };
    let request = DeleteTopicsRequest {
        topics: names.iter().map(named).collect(),
        timeout_ms: CHANGE_TIMEOUT_MS,
        ..DeleteTopicsRequest::default()
    };
    let deleted = change(client, None, &request, |response| {
        response.responses.into_iter().map(|it| (it.error_code, it.error_message)).collect()
    });
    deleted.await?;
    wait_for_topics(client, names, is_unknown).await;
    Ok(())
}

fn is_unknown(topic: &MetadataResponseTopic) -> bool {
    topic.error_code == ErrorCode::UnknownTopicOrPartition.code()
}

async fn wait_for_topics(
    client: &mut Brokers,
    names: &[Text],
    shows_change: impl Fn(&MetadataResponseTopic) -> bool,
) {
    let named =
        |name: &Text| MetadataRequestTopic { name: Some(name.clone()), ..Default::default() };
    let request = MetadataRequest {
        topics: Some(names.iter().map(named).collect()),
        allow_auto_topic_creation: false,
        ..MetadataRequest::default()
    };
    wait_for_brokers(client, &request, |response| response.topics.iter().all(&shows_change)).await;
}
