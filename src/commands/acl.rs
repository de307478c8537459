//! `ottla acl`: what `kafka-acls` does, and the rule that decides a request.

use std::net::IpAddr;

use clap::{Args, Subcommand};
use ottla_admin::acls::{self, ShownPolicy};
use ottla_admin::safeguards::AccessChange;
use ottla_base::types::Uuid;
use ottla_metadata::acls::{Acls, Subject};
use ottla_metadata::authorizer::Verdict;
use ottla_security::acl::{
    Acl, AclFilter, CLUSTER_NAME, Operation, PatternType, Permission, ResourceType, WILDCARD,
};
use ottla_security::principal::Principal;
use serde::Serialize;

use super::escape::quoted;
use super::failure::Failure;
use super::refusal::{CHECK_FAILED, NOT_FOUND, OrFail};
use super::safeguards::Lockout;
use super::session::{Flags, Session};
use super::user;

const EXAMPLES: &str = "\
Examples:
  ottla acl allow --user alice --producer --topic orders
  ottla acl allow --user bob --consumer --topic orders --group billing
  ottla acl allow --user app --operation read,write --topic app. --prefix
  ottla acl deny --user '*' --operation all --cluster --host 10.9.0.0/16
  ottla acl list --topic orders                    all ACLs that apply to the topic
  ottla acl check --user bob --operation write --topic orders
  ottla acl delete --user alice";

const NOT_READ: &str = "ACLs cannot be read";
const COLUMNS: &[&str] =
    &["principal", "permission", "operation", "resource", "pattern", "name", "host"];

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Clone, Debug, Subcommand)]
enum Command {
    /// List all ACLs, or those that the flags select; a name selects all that apply to it
    #[command(after_help = "Examples:\n  ottla acl list --user alice")]
    List(Selection),
    /// Allow operations
    #[command(after_help = EXAMPLES)]
    Allow(Rules),
    /// Deny operations, whatever else allows them
    #[command(after_help = EXAMPLES)]
    Deny(Rules),
    /// Delete the ACLs that the flags select; a name selects only those with exactly that name
    #[command(after_help = "Examples:\n  ottla acl delete --user alice --topic orders --yes")]
    Delete {
        #[command(flatten)]
        selection: Selection,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Show what would be deleted
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        lockout: Lockout,
    },
    /// Say which rule decides a request; the exit code is 10 if it is denied
    #[command(
        after_help = "Examples:\n  ottla acl check --user bob --operation read --topic orders"
    )]
    Check(Selection),
}

#[derive(Args, Clone, Debug)]
struct Rules {
    #[command(flatten)]
    selection: Selection,
    /// What a producer needs: Write on its topics and transactional ids
    #[arg(long, requires = "topic")]
    producer: bool,
    /// What a consumer needs: Read on its topics and groups
    #[arg(long, requires = "topic")]
    consumer: bool,
    /// Show the ACLs, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    lockout: Lockout,
}

#[derive(Args, Clone, Debug)]
struct Selection {
    /// The name of a user, the subject of a certificate, or * for everybody
    #[arg(long, value_name = "NAME", value_parser = super::user::name, alias = "principal")]
    user: Option<String>,
    /// Operations, such as read, write, create, delete, alter, describe, or all
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = operation)]
    operation: Vec<Operation>,
    /// A topic, or * for all
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    /// A consumer group, or * for all
    #[arg(long, value_name = "ID")]
    group: Vec<String>,
    /// A transactional id, or * for all
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// The delegation tokens of this user
    #[arg(long, value_name = "NAME", value_parser = super::user::name)]
    tokens_of: Vec<String>,
    /// The cluster as a whole
    #[arg(long)]
    cluster: bool,
    /// The names are prefixes
    #[arg(long)]
    prefix: bool,
    /// The address of the client, or a range such as 10.0.0.0/8 [default: any; for check 127.0.0.1]
    #[arg(long, value_name = "ADDRESS")]
    host: Option<String>,
}

#[derive(Serialize)]
struct Row<'a> {
    principal: &'a str,
    permission: &'static str,
    operation: &'static str,
    resource: &'static str,
    pattern: &'static str,
    name: &'a str,
    host: &'a str,
}

#[derive(Serialize)]
struct Decision {
    allowed: bool,
    operation: &'static str,
    resource: String,
    rule: String,
}

