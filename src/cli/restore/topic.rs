//! `ottla restore --topic` into a running cluster. `server/restore/topic_copy` does the work.

use ottla_admin::words::plural;
use ottla_client::CallError;
use ottla_commands::failure::Failure;
use ottla_commands::refusal::{CONFLICT, NOT_FOUND, PARTLY_DONE, failed, refused};
use ottla_commands::session::Session;
use ottla_commands::{output, progress};
use ottla_protocol::error::ErrorCode;
use ottla_server::restore::choice::name_of;
use ottla_server::restore::topic_copy::{CopyError, TopicCopy};
use ottla_storage::remote::point_reader::PointReader;
use serde_json::json;

use crate::backup::store_failure;
use crate::restore::missing::{damaged_records, fail_if_any, with_remedy};

pub async fn find<'a>(
    reader: &'a PointReader,
    name: &'a str,
    new_name: &'a str,
    skips_damaged: bool,
) -> Result<TopicCopy<'a>, Failure> {
    if reader.image.is_excluded_from_backup(name) {
        let line = format!(
            "{} has no records of topic {name}: backup.exclude.topics names it",
            name_of(reader.point.id)
        );
        return Err(Failure::Request { code: NOT_FOUND, line });
    }

    let found = TopicCopy::find(reader, name, new_name, skips_damaged).await;
    found.map_err(|error| with_remedy(store_failure(error)))
}

pub async fn restore(session: Session, copy: &TopicCopy<'_>) -> Result<(), Failure> {
    let TopicCopy { reader, new_name: new, logs, decisions, .. } = copy;
    let what = &format!("topic {new} cannot be restored");
    let timeout_ms = session.timeout_ms();
    let Session { mut client, mut output, timeout, .. } = session;

    let created = copy.create(&mut client, timeout_ms, &output::warn).await;
    created.map_err(|error| not_created(what, error))?;

    let total_bytes = logs.iter().map(|log| log.bytes_from(log.cut.start)).sum();
    let bar = progress::bytes(total_bytes).with_message("restoring");
    let filled = copy.fill(client, timeout, &|bytes| bar.inc(bytes)).await;
    let records = filled.map_err(|error| incomplete(what, error))?;
    drop(bar);

    let id = reader.point.id;
    let mut missing = damaged_records(reader, logs);
    missing.extend(damaged_records(reader, &decisions.damaged));
    if output.json {
        output.object(&json!({"point": id.number, "time_ms": id.time_ms, "topic": new, "records": records, "missing": missing}))?;
    }
    let restored = format!("{} of {}", plural(records, "record"), name_of(id));
    output.text(&format!(
        "Restored {restored} into topic {new}, with retention.ms=-1 and retention.bytes=-1."
    ))?;
    fail_if_any(&missing)
}

/// A topic that exists must not pass for the result of an earlier run.
fn not_created(what: &str, error: CallError) -> Failure {
    match error {
        CallError::ErrorResponse { code: code @ ErrorCode::TopicAlreadyExists } => {
            let advice = "If a restore of it was interrupted, it is incomplete. Delete it, or choose another name with --as";
            Failure::Request { code: CONFLICT, line: format!("{what}: {code}. {advice}") }
        }
        other => failed(what)(other),
    }
}

fn incomplete(what: &str, error: CopyError) -> Failure {
    let cause = with_remedy(match error {
        CopyError::Store(error) => store_failure(error),
        CopyError::Call(error) => failed(what)(error),
        CopyError::Undecodable(line) => Failure::Data(line),
        CopyError::Refused { code, message } => refused(what, code, message.as_ref()),
    });

    let line = format!("{cause}; delete the incomplete topic first");
    Failure::Request { code: PARTLY_DONE, line }
}
