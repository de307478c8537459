//! `kafka-acls`: adds, lists and removes ACLs.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, io};

use clap::{ArgGroup, ArgMatches, Args};
use ottla_admin::safeguards::AccessChange;
use ottla_admin::{Admin, acls};
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::wire::Text;
use ottla_security::acl::{
    AclFilter, CLUSTER_NAME, Operation, PatternType, Permission, ResourceType,
};

use self::names::{Entry, Pattern};
use super::connection::{AdminFlags, wait_until_shown};
use super::error::{Error, fail};
use super::{arguments, join, plain, print_line, report};
use crate::safeguards::Lockout;

mod names;

type Acls = BTreeMap<Pattern, BTreeSet<Entry>>;

const NOT_IN_ROLES: [&str; 4] = ["list", "operation", "deny_principal", "deny_host"];

#[derive(Args, Debug)]
#[command(about = "Add, list and remove ACLs, with the flags of Kafka's tool.")]
#[command(group = ArgGroup::new("action").required(true))]
#[command(group = ArgGroup::new("role").multiple(true).requires("topic").conflicts_with_all(NOT_IN_ROLES))]
pub struct Arguments {
    /// Add ACLs
    #[arg(long, group = "action")]
    add: bool,
    /// Remove the named ACLs, or without a principal all ACLs of the resources
    #[arg(long, group = "action")]
    remove: bool,
    /// Print the ACLs of the resources, or all
    #[arg(long, group = "action")]
    list: bool,
    /// A topic, or * for all; may be repeated, like the other resources
    #[arg(long)]
    topic: Vec<String>,
    /// A group
    #[arg(long)]
    group: Vec<String>,
    /// The cluster
    #[arg(long, num_args = 0..=1, default_missing_value = CLUSTER_NAME, value_name = "NAME")]
    #[arg(value_parser = [CLUSTER_NAME])]
    cluster: Option<String>,
    /// A transactional id
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// A delegation token
    #[arg(long, value_name = "ID")]
    delegation_token: Vec<String>,
    /// A user as the resource, for the operations on tokens
    #[arg(long, value_name = "PRINCIPAL")]
    user_principal: Vec<String>,
    /// How names match: literal or prefixed; to list and remove, also any or match
    #[arg(long, value_name = "TYPE", default_value = "literal", value_parser = names::pattern_type)]
    resource_pattern_type: PatternType,
    /// Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, ... [default: All]
    #[arg(long, value_parser = names::operation, conflicts_with = "list")]
    operation: Vec<Operation>,
    /// The principal to allow, such as User:alice
    #[arg(long, value_name = "PRINCIPAL", value_parser = names::principal, conflicts_with = "list")]
    allow_principal: Vec<String>,
    /// The principal to deny
    #[arg(long, value_name = "PRINCIPAL", value_parser = names::principal, conflicts_with = "list")]
    deny_principal: Vec<String>,
    /// The address from which to allow it [default: *]
    #[arg(long, value_name = "HOST", requires = "allow_principal", conflicts_with = "list")]
    allow_host: Vec<String>,
    /// The address from which to deny it [default: *]
    #[arg(long, value_name = "HOST", requires = "deny_principal", conflicts_with = "list")]
    deny_host: Vec<String>,
    /// With --list: only the ACLs of this principal
    #[arg(long, value_parser = names::principal, conflicts_with_all = ["add", "remove"])]
    principal: Vec<String>,
    /// What a producer needs: Write, Describe and Create on the topics
    #[arg(long, group = "role")]
    producer: bool,
    /// What a consumer needs: Read and Describe on the topics, and Read on the groups
    #[arg(long, group = "role", requires = "group")]
    consumer: bool,
    /// With --producer: also IdempotentWrite on the cluster
    #[arg(long, requires = "producer")]
    idempotent: bool,
    /// Remove without asking
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    lockout: Lockout,
    #[command(flatten)]
    flags: AdminFlags,
    /// The controllers to connect to, instead of brokers
    #[arg(long, value_name = "HOST:PORT,...", conflicts_with = "bootstrap_server")]
    bootstrap_controller: Option<String>,
}