pub fn operation(text: &str) -> Result<Operation, String> {
    let word = text.replace(['-', '_'], "");
    Operation::ALL
        .iter()
        .copied()
        .find(|it| it.name().eq_ignore_ascii_case(word.trim()))
        .ok_or_else(|| {
            format!(
                "{} is none of {}",
                quoted(text),
                Vec::from_iter(Operation::ALL.iter().map(|it| it.name())).join(", ")
            )
        })
}

impl Selection {
    fn principal(&self) -> Option<String> {
        self.user.as_ref().map(|name| format!("User:{name}"))
    }

    fn resources(&self) -> Vec<(ResourceType, PatternType, String)> {
        let pattern = if self.prefix { PatternType::Prefixed } else { PatternType::Literal };
        let owners = Vec::from_iter(self.tokens_of.iter().map(|name| format!("User:{name}")));
        let named = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
            (ResourceType::User, &owners),
        ];
        let named = named
            .into_iter()
            .flat_map(|(kind, names)| names.iter().map(move |it| (kind, pattern, it.clone())));
        let cluster = (ResourceType::Cluster, PatternType::Literal, CLUSTER_NAME.to_owned());
        named.chain(self.cluster.then_some(cluster)).collect()
    }

    /// With `applying`, a literal name selects the wildcard and the prefixes that cover it, too.
    async fn find(&self, session: &mut Session, applying: bool) -> Result<Vec<Acl>, Failure> {
        let (principal, resources) = (self.principal(), self.resources());
        let all =
            AclFilter { principal: principal.as_deref(), host: self.host.as_deref(), ..acls::ALL };
        let filters = resources.iter().map(|(resource_type, pattern, name)| {
            let pattern_type = if applying && !self.prefix { PatternType::Match } else { *pattern };
            AclFilter { resource_type: *resource_type, pattern_type, name: Some(name), ..all }
        });
        let filters = Vec::from_iter(filters.chain(resources.is_empty().then_some(all)));

        let mut found = acls::describe(&session.admin, &filters).await.or_fail(NOT_READ)?;
        found.retain(|acl| self.operation.is_empty() || self.operation.contains(&acl.operation()));
        Ok(found)
    }
}

impl Arguments {
    pub fn only_shows(&self) -> bool {
        matches!(self.command, Command::List { .. } | Command::Check { .. })
    }
}

pub async fn run(mut session: Session, arguments: Arguments) -> Result<(), Failure> {
    let (acls, headline) = match arguments.command {
        Command::List(selection) => (selection.find(&mut session, true).await?, None),
        Command::Allow(rules) => add(&mut session, &rules, Permission::Allow).await?,
        Command::Deny(rules) => add(&mut session, &rules, Permission::Deny).await?,
        Command::Check(selection) => return check(&mut session, &selection).await,
        Command::Delete { selection, yes, dry_run, lockout } => {
            if selection.user.is_none() && selection.resources().is_empty() {
                return Err(Failure::Usage(
                    "say which ACLs: --user, or a resource such as --topic".to_owned(),
                ));
            }
            let found = selection.find(&mut session, false).await?;
            if found.is_empty() {
                return Err(Failure::Request {
                    code: NOT_FOUND,
                    line: "no ACL matches: see `ottla acl list`".to_owned(),
                });
            }
            let checked = lockout.check(&session.admin, AccessChange::DeleteAcls(&found)).await;
            checked.or_fail("ACLs not deleted")?;
            if !dry_run {
                session
                    .confirm(&format!("Delete {} ACLs? --dry-run shows them.", found.len()), yes)?;
                // Exactly these, whatever was added since they were listed.
                let filters = Vec::from_iter(found.iter().map(acls::as_listed));
                acls::delete(&session.admin, &filters).await.or_fail("ACLs not deleted")?;
            }
            (found, Some(if dry_run { "These ACLs would be deleted:" } else { "Deleted:" }))
        }
    };
    headline.map_or(Ok(()), |headline| session.output.text(headline))?;
    session.output.rows(COLUMNS, &Vec::from_iter(acls.iter().map(row)))
}

fn row(acl: &Acl) -> Row<'_> {
    Row {
        principal: acl.principal(),
        permission: acl.permission().name(),
        operation: acl.operation().name(),
        resource: acl.resource_type().name(),
        pattern: acl.pattern_type().name(),
        name: acl.name(),
        host: acl.host(),
    }
}

