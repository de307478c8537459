//! Finds the coordinator of a group or a transaction, and lists what all coordinators have.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::wire::{Request, Text};

use super::{Admin, Error, Responses, check, cluster, only};

/// With its type of key in FindCoordinator.
#[derive(Clone, Copy)]
pub enum Coordinators {
    Groups = 0,
    Transactions = 1,
}

/// What the coordinators have listed, and what the list may lack.
pub struct Listing<T> {
    pub items: Vec<T>,
    /// Whether each active broker has listed its part.
    pub brokers: Responses<()>,
    /// Says which coordinators no broker runs. Nobody lists their items.
    pub offline: Option<String>,
}

impl<T> Listing<T> {
    /// The items, if every active broker has listed its part.
    pub fn of_all_brokers(self) -> Result<Vec<T>, Error> {
        self.brokers.into_values().find_map(Result::err).map_or(Ok(self.items), Err)
    }

    /// A line for each part that is missing.
    pub fn warnings(&self) -> Vec<String> {
        let failed = self.brokers.iter().filter_map(|(node, listed)| match listed {
            Ok(()) => None,
            Err(Error::Unavailable(line)) => Some(line.clone()),
            Err(error) => Some(format!("the list lacks the part of broker {node}: {error}")),
        });
        failed.chain(self.offline.clone()).collect()
    }
}

impl Coordinators {
    pub fn topic(self) -> &'static str {
        match self {
            Coordinators::Groups => "__consumer_offsets",
            Coordinators::Transactions => "__transaction_state",
        }
    }

    /// The first request in a cluster creates the topic, so callers should retry.
    pub async fn find(self, admin: &Admin, key: &str) -> Result<i32, Error> {
        let coordinator_keys = vec![Text::new(key)];
        let request =
            FindCoordinatorRequest { key_type: self as i8, coordinator_keys, ..Default::default() };

        let found = only(admin.call(None, &request).await?.coordinators)?;
        check(found.error_code, None).map(|()| found.node_id)
    }

    /// As `Admin::submit`, to the coordinator of `key`, wherever it moves.
    pub async fn submit<R: Request, T>(
        self,
        admin: &Admin,
        key: &str,
        request: &R,
        read: fn(R::Response) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let done = admin.retry(|| async {
            let node = self.find(admin, key).await?;
            read(admin.change(Some(node), request).await?)
        });
        done.await
    }

    /// If one broker fails, all are asked again, because its items may have moved to them.
    pub async fn list<R: Request, T>(
        self,
        admin: &Admin,
        request: &R,
        read: fn(i32, R::Response) -> Result<Vec<T>, Error>,
    ) -> Result<Listing<T>, Error> {
        let mut retries = admin.retries();
        loop {
            let brokers = cluster::describe(admin).await?.brokers;
            let requests =
                Vec::from_iter(cluster::active(&brokers).map(|node| (node, request.clone())));

            let mut listing =
                Listing { items: Vec::new(), brokers: Responses::new(), offline: None };
            for (node, response) in admin.call_each(requests).await {
                let listed = response.and_then(|response| read(node, response));
                listing.brokers.insert(node, listed.map(|items| listing.items.extend(items)));
            }

            let may_pass = listing
                .brokers
                .values()
                .any(|listed| listed.as_ref().is_err_and(Error::is_transient));
            if may_pass && retries.pause().await {
                continue;
            }

            // Only then, because a user without a right to the topic leaves a line in the audit log.
            if listing.brokers.len() < brokers.len() {
                listing.offline = self.offline(admin).await?;
            }
            return Ok(listing);
        }
    }

    /// Says which coordinators no broker runs.
    async fn offline(self, admin: &Admin) -> Result<Option<String>, Error> {
        let topics = cluster::metadata(admin, Some(&[self.topic().to_owned()])).await?.topics;
        if topics.iter().any(|topic| topic.error_code == ErrorCode::TopicAuthorizationFailed.code())
        {
            return Ok(Some("a broker is down, so the list may be incomplete".to_owned()));
        }

        let partitions = cluster::of_topics(&topics);
        let offline = partitions.iter().find(|partition| partition.leader.is_none());
        Ok(offline.map(|partition| {
            format!("{} has no leader, so what it coordinates is not listed", partition.name())
        }))
    }
}