pub fn run(matches: &ArgMatches) -> Result<(), Error> {
    let arguments: Arguments = arguments(matches);
    let acls = if arguments.list { Acls::new() } else { arguments.acls()? };
    let connection = arguments.flags.connection(arguments.bootstrap_controller.as_ref())?;
    let lockout = arguments.lockout.unless_at_controllers(connection.is_to_controllers);
    let done = connection.run(async |client| {
        let admin = &Admin::new(client);
        if arguments.list {
            return arguments.list(admin).await;
        }
        for (pattern, entries) in &acls {
            if arguments.add {
                add(admin, pattern, entries, lockout).await?;
            } else if arguments.force || confirm(pattern, entries)? {
                remove(admin, pattern, entries, lockout).await?;
            }
        }
        Ok(())
    });
    if let Err(error @ (Error::Refused { .. } | Error::Other(_))) = &done {
        report(&format!("Error while executing ACL command: {}", error.with_class()))?;
    }
    done
}

impl Arguments {
    fn patterns(&self) -> BTreeSet<Pattern> {
        let named = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
            (ResourceType::DelegationToken, &self.delegation_token),
            (ResourceType::User, &self.user_principal),
        ];
        let pattern_type = self.resource_pattern_type;
        let named = named.into_iter().flat_map(|(resource_type, names)| {
            let named = names.iter().map(|name| Text::new(name.trim()));
            named.map(move |name| Pattern { resource_type, name, pattern_type })
        });
        // The cluster has one name, so it has no prefixed ACLs.
        let has_cluster = self.idempotent || self.cluster.is_some();
        named.chain(has_cluster.then(Pattern::cluster)).cold_collect()
    }

    /// What to add or remove. A pattern without entries stands for all of its entries.
    fn acls(&self) -> Result<Acls, Error> {
        if self.add
            && ![PatternType::Literal, PatternType::Prefixed].contains(&self.resource_pattern_type)
        {
            return fail("--add needs --resource-pattern-type literal or prefixed");
        }
        if self.add && self.allow_principal.is_empty() && self.deny_principal.is_empty() {
            return fail("--add needs --allow-principal or --deny-principal");
        }
        if self.cluster.is_some() && self.resource_pattern_type == PatternType::Prefixed {
            return fail("--cluster cannot be used with --resource-pattern-type prefixed");
        }
        let mut acls = Acls::new();
        for pattern in self.patterns() {
            let operations = self.operations(&pattern);
            // Kafka's documentation once had `--producer --cluster`.
            if operations.is_empty() && self.producer {
                continue;
            }
            if operations.is_empty() {
                return fail("--consumer takes --topic and --group, and no other resource");
            }
            pattern.check_operations(&operations)?;
            let allowed =
                entries(&self.allow_principal, &self.allow_host, &operations, Permission::Allow);
            let denied =
                entries(&self.deny_principal, &self.deny_host, &operations, Permission::Deny);
            acls.insert(pattern, allowed.into_iter().chain(denied).cold_collect());
        }
        match acls.is_empty() {
            true => fail("name a resource: --topic, --group, --cluster, --transactional-id, ..."),
            false => Ok(acls),
        }
    }

    fn operations(&self, pattern: &Pattern) -> Vec<Operation> {
        use Operation::{Create, Describe, IdempotentWrite, Read, Write};
        if !self.producer && !self.consumer {
            return if self.operation.is_empty() {
                vec![Operation::All]
            } else {
                self.operation.clone()
            };
        }
        let roles: [(bool, ResourceType, &[Operation]); 5] = [
            (self.producer, ResourceType::Topic, &[Write, Describe, Create]),
            (self.producer, ResourceType::TransactionalId, &[Write, Describe]),
            (self.idempotent, ResourceType::Cluster, &[IdempotentWrite]),
            (self.consumer, ResourceType::Topic, &[Read, Describe]),
            (self.consumer, ResourceType::Group, &[Read]),
        ];
        let roles = roles.iter().filter(|(is_set, of, _)| *is_set && *of == pattern.resource_type);
        roles.flat_map(|(.., operations)| *operations).copied().collect()
    }

    async fn list(&self, admin: &Admin) -> Result<(), Error> {
        let patterns = self.patterns();
        let mut filters: Vec<AclFilter<'_>> = patterns.iter().map(Pattern::filter).collect();
        filters.extend(patterns.is_empty().then_some(acls::ALL));

        let mut acls = Acls::new();
        for acl in acls::describe(admin, &filters).await? {
            acls.entry(Pattern::of(&acl)).or_default().insert(Entry::of(&acl));
        }

        if self.principal.is_empty() {
            return print_acls(&acls, |_| true);
        }
        for principal in &self.principal {
            print_line(&format!("ACLs for principal `{}`", plain(principal)))?;
            print_acls(&acls, |entry| entry.principal == principal.as_str())?;
        }
        Ok(())
    }
}

