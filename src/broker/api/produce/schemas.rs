//! Checks produced records against the schemas that their topic demands.
//!
//! **Invariant.** Only what the registry has confirmed after the request arrived refuses a record for good.
//! Outside of the mode `report`, no record is admitted that was not checked.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_config::values::schemas::{NameStrategy, SchemaRules, ValidationMode};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::produce_response::BatchIndexAndErrorMessage;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::Text;
use ottla_schema::content::{Resolved, SchemaKey};
use ottla_schema::rest::Error;
use ottla_schema::validation::{self, Lookup, Report};
use ottla_security::acl::Operation;
use ottla_storage::partition::Partition;

use crate::api::RequestContext;
use crate::api::error::ProduceFailure;
use crate::coordination::schemas::resolution::Freshness;

const SCHEMAS_PER_BATCH_MAX: usize = 1000;
/// The client id of a broker begins so.
const NODE_CLIENT_ID: &str = "node-";
const TAKES_DEAD_LETTERS: &str = "errors.deadletterqueue.group.enable";
const HIDDEN_REASON: &str = "the record does not pass with the schema that it names: the reason needs Describe on a subject of that schema";

type Known = BTreeMap<SchemaKey, Option<Arc<Resolved>>>;

/// `None` if the batch needs no check. Dead letters come from brokers, and keep the bytes that they had.
pub(super) fn rules_of(ctx: &RequestContext, partition: &Partition) -> Option<SchemaRules> {
    let rules = ctx.broker.schemas().rules_of(partition.topic_id)?;
    let is_broker = ctx.client_id.as_ref().is_some_and(|id| is_node_id(id))
        && ctx.broker.image().topic_config(&partition.topic, TAKES_DEAD_LETTERS).is_some()
        && ctx.access(ApiKey::Produce).allows_cluster(Operation::ClusterAction);
    (!is_broker).then_some(rules)
}

fn is_node_id(client_id: &str) -> bool {
    client_id.strip_prefix(NODE_CLIENT_ID).is_some_and(|id| id.parse::<i32>().is_ok())
}

/// Whether the batch is valid by what this node knows. It parses no schema and reads no payload.
pub(super) fn passes_at_once(
    ctx: &RequestContext,
    topic: &str,
    batch: &Batch,
    rules: &SchemaRules,
) -> bool {
    let needs_names =
        [rules.key, rules.value].iter().flatten().any(|strategy| *strategy != NameStrategy::Topic);
    let mut lookup = |key| match ctx.broker.schemas().fresh(key) {
        Some(schema) if !needs_names || schema.is_parsed() => Lookup::Found(schema),
        _ => Lookup::Missing,
    };
    rules.mode == ValidationMode::Id
        && validation::check(batch, topic, rules, &mut lookup).is_clean()
}

pub(super) async fn check(
    ctx: &RequestContext,
    partition: &Partition,
    batch: &Batch,
    rules: SchemaRules,
) -> Result<(), ProduceFailure> {
    // Its schema may have been deleted since it was stored.
    if partition.has_batch(batch) {
        return Ok(());
    }

    let mut checked = examine(ctx, &partition.topic, batch, rules, Freshness::Recent).await;
    if checked.as_ref().is_ok_and(|report| report.depends_on_registry)
        && rules.mode != ValidationMode::Report
    {
        checked = examine(ctx, &partition.topic, batch, rules, Freshness::Confirmed).await;
    }
    let count = checked.as_ref().map_or(0, |report| report.violation_count);
    ctx.broker.schemas().meters.invalid_records.add(count);

    if rules.mode == ValidationMode::Report {
        let unchecked =
            checked.map_or(batch.record_count().into(), |report| report.unchecked_count);
        ctx.broker.schemas().meters.unchecked_records.add(unchecked);
        return Ok(());
    }

    match checked {
        Ok(report) if report.is_clean() || partition.has_batch(batch) => Ok(()),
        Ok(report) if count > 0 => Err(refusal(ctx, report)),
        Ok(_) => Err(beyond_budget(batch)),
        // Every client retries after this code, and knows that nothing was stored.
        Err(error) => Err(ProduceFailure {
            message: Some(error.message.into()),
            ..ErrorCode::NotEnoughReplicas.into()
        }),
    }
}

