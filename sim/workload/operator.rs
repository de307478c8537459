//! An operator who runs the code of the commands during the faults.
//!
//! A command may fail, or be interrupted at any step. But if it would exit with 0, its work must be
//! done, at once and after all faults (`DescriptionsMatchCluster`). Each command gets a resource of
//! its own, so no late request of another one can undo that work.
//!
//! In four of ten small worlds without a feature, an operator runs the code of the commands during
//! the faults. The commands change topics, options, ACLs, quotas, users, groups, transactions and
//! schemas, and one in four is interrupted. If a command succeeds, its work must be done when it
//! ends, and still after all faults. Voters are removed and added by their commands in these plans,
//! too. A test fails when `src/admin` gets an operation that no workload calls.
//!
//! The operator also makes mistakes that must be refused: it gives a voter the address of another
//! node, aborts by offset a transaction that does not hang, and redrives a record that was never
//! committed. Unclean elections and the removal of a broker that still has replicas may cost
//! records, so only plans without a budget draw them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_admin::topics::{Creation, NewTopic};
use ottla_admin::{Admin, Error, Limits};
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::{Boxed, DynEnv};
use ottla_client::Client;
use ottla_client::shared::SharedClient;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_sim_invariants::Invariant::DescriptionsMatchCluster;
use ottla_sim_plan::operations::{Operation, PlannedOperation};
use ottla_sim_world::history::HistoryEvent;

use super::{RETRY, Workload};

mod coordinators;
mod metadata;
mod registry;
#[cfg(test)]
mod tests;
mod transactions;

/// The groups and transactions use this topic, which has one partition.
const TOPIC: &str = "commanded";

const TIMEOUT_MS: i32 = 10_000;

/// A slower request may have been forwarded twice, and the first copy may still arrive.
const SET_UP_TIME_MAX: Duration = Duration::from_millis(400);
const SET_UP_LIMITS: Limits =
    Limits { read: SET_UP_TIME_MAX, change: SET_UP_TIME_MAX, retry: Duration::ZERO };

/// What one command works with.
#[derive(Clone)]
struct Case {
    /// The name of its topic, user, group, transaction or subject.
    name: String,
    number: i32,
    admin: Admin,
    /// Creates what the command changes. It retries nothing, so a success leaves no request behind.
    set_up: Admin,
    /// For what `Admin` does not do. Its Produce adds no partition to a transaction.
    client: Arc<Mutex<Client<DynEnv>>>,
}

