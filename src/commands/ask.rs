//! The subcommands that send requests to brokers.

use clap::Subcommand;

use crate::config::offline::RunCheck;
use crate::failure::Failure;
use crate::session::{Flags, Running, Session};
use crate::{
    acl, apply, bench, client, cluster, config, consume, freshness, group, mirror, produce, queue,
    quota, schema, top, topic, txn, user,
};

/// What brokers are asked for, here or elsewhere.
#[derive(Debug, Subcommand)]
pub enum Ask {
    /// Create, list, describe, alter and delete topics.
    Topic(topic::Arguments),
    /// Write records to a topic, from standard input or files.
    Produce(produce::Arguments),
    /// Print the records of topics.
    Consume(consume::Arguments),
    /// List, describe and delete consumer groups, show their lag, and reset offsets.
    Group(group::Arguments),
    /// Show the waiting, locked and dead records of share groups, and send dead letters back.
    Queue(queue::Arguments),
    /// Show who is connected, who writes and reads a topic, and what each client was last refused.
    Client(client::Arguments),
    /// Register, compare, check and import the schemas of records.
    Schema(schema::Arguments),
    /// Show and change the options of topics and brokers.
    Config(config::Arguments),
    /// Add, list and delete the users that log in with SCRAM.
    User(user::Arguments),
    /// Allow and deny operations, and find the rule that decides a request.
    Acl(acl::Arguments),
    /// Set, list and delete the quotas of users, client ids and addresses.
    Quota(quota::Arguments),
    /// Check the cluster, move its replicas and leaders, and change its brokers, voters and features.
    Cluster(cluster::Arguments),
    /// List and describe transactions, and find and abort those that hang.
    Txn(txn::Arguments),
    /// Copy topics and groups from another Kafka with their offsets, and take over from it.
    Mirror(mirror::Arguments),
    /// Create and change topics until they are as a file says.
    Apply(apply::Arguments),
    /// Measure throughput and latency, on a topic of its own.
    Bench(bench::Arguments),
    /// Watch the busiest topics and the lag of groups.
    Top(top::Arguments),
}

impl Ask {
    pub fn flags(&self) -> &Flags {
        match self {
            Ask::Topic(arguments) => &arguments.flags,
            Ask::Produce(arguments) => &arguments.flags,
            Ask::Consume(arguments) => &arguments.flags,
            Ask::Group(arguments) => &arguments.flags,
            Ask::Queue(arguments) => &arguments.flags,
            Ask::Client(arguments) => &arguments.flags,
            Ask::Schema(arguments) => &arguments.flags,
            Ask::Config(arguments) => &arguments.flags,
            Ask::User(arguments) => &arguments.flags,
            Ask::Acl(arguments) => &arguments.flags,
            Ask::Quota(arguments) => &arguments.flags,
            Ask::Cluster(arguments) => &arguments.flags,
            Ask::Txn(arguments) => &arguments.flags,
            Ask::Mirror(arguments) => &arguments.flags,
            Ask::Apply(arguments) => &arguments.flags,
            Ask::Bench(arguments) => &arguments.flags,
            Ask::Top(arguments) => &arguments.flags,
        }
    }

    /// Whether it prints what a broker knows, once, and does not check by itself that this is current.
    fn only_shows(&self) -> bool {
        match self {
            Ask::Topic(arguments) => arguments.only_shows(),
            Ask::Group(arguments) => arguments.only_shows(),
            Ask::Queue(arguments) => arguments.only_shows(),
            Ask::Config(arguments) => arguments.only_shows(),
            Ask::User(arguments) => arguments.only_shows(),
            Ask::Acl(arguments) => arguments.only_shows(),
            Ask::Quota(arguments) => arguments.only_shows(),
            Ask::Cluster(arguments) => arguments.only_shows(),
            Ask::Txn(arguments) => arguments.only_shows(),
            Ask::Produce(_)
            | Ask::Consume(_)
            | Ask::Client(_)
            | Ask::Schema(_)
            | Ask::Mirror(_)
            | Ask::Apply(_)
            | Ask::Bench(_)
            | Ask::Top(_) => false,
        }
    }

    #[inline(never)]
    pub fn run(self, session: Session, run_check: RunCheck) -> Running {
        let only_shows = self.only_shows();
        let dispatch = async move |session| self.dispatch(session, run_check).await;
        Box::pin(freshness::guard(session, only_shows, dispatch))
    }

    async fn dispatch(self, session: Session, run_check: RunCheck) -> Result<(), Failure> {
        match self {
            Ask::Topic(arguments) => topic::run(session, arguments).await,
            Ask::Produce(arguments) => produce::run(session, arguments).await,
            Ask::Consume(arguments) => consume::run(session, arguments).await,
            Ask::Group(arguments) => group::run(session, arguments).await,
            Ask::Queue(arguments) => Box::pin(queue::run(session, arguments)).await,
            Ask::Client(arguments) => client::run(session, arguments).await,
            Ask::Schema(arguments) => Box::pin(schema::run(session, arguments)).await,
            Ask::Config(arguments) => config::run(session, arguments, run_check).await,
            Ask::User(arguments) => user::run(session, arguments).await,
            Ask::Acl(arguments) => acl::run(session, arguments).await,
            Ask::Quota(arguments) => quota::run(session, arguments).await,
            Ask::Cluster(arguments) => cluster::run(session, arguments).await,
            Ask::Txn(arguments) => txn::run(session, arguments).await,
            Ask::Mirror(arguments) => Box::pin(mirror::run(session, arguments)).await,
            Ask::Apply(arguments) => apply::run(session, arguments).await,
            Ask::Bench(arguments) => bench::run(session, arguments).await,
            Ask::Top(arguments) => top::run(session, arguments).await,
        }
    }
}