/// Walks the batch again until no schema is missing.
async fn examine(
    ctx: &RequestContext,
    topic: &str,
    batch: &Batch,
    rules: SchemaRules,
    freshness: Freshness,
) -> Result<Report, Error> {
    let clock = ctx.broker.env().clock();
    let deadline = clock.now().after(ctx.broker.env().duration(Bound::SchemaLookups));
    let mut known = Known::new();
    loop {
        let mut report = walk(ctx, topic, batch, rules, (known.clone(), freshness)).await;
        let is_refused = report.violation_count > 0 && rules.mode != ValidationMode::Report;
        if report.missing.is_empty() || is_refused {
            return Ok(report);
        }
        if known.len() >= SCHEMAS_PER_BATCH_MAX {
            let why = format!("the batch names more than {SCHEMAS_PER_BATCH_MAX} schemas");
            report.violations.push(validation::Violation { index: 0, why, reveals: None });
            return Ok(Report { violation_count: 1, ..report });
        }

        for key in report.missing {
            let schema =
                ctx.broker.schemas().resolve(key, freshness, deadline.since(clock.now())).await?;
            known.insert(key, schema);
        }
    }
}

async fn walk(
    ctx: &RequestContext,
    topic: &str,
    batch: &Batch,
    rules: SchemaRules,
    (known, freshness): (Known, Freshness),
) -> Report {
    let codec_bytes = validation::codec_bytes(batch);
    let broker = ctx.broker.clone();
    let topic = topic.to_owned();
    let batch = batch.clone();
    let work = move || {
        let mut lookup = |key| match known.get(&key) {
            Some(schema) => schema.clone().map_or(Lookup::Absent, Lookup::Found),
            None if freshness == Freshness::Confirmed => Lookup::Missing,
            None => broker.schemas().fresh(key).map_or(Lookup::Missing, Lookup::Found),
        };
        validation::check(&batch, &topic, &rules, &mut lookup)
    };

    let turns = ctx.broker.request_turns(ctx.client.spender());
    turns.run_codec(ctx.broker.codec_memory(), codec_bytes, work).await
}

fn beyond_budget(batch: &Batch) -> ProduceFailure {
    // After MESSAGE_TOO_LARGE, Java's producer splits the batch and sends its parts.
    let (code, what, remedy) = match batch.record_count() {
        1 => (ErrorCode::InvalidRecord, "record", "send a smaller record"),
        _ => (ErrorCode::MessageTooLarge, "batch", "send smaller batches"),
    };
    let message = format!(
        "checking the {what} against its schema takes more work than the broker allows: {remedy}, \
         simplify the schema, or set schema.validation.mode=report, which admits it unchecked"
    );
    ProduceFailure { message: Some(message.into()), ..code.into() }
}

fn refusal(ctx: &RequestContext, mut report: Report) -> ProduceFailure {
    // Anybody who owns a topic can name any id there, so a reason must not show what is in a
    // schema that the registry would not show.
    let access = ctx.access(ApiKey::Produce);
    let is_hidden = |schema: &Resolved| !ctx.broker.schemas().may_explain(&access, schema);
    for violation in &mut report.violations {
        if violation.reveals.as_deref().is_some_and(is_hidden) {
            violation.why = HIDDEN_REASON.to_owned();
        }
    }

    let first = report.violations.first().map_or("", |violation| &violation.why);
    let message = format!(
        "{} of the batch's records fail the validation of schemas; {first}",
        report.violation_count
    );
    let records = report.violations.into_iter().map(|violation| BatchIndexAndErrorMessage {
        batch_index: violation.index as i32,
        batch_index_error_message: Some(Text::from(violation.why)),
    });
    ProduceFailure {
        message: Some(message.into()),
        records: records.collect(),
        ..ErrorCode::InvalidRecord.into()
    }
}
