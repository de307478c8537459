//! The statuses of a heartbeat's response. They are no errors, and each response has them while they hold.

use ottla_protocol::messages::streams_group_heartbeat_response::Status;
use ottla_protocol::wire::Text;

use crate::group::streams::StreamsGroup;

const NAMES_MAX: usize = 3;

#[derive(Clone, Copy)]
pub(super) enum StatusCode {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    MissingClientTags = 6,
}

pub(super) fn status(code: StatusCode, detail: impl Into<Text>) -> Status {
    Status { status_code: code as i8, status_detail: detail.into() }
}

/// The first few of a list that may be long.
pub(super) fn some_of(items: impl IntoIterator<Item: AsRef<str>>) -> String {
    let mut items = items.into_iter();
    let first: Vec<String> =
        items.by_ref().take(NAMES_MAX).map(|it| format!("{:.1000}", it.as_ref())).collect();
    match items.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

impl StreamsGroup {
    pub(super) fn statuses(&self, id: &Text, required_tags: &[&str]) -> Vec<Status> {
        let (about, mut statuses) = (&self.members[id].about, Vec::new());
        let (own, current) = (about.topology_epoch, self.kind.topology_epoch());
        if own < current {
            let detail = format!("The member has topology epoch {own}, and the group {current}.");
            statuses.push(status(StatusCode::StaleTopology, detail));
        }
        if self.kind.initial_delay.is_set() {
            statuses
                .push(status(StatusCode::AssignmentDelayed, "The group waits for more members."));
        } else if self.epoch > self.assignment_epoch {
            statuses.push(status(StatusCode::AssignmentDelayed, "The next assignment is pending."));
        }
        if let Some(mut problem) = self.kind.layout().and_then(|it| it.problem.clone()) {
            if let Some(failure) = &self.kind.creation.failure {
                problem.status_detail =
                    format!("{}; not created: {failure}", problem.status_detail).into();
            }
            statuses.push(problem);
        }
        if let Some(shutdown) = &self.kind.shutdown {
            let detail = format!(
                "Member {:.255} has asked the whole application to shut down.",
                shutdown.requester.as_str()
            );
            statuses.push(status(StatusCode::ShutdownApplication, detail));
        }
        let is_missing = |tag: &&&str| !about.client_tags.iter().any(|it| it.key == **tag);
        let missing = some_of(required_tags.iter().filter(is_missing));
        if !missing.is_empty() {
            let detail =
                format!("The group requires client tags that this member lacks: {missing}.");
            statuses.push(status(StatusCode::MissingClientTags, detail));
        }
        statuses
    }
}
