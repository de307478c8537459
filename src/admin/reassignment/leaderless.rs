//! What the commands say of partitions without a leader, which nobody can copy. Pure.

use super::Refusal;
use crate::Error;
use crate::words::{examples, plural};

pub(super) fn left_out_warning(names: &[String]) -> Option<String> {
    Some(format!(
        "the plan leaves out {}. Start a broker with a replica, or give up the missing records as \
         `ottla cluster health` says. Then run this command again",
        subject(names)?
    ))
}

pub(super) fn stalled_warning(names: &[String]) -> Option<String> {
    Some(format!(
        "nothing can be copied of {}. Start a broker with a replica, or give up the missing records \
         with `ottla cluster elect --unclean`. A topic with unclean.leader.election.enable=true \
         gives them up by itself",
        subject(names)?
    ))
}

pub(super) fn left_out_refusal(names: &[String]) -> Option<Refusal> {
    let what = format!("{} not moved", subject(names)?);
    let why = "there is no replica to copy from. See `ottla cluster health`";
    Some(Refusal { what, error: Error::Unavailable(why.to_owned()) })
}

pub(super) fn stalled_refusal(names: &[String]) -> Option<Refusal> {
    let what = format!("{} not moved yet", subject(names)?);
    let why =
        "such a move goes on when a replica is back, or after `ottla cluster elect --unclean`";
    Some(Refusal { what, error: Error::Unavailable(why.to_owned()) })
}

/// `2 partitions without a leader (a-0, a-1)`, or `None` if there are none.
fn subject(names: &[String]) -> Option<String> {
    let count = plural(names.len(), "partition");
    let examples = examples(names.iter().cloned());
    (!names.is_empty()).then(|| format!("{count} without a leader ({examples})"))
}
