//! The commands that an operator runs during the faults. Those that move replicas are in `commands`.

use clap::ValueEnum;
use ottla_config::values::schemas;
use ottla_sim_world::prng::Prng;
use serde::{Deserialize, Serialize};

use super::Plan;

/// The label of each operation begins with this.
pub const LABEL: &str = "operator, ";

const VERIFICATION: &str = "transaction.partition.verification.enable";

/// Of the small worlds without a feature.
const WITH_OPERATOR: f64 = 0.4;
const OPERATIONS_MAX: u64 = 200;
const PAUSE_MS_MAX: u64 = 800;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    CreateTopic,
    AlterOptions,
    CreateAcls,
    DeleteAcls,
    AlterQuota,
    SetPassword,
    DeleteUser,
    ResetOffsets,
    DeleteOffsets,
    DeleteGroup,
    RemoveMember,
    AbortTransaction,
    AbortHanging,
    AbortOrphan,
    RedriveUncommitted,
    RegisterSchema,
    SetLevel,
    DeleteSubject,
    ImportSchemas,
    AdoptSchemas,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedOperation {
    pub after_ms: u64,
    pub operation: Operation,
    /// The command is interrupted if it takes longer.
    pub within_ms: u64,
}

impl Operation {
    pub fn all() -> &'static [Operation] {
        Operation::value_variants()
    }

    /// A batch counts under this name how often a success was judged.
    pub fn label(self) -> String {
        format!("{LABEL}{self:?}")
    }
}

impl Plan {
    pub(super) fn draw_operations(&mut self, prng: &mut Prng) {
        if self.wanted.is_empty() && prng.happens(WITH_OPERATOR) {
            self.add_operations(prng);
        }
    }

    pub(super) fn add_operations(&mut self, prng: &mut Prng) {
        self.draw_transaction_options(prng);
        // A transaction can only hang if the broker does not ask its coordinator.
        self.options.insert(VERIFICATION.to_owned(), "false".to_owned());
        let replicas = self.brokers().count().to_string();
        self.options.insert(schemas::REPLICATION_FACTOR.to_owned(), replicas);

        for _ in 0..OPERATIONS_MAX.min(2 * self.lasts_ms / PAUSE_MS_MAX) {
            self.operations.push(PlannedOperation {
                after_ms: prng.between(0..PAUSE_MS_MAX),
                operation: *prng.pick(Operation::all()),
                within_ms: *prng.pick(&[10, 5000, 5000, 5000]),
            });
        }
    }
}