/// Finds out whether the work of a command is done.
enum Proof {
    Metadata(fn(&Case, &MetadataImage) -> bool),
    Asked(fn(&Case) -> Boxed<'_, Result<bool, Error>>),
    /// The command had to make a decision, and the operator knows the right one.
    Verdict {
        is_right: bool,
    },
}

struct Success {
    operation: Operation,
    case: Case,
    proof: Proof,
}

/// The names of its groups begin with this.
pub const CASE_PREFIX: &str = "case-";

pub async fn run(env: &DynEnv, workload: &Workload, name: &str) {
    workload.wait_for_topics(env).await;
    let clock = env.clock();
    let client = workload.client(env, name);
    let admin = Admin::new(&client);
    let set_up = Admin::over(Arc::new(SharedClient::new(&client)), SET_UP_LIMITS);
    let old_client = Arc::new(Mutex::new(transactions::old_client(env, workload, name)));
    while ensure_topic(&admin, TOPIC).await.is_err() && !workload.is_healed() {
        clock.sleep(RETRY).await;
    }

    let mut successes = Vec::new();
    for (number, planned) in (1..).zip(&workload.plan.operations) {
        let PlannedOperation { after_ms, operation, within_ms } = *planned;
        workload.pause(env, Duration::from_millis(after_ms)).await;
        if workload.is_healed() {
            break;
        }

        let case = Case {
            name: format!("{CASE_PREFIX}{number}"),
            number,
            admin: admin.clone(),
            set_up: set_up.clone(),
            client: old_client.clone(),
        };
        let metadata_end = workload.harness.committed_image().provenance.end;
        let outcome = clock.timeout(Duration::from_millis(within_ms), case.run(operation)).await;

        let told = outcome.as_ref().ok().map(|result| result.as_ref().map(drop));
        workload.note(name, format!("{operation:?} of {}: {told:?}", case.name));
        let Ok(Ok(proof)) = outcome else { continue };

        let success = Success { operation, case, proof };
        let is_done = success.is_done(workload).await;
        // After a change of the metadata, a former coordinator may have answered.
        let is_certain = !matches!(success.proof, Proof::Asked(_))
            || workload.harness.committed_image().provenance.end == metadata_end;
        if is_certain && matches!(is_done, Ok(false)) {
            success.refute(workload, "when the command ends");
        }
        successes.push(success);
    }

    while !workload.is_healed() {
        clock.sleep(RETRY).await;
    }
    for success in successes {
        success.check_after_faults(env, workload).await;
        workload.add(name, HistoryEvent::Compared { action: success.operation.label() });
    }
}

impl Case {
    fn run(&self, operation: Operation) -> Boxed<'_, Result<Proof, Error>> {
        match operation {
            Operation::CreateTopic => Box::pin(self.create_topic()),
            Operation::AlterOptions => Box::pin(self.alter_options()),
            Operation::CreateAcls => Box::pin(self.create_acls()),
            Operation::DeleteAcls => Box::pin(self.delete_acls()),
            Operation::AlterQuota => Box::pin(self.alter_quota()),
            Operation::SetPassword => Box::pin(self.set_password()),
            Operation::DeleteUser => Box::pin(self.delete_user()),
            Operation::ResetOffsets => Box::pin(self.reset_offsets()),
            Operation::DeleteOffsets => Box::pin(self.delete_offsets()),
            Operation::DeleteGroup => Box::pin(self.delete_group()),
            Operation::RemoveMember => Box::pin(self.remove_member()),
            Operation::AbortTransaction => Box::pin(self.abort_transaction()),
            Operation::AbortHanging => Box::pin(self.abort_hanging()),
            Operation::AbortOrphan => Box::pin(self.abort_orphan()),
            Operation::RedriveUncommitted => Box::pin(self.redrive_uncommitted()),
            Operation::RegisterSchema => Box::pin(self.register_schema()),
            Operation::SetLevel => Box::pin(self.set_level()),
            Operation::DeleteSubject => Box::pin(self.delete_subject()),
            Operation::ImportSchemas => Box::pin(self.import_schemas()),
            Operation::AdoptSchemas => Box::pin(self.adopt_schemas()),
        }
    }
}

impl Success {
    async fn is_done(&self, workload: &Workload) -> Result<bool, Error> {
        match self.proof {
            Proof::Metadata(holds) => Ok(holds(&self.case, &workload.harness.committed_image())),
            Proof::Asked(ask) => Ok(ask(&self.case).await? || self.has_expired(workload)),
            Proof::Verdict { is_right } => Ok(is_right),
        }
    }

    /// Whether the offset that the command has set was due to expire, and has.
    fn has_expired(&self, workload: &Workload) -> bool {
        self.operation == Operation::ResetOffsets
            && workload.expiries().has_offset_expired(&self.case.name, TOPIC, 0, 0)
    }

    /// A cluster that never answers fails the run, because this client does not end.
    async fn check_after_faults(&self, env: &DynEnv, workload: &Workload) {
        let clock = env.clock();
        let deadline = clock.now().after(workload.former_coordinator_max());
        loop {
            match self.is_done(workload).await {
                Ok(true) => return,
                Ok(false) if clock.now() >= deadline => {
                    return self.refute(workload, "after the faults");
                }
                Ok(false) | Err(_) => clock.sleep(5 * RETRY).await,
            }
        }
    }

    fn refute(&self, workload: &Workload, when: &str) {
        let Success { operation, case, .. } = self;
        let evidence =
            format!("{operation:?} of {} has succeeded, and its result is wrong {when}", case.name);
        workload.broken(DescriptionsMatchCluster, evidence);
    }
}

async fn create_topic(admin: &Admin, name: &str) -> Result<(), Error> {
    let topic = NewTopic { name: name.to_owned(), partitions: Some(1), ..NewTopic::default() };
    Creation::within_ms(admin.timeout_ms()).create(admin, &topic).await
}

async fn ensure_topic(admin: &Admin, name: &str) -> Result<(), Error> {
    match create_topic(admin, name).await {
        Err(error) if error.is(ErrorCode::TopicAlreadyExists) => Ok(()),
        created => created,
    }
}
