//! Writes records with and without a registered schema to a topic that validates them.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_client::{CallError, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_sim_invariants::Invariant;
use ottla_sim_invariants::cases::Rule;
use ottla_sim_invariants::subjects::{Request, Shape};

use super::{Actor, Registration};
use crate::CALL_MS_MAX;
use crate::tenant::produce_request;

const TOPIC: &str = "validated";
const SUBJECT: &str = "validated-value";
const OPTIONS: [(&str, &str); 1] = [("confluent.value.schema.validation", "true")];

impl<E: Env> Actor<'_, E> {
    /// A schema of another subject is invalid here, until the next step registers it.
    pub(super) async fn write_record(&mut self) {
        let registrations = self.workload.schemas().registrations.clone();
        let fitting = registrations
            .iter()
            .rev()
            .find(|other| other.subject != super::SHARED && other.shape.reference.is_none());
        let Some(other) = fitting else { return };
        self.write_and_check(other).await;

        let shape = Shape { reference: None, ..other.shape };
        if self.prng.happens(0.3) {
            let request = Request::Delete { version: None, is_permanent: false };
            self.call(SUBJECT, request).await;
        }
        if let Some(own) = self.call(SUBJECT, Request::Register(shape)).await {
            self.write_and_check(&own).await;
        }
    }

    async fn write_and_check(&mut self, schema: &Registration) {
        let written = self.write(schema.id).await;
        let code = match written {
            Err(CallError::ErrorResponse { code }) => Some(code),
            Ok(()) => Some(ErrorCode::None),
            Err(_) => None,
        };

        let knowledge = self.workload.schemas();
        let is_valid = schema.subject == SUBJECT && !knowledge.may_be_deleted(schema, false);
        let is_invalid = !knowledge
            .calls_to(SUBJECT)
            .any(|call| call.request == Request::Register(schema.shape));
        drop(knowledge);

        let is_broken = match code {
            Some(ErrorCode::InvalidRecord) => Some(is_valid),
            Some(ErrorCode::None | ErrorCode::RequestTimedOut) => Some(is_invalid),
            _ => None,
        };
        let is_excused = is_broken.is_none() || !(is_valid || is_invalid);
        if self.workload.judges(Rule::Validation, is_excused) && is_broken == Some(true) {
            let evidence =
                format!("a record of {TOPIC} gets {code:?}, and its schema is {schema:?}");
            self.workload.broken(Invariant::ValidationExact, evidence);
        }
    }

    async fn write(&mut self, id: i32) -> Result<(), CallError> {
        if !self.has_topic {
            match self.client.create_topic(TOPIC, 1, &OPTIONS).await {
                Ok(_) | Err(CallError::ErrorResponse { code: ErrorCode::TopicAlreadyExists }) => {
                    self.has_topic = true
                }
                Err(_) => return Err(CallError::IncompleteResponse),
            }
        }
        let topic = self.client.topic(TOPIC).await.map_err(|_| CallError::IncompleteResponse)?;
        let leader = topic.leaders[0].ok_or(CallError::IncompleteResponse)?;

        let value = [&[0][..], &id.to_be_bytes(), b"payload"].concat();
        let request = produce_request(&topic, &value, -1);
        let mut connection = self
            .client
            .take_connection(Some(leader))
            .await
            .map_err(|_| CallError::IncompleteResponse)?;
        let response = connection.call(&request, Duration::from_millis(2 * CALL_MS_MAX)).await?;
        check_error_code(response.responses[0].partition_responses[0].error_code)
    }
}
