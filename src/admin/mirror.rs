//! The mirror: a client without state that copies topics and groups from another cluster, and keeps
//! every offset.
//!
//! Its position is the end of the copy. So it may be killed at any time, and may run twice.
//!
//! # Invariants
//!
//! - MI1. A record of the copy was below the source's high watermark at the same offset, with the
//!   same bytes and the same outcome of its transaction, unless a command has listed that as aborted.
//! - MI2. A record that the source still has, below the end of the copy, is in the copy, unless the
//!   copy's compaction has removed it. A mirror has no retention of its own.
//! - MI3. While a topic has `mirror.source`, only the mirror's call appends. Afterwards it never
//!   does (`partition/mirror`).
//! - MI4. The mirror never truncates, deletes a topic, or writes to the source. In doubt it stops
//!   the partition, and says why.
//! - MI5. No id that this cluster gives to a producer equals a mirrored one (`protocol/mirror`).
//! - MI6. A group's offset is copied only after all that was written to mirrored topics before its
//!   commit is stable in the copy, except in topics that `run` has reported as left out.
//! - MI7. After a promotion or a failover has succeeded, no mirrored transaction is open. After a
//!   promotion, the copy has all that the source had at the last check.
//! - MI8. When the faults have ended, the copy reaches the end of its source, or the mirror says why not.
//! - MI9. After a failover, each transaction is committed in all mirrored partitions or in none,
//!   unless the command has said that it cannot vouch for that.
//!
//! # The way through the files
//!
//! 1. `layout` pairs the topics of both clusters, and `creation` makes the missing ones. `following`
//!    keeps their options like those of the source, by the rules of `translation`.
//! 2. For each leader at the source, a `copier` finds the `position` of its partitions, fetches,
//!    and appends. `batches` decides what may be appended, and `requests` has the calls.
//! 3. `held` keeps each commit back until its transaction is whole, and `commit_notes` lets a
//!    failover check that.
//! 4. `rounds` copies the offsets of `groups`, and `group_options` their options. `run` drives all
//!    these.
//! 5. `status`, `verify` and `promotion` are the commands that end. They print `findings`.
//! 6. `trouble` has the reasons why a partition is not copied.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_client::Client;
use ottla_client::shared::SharedClient;
use wildmatch::WildMatchPattern;

use self::trouble::Failed;
use crate::{Admin, Limits};

mod batches;
pub mod commit_notes;
mod copier;
mod creation;
pub mod findings;
pub mod following;
mod group_options;
pub mod groups;
mod held;
mod layout;
mod position;
pub mod promotion;
mod requests;
pub mod rounds;
pub mod run;
pub mod status;
mod translation;
pub mod trouble;
pub mod verify;

/// The two ends of a mirror.
pub struct Clusters {
    source: Admin,
    /// Opens a way to the source on which each new connection follows an error. A broker may have
    /// lost records in a restart that shows in nothing else.
    exclusive_source: Box<dyn Fn() -> Admin + Send + Sync>,
    copy: Admin,
}

/// Names with `*` for any text. A name is selected if one of them matches all of it.
#[derive(Clone, Debug)]
pub struct Patterns(pub Vec<String>);

#[derive(Clone, Debug)]
pub struct Settings {
    pub topics: Patterns,
    pub groups: Patterns,
    pub bytes_per_second_max: Option<u64>,
    /// Whether to go on behind records that the source has deleted before they were copied.
    pub accepts_loss: bool,
    /// Of all fetches that are in flight together. The mirror's memory is a few times that, and
    /// eight times more while commits wait.
    pub fetch_bytes_max: u32,
    /// Between two rounds, and between two looks at the topics.
    pub round_interval: Duration,
    /// A promotion needs a source whose ends have not moved for this time.
    pub idle_time: Duration,
}

impl Clusters {
    pub fn new<E: Env>(source: &Client<E>, copy: Admin) -> Clusters {
        let shared = Arc::new(SharedClient::new(source));
        let timeout = shared.request_timeout();
        let limits = Limits { read: timeout, change: timeout, retry: timeout };

        Clusters {
            source: Admin::over(shared.clone(), limits),
            exclusive_source: Box::new(move || Admin::over(Arc::new(shared.exclusive()), limits)),
            copy,
        }
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            topics: Patterns::all(),
            groups: Patterns::all(),
            bytes_per_second_max: None,
            accepts_loss: false,
            fetch_bytes_max: 8 << 20,
            round_interval: Duration::from_secs(5),
            idle_time: Duration::from_secs(10),
        }
    }
}

impl Patterns {
    pub fn all() -> Patterns {
        Patterns(vec!["*".to_owned()])
    }

    pub fn selects(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| matches(pattern, name))
    }

    /// The patterns that select none of `names`.
    pub fn unused<'a>(&self, names: impl Iterator<Item = &'a String> + Clone) -> Vec<String> {
        let is_unused = |pattern: &&String| !names.clone().any(|name| matches(pattern, name));
        self.0.iter().filter(is_unused).cloned().collect()
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    // Only `*` stands for other characters, because the name of a group may have a `?`.
    WildMatchPattern::<'*', '\0'>::new(pattern).matches(name)
}

/// Repeats `attempt` until it succeeds, fails for good, or the time of `admin` is over.
async fn retry<T, F>(admin: &Admin, mut attempt: impl FnMut() -> F) -> Result<T, Failed>
where
    F: Future<Output = Result<T, Failed>>,
{
    let mut retries = admin.retries();
    loop {
        match attempt().await {
            Err(failed) if failed.is_transient() && retries.pause().await => {}
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_text_and_all_else_for_itself() {
        for (pattern, name, is_selected) in [
            ("orders", "orders", true),
            ("orders", "orders-1", false),
            ("pay-*", "pay-", true),
            ("pay-*", "repay-eu", false),
            ("*", "anything", true),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*c", "ac", false),
            ("ab*ba", "aba", false),
            ("pay.*", "pay-eu", false),
        ] {
            assert_eq!(matches(pattern, name), is_selected, "{pattern} {name}");
        }
    }
}
