//! A super user that makes the tenants and their topic, and then changes their passwords, ACLs and quotas.
//! It does not care whether a change succeeds: the checker reads the committed metadata.

use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::{CallError, Client};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_client_quotas_request::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use ottla_protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use ottla_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use ottla_protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use ottla_protocol::wire::Text;
use ottla_security::acl::{PatternType, Permission, ResourceType};
use ottla_security::sasl::scram::Hash;
use ottla_sim_plan::tenants::{Change, GUARDED_TOPIC, PlannedAcl, password_text, user_name};

use super::Workload;

const HASH: Hash = Hash::Sha256;
const ITERATIONS: u32 = 4096;

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str) {
    workload.wait_for_topics(env).await;
    let mut client = workload.client(env, name);
    while !workload.is_healed() {
        match client.create_topic(GUARDED_TOPIC, 1, &[]).await {
            Ok(_) | Err(CallError::ErrorResponse { code: ErrorCode::TopicAlreadyExists }) => break,
            Err(error) => workload.back_off(env, name, &error).await,
        }
    }
    let tenants = 0..workload.plan.tenants.len();
    let first = tenants.map(|tenant| (0, Change::Password { tenant, password: 0 }));
    let planned = workload.plan.access_changes.iter().map(|it| (it.after_ms, it.what.clone()));
    for (after_ms, change) in first.chain(planned).take_while(|_| !workload.is_healed()) {
        env.clock().sleep(Duration::from_millis(after_ms)).await;
        let result = send(&mut client, &change).await;
        workload.note(name, format!("{change:?}: {result:?}"));
    }
}

async fn send<E: Env>(client: &mut Client<E>, change: &Change) -> Result<(), CallError> {
    match *change {
        Change::Add { ref acl } => {
            client.call(None, &CreateAclsRequest { creations: vec![creation(acl)] }).await.map(drop)
        }
        Change::Remove { ref acl } => {
            client.call(None, &DeleteAclsRequest { filters: vec![filter(acl)] }).await.map(drop)
        }
        Change::Password { tenant, password } => {
            let upsertions = vec![credential(tenant, password)];
            let request = AlterUserScramCredentialsRequest { deletions: vec![], upsertions };
            client.call(None, &request).await.map(drop)
        }
        Change::DeleteUser { tenant } => {
            let name = Text::new(&user_name(tenant));
            let deletions = vec![ScramCredentialDeletion { name, mechanism: HASH.code() }];
            let request = AlterUserScramCredentialsRequest { deletions, upsertions: vec![] };
            client.call(None, &request).await.map(drop)
        }
        Change::Quota { tenant, bytes_per_second } => {
            let entity_name = Some(Text::new(&user_name(tenant)));
            let entity = vec![EntityData { entity_type: "user".into(), entity_name }];
            let value = f64::from(bytes_per_second);
            let ops = ["producer_byte_rate", "consumer_byte_rate"].map(|key| OpData {
                key: key.into(),
                value,
                remove: false,
            });
            let entries = vec![EntryData { entity, ops: ops.to_vec() }];
            let request = AlterClientQuotasRequest { entries, validate_only: false };
            client.call(None, &request).await.map(drop)
        }
    }
}

fn credential(tenant: usize, password: u8) -> ScramCredentialUpsertion {
    let text = Bytes::from(password_text(tenant, password));
    ScramCredentialUpsertion {
        name: Text::new(&user_name(tenant)),
        mechanism: HASH.code(),
        iterations: ITERATIONS as i32,
        salted_password: HASH.stretch(&text, &text, ITERATIONS).expose().to_vec().into(),
        salt: text,
    }
}

fn creation(acl: &PlannedAcl) -> AclCreation {
    let pattern = if acl.is_prefix { PatternType::Prefixed } else { PatternType::Literal };
    let permission = if acl.allows { Permission::Allow } else { Permission::Deny };
    let user = acl.tenant.map_or("*".to_string(), user_name);
    AclCreation {
        resource_type: ResourceType::Topic.code(),
        resource_name: Text::new(&acl.name),
        resource_pattern_type: pattern.code(),
        principal: Text::new(&format!("User:{user}")),
        host: "*".into(),
        operation: acl.operation,
        permission_type: permission.code(),
    }
}

fn filter(acl: &PlannedAcl) -> DeleteAclsFilter {
    let acl = creation(acl);
    DeleteAclsFilter {
        resource_type_filter: acl.resource_type,
        resource_name_filter: Some(acl.resource_name),
        pattern_type_filter: acl.resource_pattern_type,
        principal_filter: Some(acl.principal),
        host_filter: Some(acl.host),
        operation: acl.operation,
        permission_type: acl.permission_type,
    }
}
