//! Refuses the single steps that lock everybody out, or end all groups. The brokers take them, as
//! Kafka's do, so each command and the console asks here first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ottla_base::types::Uuid;
use ottla_metadata::acls::{Acls, Subject};
use ottla_metadata::authorizer::Policy;
use ottla_metadata::topic::Topic;
use ottla_protocol::error::ErrorCode;
use ottla_security::acl::{Acl, AclFilter, CLUSTER_NAME, Operation, ResourceType};
use ottla_security::principal::Principal;
use ottla_security::sasl::scram::Hash;

use super::options::{self, Resource, Source};
use super::{Admin, Error, acls, cluster, only, users};

/// A change of who may do what.
#[derive(Clone, Copy)]
pub enum AccessChange<'a> {
    DeleteUser(&'a str),
    /// The user has a password for these mechanisms afterwards, and for no other.
    SetMechanisms(&'a str, &'a [Hash]),
    AddAcls(&'a [Acl]),
    DeleteAcls(&'a [Acl]),
}

/// What decides who is an administrator: a user with Alter on the cluster, who can give all rights.
#[derive(Clone)]
struct Rules {
    /// `None` without an authorizer.
    policy: Option<Policy>,
    /// The ACLs of the cluster.
    acls: Vec<Acl>,
    /// The users of SCRAM, with their mechanisms. Brokers know no other accounts.
    users: BTreeMap<String, Vec<Hash>>,
    /// The mechanisms of SCRAM that the broker takes. Empty if it does not show that.
    enabled: Vec<Hash>,
    /// Whether SCRAM is the only mechanism of SASL, as far as the broker shows that.
    takes_only_scram: bool,
}

/// Fails if `names` has a topic in which the coordinators keep their state.
pub fn check_not_internal<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<(), Error> {
    let Some(name) = names.into_iter().find(|name| Topic::is_internal(name)) else { return Ok(()) };
    let loss = match name {
        "__consumer_offsets" => "every group would lose its offsets",
        "__transaction_state" => "every open transaction would hang",
        _ => "every queue would forget which jobs are done",
    };
    Err(Error::Conflict(format!(
        "{name} is an internal topic, and {loss}. To delete it all the same, run the command with --allow-internal"
    )))
}

/// Fails if the cluster has an administrator who logs in with SCRAM, and would have none afterwards.
pub async fn check_keeps_administrator(
    admin: &Admin,
    change: AccessChange<'_>,
) -> Result<(), Error> {
    if let AccessChange::AddAcls(acls) | AccessChange::DeleteAcls(acls) = change
        && !acls.iter().any(|acl| acl.resource_type() == ResourceType::Cluster)
    {
        return Ok(());
    }

    match Rules::read(admin).await?.last_administrator(change) {
        Some(name) => Err(Error::Conflict(format!(
            "{name:?} is the last administrator with a password, so nobody might be able to manage the \
             cluster afterwards. Give another user Alter on the cluster first, or run the command with \
             --allow-lockout"
        ))),
        None => Ok(()),
    }
}

/// The mechanisms of SASL on the listeners of some broker. `None` stands for one that is not SCRAM.
async fn read_mechanisms(admin: &Admin) -> Result<Vec<Option<Hash>>, Error> {
    let broker = Resource::Broker(only(cluster::active_ids(admin).await?.into_iter().min())?);
    let mut settings = match options::describe(admin, &broker, None).await {
        Err(Error::Refused { .. }) => Vec::new(),
        settings => settings?,
    };

    // Beside the options of single listeners, the default says nothing.
    settings.retain(|setting| setting.name.ends_with("sasl.enabled.mechanisms"));
    if settings.len() > 1 {
        settings.retain(|setting| setting.source != Source::Default);
    }
    let names = settings.iter().flat_map(|setting| &setting.value).flat_map(|list| list.split(','));
    Ok(names.map(|name| Hash::parse(name.trim())).collect())
}

impl Rules {
    async fn read(admin: &Admin) -> Result<Rules, Error> {
        let of_cluster = AclFilter { resource_type: ResourceType::Cluster, ..acls::ALL };
        let (policy, acls) = match acls::describe(admin, &[of_cluster]).await {
            Ok(found) => (Some(acls::policy(admin).await?.policy), found),
            Err(error) if error.is(ErrorCode::SecurityDisabled) => (None, Vec::new()),
            Err(error) => return Err(error),
        };
        let users = users::describe(admin, None).await?.into_iter();
        let users = users.map(|(name, held)| (name, held.into_keys().collect())).collect();

        let mechanisms = read_mechanisms(admin).await?;
        let takes_only_scram = mechanisms.iter().all(Option::is_some);
        let enabled = mechanisms.into_iter().flatten().collect();
        Ok(Rules { policy, acls, users, enabled, takes_only_scram })
    }

    /// An administrator of today, if `change` leaves none.
    fn last_administrator(&self, change: AccessChange<'_>) -> Option<&str> {
        let mut after = self.clone();
        match change {
            AccessChange::DeleteUser(name) => _ = after.users.remove(name),
            AccessChange::SetMechanisms(name, hashes) => {
                after.users.insert(name.to_owned(), hashes.to_vec());
            }
            AccessChange::AddAcls(added) => after.acls.extend_from_slice(added),
            AccessChange::DeleteAcls(deleted) => after.acls.retain(|acl| !deleted.contains(acl)),
        }

        // On a cluster that anybody may manage, the accounts matter only if they are the way in.
        let is_open = !self.takes_only_scram && after.administrator_test()(Principal::anonymous());
        if is_open || after.first_administrator().is_some() {
            return None;
        }
        self.first_administrator()
    }

    fn first_administrator(&self) -> Option<&str> {
        let is_administrator = self.administrator_test();
        let is_taken = |hash| self.enabled.is_empty() || self.enabled.contains(hash);
        let with_login = self.users.iter().filter(|(_, hashes)| hashes.iter().any(is_taken));
        with_login
            .map(|(name, _)| name.as_str())
            .find(|name| is_administrator(Principal::user(name)))
    }

    /// The function says whether a principal is an administrator from all hosts, or from one that an
    /// ACL names.
    fn administrator_test(&self) -> impl Fn(Principal) -> bool {
        let mut acls = Acls::default();
        for (number, acl) in (0_u128..).zip(&self.acls) {
            acls.insert(Uuid(number.to_be_bytes()), acl.clone());
        }
        let named = self.acls.iter().filter_map(|acl| acl.host().split('/').next()?.parse().ok());
        let hosts: BTreeSet<IpAddr> = named.chain([Ipv4Addr::UNSPECIFIED.into()]).collect();

        move |principal| {
            let Some(policy) = &self.policy else { return true };
            hosts.iter().any(|host| {
                let subject = Subject::new(principal.clone(), *host);
                let cluster = (ResourceType::Cluster, CLUSTER_NAME);
                policy.decide(&acls, &subject, Operation::Alter, cluster).is_allowed()
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_security::acl::{PatternType, Permission};

    use super::AccessChange::{AddAcls, DeleteAcls, DeleteUser};
    use super::*;

    fn acl(permission: Permission, principal: &str, host: &str) -> Acl {
        let cluster = (ResourceType::Cluster, PatternType::Literal, CLUSTER_NAME);
        Acl::new((permission, Operation::All), cluster, (principal, host))
    }

    fn rules(super_users: &[&str], acls: &[Acl]) -> Rules {
        let super_users = super_users.iter().map(|name| format!("User:{name}")).collect();
        Rules {
            policy: Some(Policy { super_users, allows_without_acls: false }),
            acls: acls.to_vec(),
            users: ["admin", "ops", "shop"]
                .map(|name| (name.to_owned(), vec![Hash::Sha512]))
                .into(),
            enabled: Vec::new(),
            takes_only_scram: true,
        }
    }

    #[test]
    fn a_super_user_may_go_only_if_another_administrator_has_a_password() {
        let alone = rules(&["admin", "nodes"], &[]);
        assert_eq!(alone.last_administrator(DeleteUser("admin")), Some("admin"));
        assert_eq!(alone.last_administrator(DeleteUser("shop")), None);

        let with_ops = rules(&["admin"], &[acl(Permission::Allow, "User:ops", "10.0.0.0/8")]);
        assert_eq!(with_ops.last_administrator(DeleteUser("admin")), None);
    }

    #[test]
    fn an_acl_may_not_take_the_right_from_the_last_administrator() {
        let of_ops = [acl(Permission::Allow, "User:ops", "*")];
        let denial = [acl(Permission::Deny, "User:*", "*")];

        let by_acl = rules(&["nodes"], &of_ops);
        assert_eq!(by_acl.last_administrator(DeleteAcls(&of_ops)), Some("ops"));
        assert_eq!(by_acl.last_administrator(AddAcls(&denial)), Some("ops"));
        assert_eq!(rules(&["admin"], &of_ops).last_administrator(AddAcls(&denial)), None);
    }

    #[test]
    fn without_an_authorizer_the_last_user_stays_only_if_scram_is_the_way_in() {
        let only_user = |takes_only_scram| Rules {
            policy: None,
            acls: Vec::new(),
            users: [("shop".to_owned(), vec![Hash::Sha512])].into(),
            enabled: Vec::new(),
            takes_only_scram,
        };
        assert_eq!(only_user(true).last_administrator(DeleteUser("shop")), Some("shop"));
        assert_eq!(only_user(false).last_administrator(DeleteUser("shop")), None);
    }
}