fn entries(
    principals: &[String],
    hosts: &[String],
    operations: &[Operation],
    permission: Permission,
) -> Vec<Entry> {
    let any_host = ["*".to_owned()];
    let hosts = if hosts.is_empty() { &any_host } else { hosts };
    let mut entries = Vec::new();
    for (principal, host) in
        principals.iter().flat_map(|it| hosts.iter().map(move |host| (it, host)))
    {
        entries.extend(operations.iter().map(|&operation| Entry {
            principal: Text::new(principal),
            host: Text::new(host.trim()),
            operation,
            permission,
        }));
    }
    entries
}

fn indented<T: fmt::Display>(entries: impl IntoIterator<Item = T>) -> String {
    join(entries.into_iter().map(|entry| format!("\t{entry}")), "\n")
}

fn print_acls(acls: &Acls, is_shown: impl Fn(&Entry) -> bool) -> Result<(), Error> {
    for (pattern, entries) in acls {
        let lines = indented(entries.iter().filter(|entry| is_shown(entry)));
        if !lines.is_empty() {
            print_line(&format!("Current ACLs for resource `{pattern}`:\n{lines}\n"))?;
        }
    }
    Ok(())
}

/// The entries of all resources that match `pattern`.
async fn entries_of(
    admin: &Admin,
    pattern: &Pattern,
) -> Result<BTreeSet<Entry>, ottla_admin::Error> {
    Ok(acls::describe(admin, &[pattern.filter()]).await?.iter().map(Entry::of).cold_collect())
}

async fn add(
    admin: &Admin,
    pattern: &Pattern,
    all: &BTreeSet<Entry>,
    lockout: Lockout,
) -> Result<(), Error> {
    let existing = entries_of(admin, pattern).await?;
    for entry in all.intersection(&existing) {
        report(&format!("Acl (pattern={pattern}, entry={entry}) already exists."))?;
    }
    let new: Vec<&Entry> = all.difference(&existing).collect();
    if new.is_empty() {
        return Ok(());
    }
    let added = Vec::from_iter(new.iter().map(|entry| pattern.with(entry)));
    lockout.check(admin, AccessChange::AddAcls(&added)).await?;
    report(&format!("Adding ACLs for resource `{pattern}`: \n {}\n", indented(&new)))?;

    acls::create(admin, &added).await?;
    wait_until_shown(admin, async |broker| Ok(all.is_subset(&entries_of(broker, pattern).await?)))
        .await;
    Ok(())
}

fn confirm(pattern: &Pattern, entries: &BTreeSet<Entry>) -> Result<bool, Error> {
    let what = match entries.is_empty() {
        true => "delete all ACLs for".to_owned(),
        false => format!("remove ACLs: \n {}\n from", indented(entries)),
    };
    report(&format!("Are you sure you want to {what} resource filter `{pattern}`? (y/n)"))?;
    let mut answer = String::new();
    match io::stdin().read_line(&mut answer) {
        Ok(0) | Err(_) => fail("there is no answer on standard input: confirm with --force"),
        Ok(_) => Ok(answer.trim().eq_ignore_ascii_case("y")),
    }
}

async fn remove(
    admin: &Admin,
    pattern: &Pattern,
    entries: &BTreeSet<Entry>,
    lockout: Lockout,
) -> Result<(), Error> {
    let named = Vec::from_iter(entries.iter().map(|entry| pattern.with(entry)));
    let mut filters = Vec::from_iter(named.iter().map(acls::exactly));
    filters.extend(entries.is_empty().then(|| pattern.filter()));
    lockout.check(admin, AccessChange::DeleteAcls(&acls::describe(admin, &filters).await?)).await?;
    acls::delete(admin, &filters).await?;

    wait_until_shown(admin, async |broker| Ok(acls::describe(broker, &filters).await?.is_empty()))
        .await;
    Ok(())
}
