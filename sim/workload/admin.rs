//! Administrators: one request after the other, each sent once, as the plan has it.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::types::{Offset, TopicId};
use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_client::{CallError, Client, Topic};
use ottla_protocol::error::ErrorCode;
use ottla_sim_plan::clients::{AdminAction, AdminStep};
use ottla_sim_world::history::{Answer, HistoryEvent, Operation, incarnation};

use super::{SeenTopics, Workload, topic_label};

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    workload.wait_for_topics(env).await;
    let mut asker = AdminClient::new(workload, name, workload.client(env, name));
    for AdminStep { after_ms, topic, act } in &workload.plan.admins[index].steps {
        workload.pause(env, Duration::from_millis(*after_ms)).await;
        if workload.is_healed() {
            return;
        }
        let topic = &workload.plan.topics[*topic].name;
        let asked = match asker.operation(topic, act).await {
            Ok(operation) => asker.ask(operation).await,
            Err(error) => Err(error),
        };
        match asked {
            // A refusal is an answer like any other.
            Ok(()) | Err(CallError::ErrorResponse { .. }) => {}
            Err(error) => workload.back_off(env, name, &error).await,
        }
    }
}

/// Asks, and writes down what was asked and answered.
pub struct AdminClient<'a, E: Env> {
    pub name: &'a str,
    workload: &'a Workload,
    client: Client<E>,
    seen_topics: SeenTopics,
    requests_sent: u64,
}

impl<'a, E: Env> AdminClient<'a, E> {
    pub fn new(workload: &'a Workload, name: &'a str, client: Client<E>) -> AdminClient<'a, E> {
        AdminClient { name, workload, client, seen_topics: SeenTopics::default(), requests_sent: 0 }
    }

    /// What an act of the plan comes to, as things stand.
    async fn operation(&mut self, name: &str, act: &AdminAction) -> Result<Operation, CallError> {
        let name = name.to_string();
        Ok(match act.clone() {
            AdminAction::Create { partitions, configs } => {
                Operation::CreateTopic { name, partitions, configs }
            }
            AdminAction::Delete { by_id: false } => Operation::DeleteTopic { name },
            AdminAction::Delete { by_id: true } => {
                let topic = self.client.topic(&name).await?;
                self.seen_topics.note(self.workload, self.name, &topic);
                Operation::DeleteIncarnation { topic: topic_label(&topic) }
            }
            AdminAction::Grow { partitions } => Operation::Grow { name, partitions },
            AdminAction::Configure { changes } => Operation::Configure { name, changes },
            AdminAction::DeleteRecords { partition, percent: 100 } => {
                Operation::DeleteRecords { name, partition, before: -1 }
            }
            AdminAction::DeleteRecords { partition, percent } => {
                let topic = self.client.topic(&name).await?;
                let start = self.offset_at(&topic, partition, EARLIEST).await?;
                let end = self.offset_at(&topic, partition, LATEST).await?;
                let before = start + (end - start).max(0) * i64::from(percent) / 100;
                Operation::DeleteRecords { name, partition, before }
            }
            AdminAction::Describe => Operation::DescribeTopic { name },
            AdminAction::DescribeConfigs => Operation::DescribeConfigs { name },
        })
    }

    async fn offset_at(&mut self, topic: &Topic, at: u32, which: i64) -> Result<i64, CallError> {
        if at as usize >= topic.leaders.len() {
            return Err(CallError::ErrorResponse { code: ErrorCode::UnknownTopicOrPartition });
        }
        let found = self.client.list_offset(topic, at, which).await?;
        Ok(found.ok_or(CallError::IncompleteResponse)?.offset.0)
    }

    pub async fn ask(&mut self, operation: Operation) -> Result<(), CallError> {
        let op = self.requests_sent;
        self.requests_sent += 1;
        self.workload.add(self.name, HistoryEvent::Ask { op, operation: operation.clone() });
        let answered = self.execute(operation).await;
        let what = match &answered {
            Ok(answer) => HistoryEvent::Answered { op, answer: answer.clone() },
            Err(error) => match code_of(error) {
                Some(code) if is_definite(error) => HistoryEvent::Denied { op, code: code.code() },
                None if error.is_definite() => HistoryEvent::Denied { op, code: 0 },
                code => HistoryEvent::Unanswered { op, code: code.map(ErrorCode::code) },
            },
        };
        self.workload.add(self.name, what);
        answered.map(drop)
    }

    async fn execute(&mut self, operation: Operation) -> Result<Answer, CallError> {
        let client = &mut self.client;
        match operation {
            Operation::CreateTopic { name, partitions, configs } => {
                let configs: Vec<(&str, &str)> =
                    configs.iter().map(|(name, value)| (&name[..], &value[..])).collect();
                let id = client.create_topic(&name, partitions as i32, &configs).await?;
                Ok(Answer::Created { topic: incarnation(&name, id) })
            }
            Operation::DeleteTopic { name } => {
                client.delete_topic(&name).await.map(|()| Answer::Done)
            }
            Operation::DeleteIncarnation { topic } => {
                let id = topic.rsplit_once('#').and_then(|(_, id)| TopicId::parse(id));
                let id = id.ok_or(CallError::IncompleteResponse)?;
                client.delete_topic_by_id(id).await.map(|()| Answer::Done)
            }
            Operation::Grow { name, partitions } => {
                client.create_partitions(&name, partitions as i32).await.map(|()| Answer::Done)
            }
            Operation::Configure { name, changes } => {
                client.alter_topic(&name, &changes).await.map(|()| Answer::Done)
            }
            Operation::DeleteRecords { name, partition, before } => {
                let topic = client.topic(&name).await?;
                if partition as usize >= topic.leaders.len() {
                    return Err(CallError::ErrorResponse {
                        code: ErrorCode::UnknownTopicOrPartition,
                    });
                }
                let before = (before >= 0).then_some(Offset(before));
                let offset = client.delete_records(&topic, partition, before).await?.0;
                self.workload.on_log_start((topic.id, partition as i32), offset);
                Ok(Answer::LowWatermark { offset })
            }
            Operation::DescribeTopic { name } => {
                let topic = client.topic(&name).await?;
                self.seen_topics.note(self.workload, self.name, &topic);
                let partitions = topic.leaders.len() as u32;
                Ok(Answer::Topic { topic: topic_label(&topic), partitions })
            }
            Operation::DescribeConfigs { name } => {
                let mut values = client.topic_configs(&name).await?;
                if self.workload.plan.drains_brokers() {
                    // A drain sets these, and its requests are not in the history.
                    values.retain(|option, _| !option.ends_with(".throttled.replicas"));
                }
                Ok(Answer::Configs { values })
            }
        }
    }
}

fn code_of(error: &CallError) -> Option<ErrorCode> {
    match error {
        CallError::ErrorResponse { code } => Some(*code),
        _ => None,
    }
}

/// Some codes say that nobody knows: so does a controller that resigns with requests under way.
fn is_definite(error: &CallError) -> bool {
    !matches!(
        code_of(error),
        None | Some(
            ErrorCode::RequestTimedOut
                | ErrorCode::UnknownServerError
                | ErrorCode::KafkaStorageError
                | ErrorCode::NetworkException
                | ErrorCode::NotController
        )
    )
}
