//! `ottla cluster`: the commands for the brokers, the controllers and the placement of replicas.

use clap::{Args, Subcommand};

use super::failure::Failure;
use super::session::{Caution, Flags, Session};

mod brokers;
mod describe;
mod elect;
mod features;
pub mod health;
mod placement;
pub mod reassignments;
mod voters;

const EXAMPLES: &str = "\
Examples:
  ottla cluster describe
  ottla cluster health --wait
  ottla cluster balance --throttle 50MiB
  ottla cluster decommission 3";

const DESCRIBE_EXAMPLES: &str = "\
Examples:
  ottla cluster describe
  ottla cluster describe --json | jq '.controllers[] | select(.lag > 0)'";

const HEALTH_EXAMPLES: &str = "\
Examples:
  ottla cluster health
  ottla cluster health --wait 5min

The exit code is 0 only if the quorum has a leader, all nodes are up, and no partition lacks a replica.";

const CAN_STOP_EXAMPLES: &str = "\
Examples:
  ottla cluster can-stop 2 --wait

The exit code is 0 only if the quorum keeps its majority, and each partition a leader and min.insync.replicas.";

const DRAIN_EXAMPLES: &str = "\
Examples:
  ottla cluster drain 3 --throttle 50MiB

The broker gets no new replicas until it is unregistered, or until `ottla config unset --broker 3 cordoned.log.dirs`.";

const DECOMMISSION_EXAMPLES: &str = "\
Examples:
  ottla cluster decommission 3 --yes

A broker that still runs is drained, and the exit code is 4: stop it, and run the command again.";

const UNREGISTER_EXAMPLES: &str = "\
Examples:
  ottla cluster unregister 3 --yes

Partitions stop waiting for the replicas of this broker, so records that only it has may be lost. Its replicas
are not reassigned, and a controller stays a voter of the quorum.";

const BALANCE_EXAMPLES: &str = "\
Examples:
  ottla cluster balance --dry-run
  ottla cluster balance --throttle 50MiB
  ottla cluster balance --save plan.json
  ottla cluster balance --leaders-only";

const REASSIGN_EXAMPLES: &str = "\
Examples:
  ottla cluster reassign orders:0,3 --replicas 4,2,1
  ottla cluster reassign orders payments --replication-factor 3
  ottla cluster reassign --add-replicas
  ottla cluster reassign orders --log-dir 2:/mnt/second
  ottla cluster reassign --file plan.json --throttle 50MiB";

const MOVES_EXAMPLES: &str = "\
Examples:
  ottla cluster moves
  ottla cluster moves --wait
  ottla cluster moves --throttle 10MiB
  ottla cluster moves --cancel

After --wait and --cancel all replication throttles are removed.";

const ELECT_EXAMPLES: &str = "\
Examples:
  ottla cluster elect
  ottla cluster elect orders:3 --unclean";

const UPGRADE_EXAMPLES: &str = "\
Examples:
  ottla cluster upgrade --dry-run
  ottla cluster upgrade kraft.version=1 --yes

Nodes of an older release may not be able to join afterwards.";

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
    /// Show the brokers, the controller quorum with its lag, and the feature levels
    #[command(after_help = DESCRIBE_EXAMPLES)]
    Describe,
    /// Check that all nodes are up and all replicas in sync
    #[command(after_help = HEALTH_EXAMPLES)]
    Health(health::Wait),
    /// Check that nodes may be stopped now: the gate of a rolling restart
    #[command(after_help = CAN_STOP_EXAMPLES)]
    CanStop(health::CanStop),
    /// Show the use of each log directory
    #[command(after_help = "Examples:\n  ottla cluster disks")]
    Disks,
    /// Spread replicas over racks, and even out each topic and then the totals of the brokers
    #[command(after_help = BALANCE_EXAMPLES)]
    Balance(placement::Balance),
    /// Move partitions to other brokers or disks, change their replication factor, or run a saved plan
    #[command(after_help = REASSIGN_EXAMPLES)]
    Reassign(placement::Reassign),
    /// Show the reassignments that are under way, and throttle, wait for or cancel them
    #[command(after_help = MOVES_EXAMPLES)]
    Moves(reassignments::Arguments),
    /// Elect the preferred leaders, or any replica of a partition without a leader
    #[command(after_help = ELECT_EXAMPLES)]
    Elect(elect::Arguments),
    /// Cordon brokers, and move all their replicas to the others
    #[command(after_help = DRAIN_EXAMPLES)]
    Drain(placement::Drain),
    /// Drain a broker, and unregister it when it is stopped
    #[command(after_help = DECOMMISSION_EXAMPLES)]
    Decommission(brokers::Decommission),
    /// Unregister a fenced broker that will not come back
    #[command(after_help = UNREGISTER_EXAMPLES)]
    Unregister {
        /// The node id of the broker
        #[arg(value_name = "NODE")]
        node: i32,
        #[command(flatten)]
        caution: Caution,
    },
    /// Add and remove the voters of the controller quorum
    #[command(subcommand, after_help = voters::EXAMPLES)]
    Voters(voters::Command),
    /// Raise the feature levels, after all nodes run a new release
    #[command(after_help = UPGRADE_EXAMPLES)]
    Upgrade(features::Upgrade),
}

impl Arguments {
    pub fn only_shows(&self) -> bool {
        matches!(self.command, Command::Disks)
    }
}

pub async fn run(mut session: Session, arguments: Arguments) -> Result<(), Failure> {
    match arguments.command {
        Command::Describe => describe::run(session).await,
        Command::Health(wait) => health::health(session, &wait).await,
        Command::CanStop(check) => check.run(session).await,
        Command::Disks => brokers::disks(session).await,
        Command::Balance(balance) => balance.run(&mut session).await,
        Command::Reassign(reassign) => reassign.run(&mut session).await,
        Command::Moves(arguments) => arguments.run(&mut session).await,
        Command::Elect(elect) => elect.run(&mut session).await,
        Command::Drain(drain) => drain.run(&mut session).await,
        Command::Decommission(decommission) => decommission.run(&mut session).await,
        Command::Unregister { node, caution } => {
            brokers::unregister(&mut session, node, caution).await
        }
        Command::Voters(command) => command.run(&mut session).await,
        Command::Upgrade(upgrade) => upgrade.run(&mut session).await,
    }
}
