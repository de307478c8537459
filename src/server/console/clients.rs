//! The clients of the cluster, or of one topic.

use ottla_admin::clients::{self, Filter, Gap, Row, Rows};
use ottla_protocol::error::ErrorCode;
use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use super::page::{Page, Paging};
use super::problem::{Outcome, Problem};

#[derive(Deserialize)]
pub(super) struct Selection {
    /// Only the clients that write or read this topic, or were last refused it.
    topic: Option<String>,
}

#[derive(Serialize)]
pub(super) struct Clients {
    #[serde(flatten)]
    page: Page<Client>,
    /// Since when the brokers remember, and what is left out on purpose.
    notes: Vec<String>,
}

#[derive(Serialize)]
struct Client {
    #[serde(flatten)]
    row: Row,
    /// The last refusal and the throttle, in the words of `ottla client list`.
    trouble: Option<String>,
}

pub(super) async fn list(
    cluster: &Cluster,
    Selection { topic }: Selection,
    paging: Paging,
) -> Outcome<Clients> {
    // Each broker would refuse the call, and write a line into its audit log.
    if !cluster.may_describe() {
        return Err(Problem::of_code(ErrorCode::ClusterAuthorizationFailed, None));
    }

    let filter = Filter { topics: topic.into_iter().collect(), ..Filter::default() };
    let listing = clients::list(&cluster.admin(), &filter, Rows::Clients).await?;

    let mut warnings = listing.warnings;
    for (broker, gap) in listing.gaps {
        let reason = match gap {
            Gap::Failed(error) => Problem::from(error).line,
            Gap::Fenced | Gap::Unsupported => gap.to_string(),
        };
        warnings.push(format!("the clients of broker {broker} are unknown: {reason}"));
    }

    let is_wanted = |row: &Row| {
        let names = [&row.client_id, &row.user, &row.address];
        names.into_iter().chain(&row.groups).any(|name| paging.matches(name))
    };
    let rows = listing.rows.into_iter().filter(is_wanted);
    let rows = rows.map(|row| Client { trouble: row.trouble(), row });
    Ok(Clients { page: paging.page(rows.collect(), warnings)?, notes: listing.notes })
}