async fn add(
    session: &mut Session,
    rules: &Rules,
    permission: Permission,
) -> Result<(Vec<Acl>, Option<&'static str>), Failure> {
    let Rules { selection, producer, consumer, dry_run, lockout } = rules;
    let usage = |line: &str| Failure::Usage(line.to_owned());
    let principal =
        selection.principal().ok_or_else(|| usage("say whose ACL it is: --user NAME"))?;
    let host = selection.host.as_deref().unwrap_or(WILDCARD);
    if host != WILDCARD && ottla_security::acl::AddressRange::parse(host).is_none() {
        return Err(usage("--host takes an address or a range; a host name would match nobody"));
    }
    let mut acls = Vec::new();
    for (kind, pattern, name) in selection.resources() {
        let writes =
            *producer && matches!(kind, ResourceType::Topic | ResourceType::TransactionalId);
        let reads = *consumer && matches!(kind, ResourceType::Topic | ResourceType::Group);
        let given = selection
            .operation
            .iter()
            .filter(|it| **it == Operation::All || kind.operations().contains(it));
        let mut operations = Vec::from_iter(given.copied());
        operations.extend(
            writes.then_some(Operation::Write).into_iter().chain(reads.then_some(Operation::Read)),
        );
        if operations.is_empty() {
            let known = Vec::from_iter(kind.operations().iter().map(|it| it.name())).join(", ");
            return Err(usage(&format!(
                "say with --operation what is meant for the {kind}: All, {known}"
            )));
        }
        if pattern == PatternType::Literal && name.len() > 1 && name.ends_with('*') {
            return Err(usage(
                "only * by itself is a wildcard: leave it out of the name, and add --prefix",
            ));
        }
        acls.extend(
            operations
                .into_iter()
                .map(|it| Acl::new((permission, it), (kind, pattern, &name), (&principal, host))),
        );
    }
    if acls.is_empty() {
        return Err(usage(
            "name a resource: --topic, --group, --transactional-id, --tokens-of or --cluster",
        ));
    }
    lockout.check(&session.admin, AccessChange::AddAcls(&acls)).await.or_fail("ACLs not added")?;
    if !dry_run {
        acls::create(&session.admin, &acls).await.or_fail("ACLs not added")?;
    }
    if let Some(name) = &selection.user {
        user::warn_if_unknown(&session.admin, name).await;
    }
    Ok((acls, dry_run.then_some("Nothing was changed. These ACLs would be added:")))
}

async fn check(session: &mut Session, selection: &Selection) -> Result<(), Failure> {
    let (resources, operations) = (selection.resources(), &selection.operation);
    let Some(user) =
        selection.user.as_ref().filter(|_| !resources.is_empty() && !operations.is_empty())
    else {
        return Err(Failure::Usage(
            "describe a request: --user, --operation, and a resource such as --topic".to_owned(),
        ));
    };
    let host = selection.host.as_deref().unwrap_or("127.0.0.1").parse::<IpAddr>();
    let host = host
        .map_err(|_| Failure::Usage("--host takes the one address of a client here".to_owned()))?;
    let subject = Subject::new(Principal::user(user), host);
    let what = "the options of the authorizer cannot be read";
    let ShownPolicy { policy, is_complete } = acls::policy(&session.admin).await.or_fail(what)?;
    if !is_complete {
        super::output::warn(
            "the broker hides super.users and allow.everyone.if.no.acl.found: they count as not set",
        );
    }
    let mut decisions = Vec::new();
    for (resource_type, _, name) in &resources {
        let applying = AclFilter {
            resource_type: *resource_type,
            pattern_type: PatternType::Match,
            name: Some(name),
            ..acls::ALL
        };
        let mut acls = Acls::default();
        let found = acls::describe(&session.admin, &[applying]).await.or_fail(NOT_READ)?;
        for (id, acl) in (0_u128..).zip(found) {
            acls.insert(Uuid(id.to_be_bytes()), acl);
        }
        decisions.extend(operations.iter().map(|operation| {
            let verdict: Verdict<'_> =
                policy.decide(&acls, &subject, *operation, (*resource_type, name));
            let (resource, rule) = (format!("{resource_type}:{name}"), verdict.to_string());
            Decision { allowed: verdict.is_allowed(), operation: operation.name(), resource, rule }
        }));
    }
    session.output.rows(&["allowed", "operation", "resource", "rule"], &decisions)?;
    match decisions.iter().all(|decision| decision.allowed) {
        true => Ok(()),
        false => Err(Failure::Several { code: CHECK_FAILED, lines: Vec::new() }),
    }
}
