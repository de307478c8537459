//! Notes in the record of a connection which topics it writes, and which batch was refused last.

use ottla_protocol::api::ApiKey;

use super::{Outcome, PendingProduce, PendingTopic};
use crate::api::RequestContext;
use crate::api::clients::{TopicError, is_refusal};

/// To be called when all records are appended or refused.
pub(super) fn update(ctx: &RequestContext, pending: &PendingProduce) {
    for topic in &pending.topics {
        let mut outcomes = topic.partitions.iter().map(|partition| &partition.outcome);
        if let Some(id) = topic.id
            && outcomes.any(|outcome| matches!(outcome, Outcome::Waiting(..)))
        {
            ctx.client.record.on_written(id);
        }

        note_refusal(ctx, topic);
    }
}

fn note_refusal(ctx: &RequestContext, topic: &PendingTopic) {
    let refused = topic.partitions.iter().find_map(|partition| {
        let failure = partition.outcome.failure().filter(|failure| is_refusal(failure.code))?;
        Some((partition.index, failure))
    });
    let Some((index, failure)) = refused else { return };

    // Newer requests name their topics only by id.
    let image = ctx.broker.image();
    let known = topic.id.and_then(|id| image.topic_by_id(id));
    let error = TopicError {
        topic: known.map_or(topic.response.name.as_str(), |known| &*known.name),
        partition: Some(index),
        code: failure.code,
        message: failure.message.as_deref(),
    };
    ctx.on_refused(ApiKey::Produce, error);
}
