//! Carries out one plan: it starts brokers and clients in a world, lets the faults strike, and
//! connects the checkers.
//!
//! Invariants:
//! - A run is a function of its plan. A process has only one run.
//! - A fault that destroys data needs a permit of the `budget`.
//! - A run that has tried nothing is reported as vacuous, never as passed.
//!
//! Start at `scenario` in `run`, which has the phases in their order. `broker` boots a node, and
//! `operator` restarts it. `nemesis`, `lasting` and `proxy` bring the faults. `harness` and
//! `traffic` connect clients and connections to the checkers. `idle`, `drills` and `restore` are
//! the last phases, in a cluster that has healed. `file_sweep` needs no plan: it damages each kind
//! of file in a fixed cluster.

#![cfg(madsim)]

use ottla_sim_check as check;
use ottla_sim_check::budget;
use ottla_sim_invariants as invariants;
use ottla_sim_plan as plan;
use ottla_sim_workload as workload;
use ottla_sim_world::{disk, env, fields, history, net, prng, store, trace, triggers, world};

mod broker;
mod coverage;
mod deadline;
pub mod drills;
pub mod file_sweep;
mod harness;
mod idle;
mod lasting;
mod nemesis;
mod operator;
mod proxy;
mod restore;
pub mod run;
mod traffic;
