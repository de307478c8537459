//! Clients that log in, and the changes of their passwords, ACLs and quotas.

use serde::{Deserialize, Serialize};

/// Where brokers listen for clients that log in.
pub const LOGIN_PORT: u16 = 9094;

/// The topic that the ACLs are about. It has one partition.
pub const GUARDED_TOPIC: &str = "guarded";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TenantPlan {
    pub steps: Vec<TenantStep>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct TenantStep {
    pub after_ms: u64,
    pub node: usize,
    /// Logs in anew, with this one of its passwords.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<u8>,
    pub request: TenantRequest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TenantRequest {
    Produce,
    Fetch,
    Metadata,
    DescribeConfigs,
    /// A broker forwards it to the controller.
    AlterConfigs,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AccessChange {
    pub after_ms: u64,
    pub what: Change,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    Add {
        acl: PlannedAcl,
    },
    Remove {
        acl: PlannedAcl,
    },
    Password {
        tenant: usize,
        password: u8,
    },
    DeleteUser {
        tenant: usize,
    },
    /// For the bytes that the tenant produces, and those that it fetches.
    Quota {
        tenant: usize,
        bytes_per_second: u32,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedAcl {
    /// `None`: every user.
    pub tenant: Option<usize>,
    pub allows: bool,
    /// Kafka's code.
    pub operation: i8,
    pub name: String,
    pub is_prefix: bool,
}

pub fn user_name(tenant: usize) -> String {
    format!("tenant-{tenant}")
}

/// It is also the salt of the credential, so that a checker can tell which password an image has.
pub fn password_text(tenant: usize, password: u8) -> String {
    format!("password-{password}-of-{tenant}")
}
