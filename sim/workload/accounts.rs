//! The users of the ordinary clients, each with the fewest rights that Kafka asks for its work. A request that needs
//! more is refused, and the checkers of that client notice.
//!
//! Clients that compare addresses or authorized operations stay anonymous super users.

use std::sync::atomic::Ordering;

use ottla_admin::Admin;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::security::ClientSecurity;
use ottla_client::{CallError, Client, check_error_code};
use ottla_protocol::messages::alter_client_quotas_request::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use ottla_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation::{
    self, Alter, AlterConfigs, Create, Delete, Describe, Read, Write,
};
use ottla_security::acl::ResourceType::{self, Cluster, Group, Topic, TransactionalId};
use ottla_security::acl::{PatternType, Permission};
use ottla_sim_plan::logins::{LoginPlan, QuotaLevel};
use ottla_sim_plan::queue;
use ottla_sim_plan::rights::DeniedUser;
use ottla_sim_plan::tenants::GUARDED_TOPIC;
use ottla_sim_world::history::HistoryEvent;

use super::{RETRY, Role, Workload};

/// If a fault keeps the rights from a broker for longer, the clients of this run do not log in.
const LOOKS_MAX: usize = 30;

/// A user, its operations, and their resource.
const RIGHTS: [(&str, &[Operation], ResourceType, &str); 19] = [
    ("admin", &[Create, Delete, Alter, AlterConfigs], Topic, "*"),
    ("committer", &[Read], Topic, "*"),
    ("committer", &[Read, Delete], Group, "committer"),
    ("committer", &[Write], TransactionalId, "*"),
    ("consumer-member", &[Read], Topic, "*"),
    ("consumer-member", &[Read], Group, "consumers"),
    ("member", &[Read], Topic, "*"),
    ("member", &[Read], Group, "members"),
    ("metered", &[Read, Write], Topic, GUARDED_TOPIC),
    ("mover", &[Describe], Topic, "*"),
    ("mover", &[Alter], Cluster, "kafka-cluster"),
    ("reader", &[Read], Topic, "*"),
    ("table", &[Create, Read, Write], Topic, "*"),
    ("transactor", &[Create, Read, Write], Topic, "*"),
    ("transactor", &[Read], Group, "*"),
    ("transactor", &[Write], TransactionalId, "*"),
    ("worker", &[Read], Topic, "*"),
    ("worker", &[Read], Group, queue::GROUP),
    ("writer", &[Write], Topic, "*"),
];

fn user_of(role: Role) -> Option<&'static str> {
    Some(match role {
        Role::Admin(_) => "admin",
        Role::Committer => "committer",
        Role::Consumer(_) | Role::TransactionReader { .. } => "reader",
        Role::ConsumerMember(_) => "consumer-member",
        Role::Member(_) => "member",
        Role::Metered => "metered",
        Role::Mover => "mover",
        Role::Producer(_) => "writer",
        Role::QueueWorker(_) => "worker",
        Role::Table(_) => "table",
        Role::Transactor(_) => "transactor",
        _ => return None,
    })
}

/// From now on the clients of this role log in, if it has a user and all brokers know its rights.
pub async fn assume<E: Env>(env: &E, workload: &Workload, role: Role) {
    let Some(user) = user_of(role).filter(|_| workload.plan.logins.is_some()) else { return };
    workload.wait_for_topics(env).await;
    if !workload.has_accounts.load(Ordering::Relaxed) {
        return;
    }

    let properties = [
        ("security.protocol", "SASL_PLAINTEXT"),
        ("sasl.mechanism", "PLAIN"),
        ("sasl.username", user),
        ("sasl.password", user),
    ];
    let properties = properties.map(|(key, value)| (key.to_string(), value.to_string()));
    let security =
        ClientSecurity::open(env, &properties.into()).await.expect("the properties are valid");
    workload.logins().insert(role.to_string(), security);
}

pub async fn create<E: Env>(client: &mut Client<E>, workload: &Workload, name: &str) {
    let Some(plan) = &workload.plan.logins else { return };
    let env = client.env().clone();
    while let Err(error) = grant(client, plan).await {
        workload.back_off(&env, name, &error).await;
    }

    let of_denied =
        Vec::from_iter(workload.plan.denied_users().values().flat_map(DeniedUser::acls));
    while ottla_admin::acls::create(&Admin::new(client), &of_denied).await.is_err() {
        env.clock().sleep(RETRY).await;
    }

    let harness = &workload.harness;
    let count = acls().len();
    for _ in 0..LOOKS_MAX {
        if workload
            .plan
            .brokers()
            .all(|node| harness.access_images(harness.published(node))[0].acls.len() >= count)
        {
            workload.has_accounts.store(true, Ordering::Relaxed);
            return workload
                .add(name, HistoryEvent::Compared { action: "fewest rights".to_string() });
        }
        env.clock().sleep(RETRY).await;
    }
}

/// The quota comes first, so a broker that has the ACLs has it, too.
async fn grant<E: Env>(client: &mut Client<E>, plan: &LoginPlan) -> Result<(), CallError> {
    let request = AlterClientQuotasRequest { entries: quotas(plan), validate_only: false };
    client
        .call(None, &request)
        .await?
        .entries
        .iter()
        .try_for_each(|entry| check_error_code(entry.error_code))?;

    let request = CreateAclsRequest { creations: acls() };
    client
        .call(None, &request)
        .await?
        .results
        .iter()
        .try_for_each(|result| check_error_code(result.error_code))
}

fn acls() -> Vec<AclCreation> {
    let each = RIGHTS.into_iter().flat_map(|(user, operations, kind, name)| {
        operations.iter().map(move |operation| AclCreation {
            resource_type: kind.code(),
            resource_name: Text::new(name),
            resource_pattern_type: PatternType::Literal.code(),
            principal: Text::new(&format!("User:{user}")),
            host: "*".into(),
            operation: operation.code(),
            permission_type: Permission::Allow.code(),
        })
    });
    each.collect()
}

/// The planned one, and a much lower one at each less specific level, which must not count.
fn quotas(plan: &LoginPlan) -> Vec<EntryData> {
    let part = |kind: &str, name: Option<&str>| EntityData {
        entity_type: Text::new(kind),
        entity_name: name.map(Text::new),
    };
    let user = || part("user", user_of(Role::Metered));
    let client = || part("client-id", Some(&Role::Metered.to_string()));
    let levels = [
        (QuotaLevel::UserAndClient, vec![user(), client()]),
        (QuotaLevel::UserAndDefaultClient, vec![user(), part("client-id", None)]),
        (QuotaLevel::User, vec![user()]),
        (QuotaLevel::Client, vec![client()]),
    ];

    let entries = levels.into_iter().skip_while(|(level, _)| *level != plan.quota_level).map(
        |(level, entity)| {
            let value =
                if level == plan.quota_level { plan.bytes_per_second() as f64 } else { 100.0 };
            let ops = ["producer_byte_rate", "consumer_byte_rate"].map(|key| OpData {
                key: key.into(),
                value,
                remove: false,
            });
            EntryData { entity, ops: ops.to_vec() }
        },
    );
    entries.collect()
}
