//! The simulator's command line: see `docs/contributing/simulation.md`.
//!
//! This package stands in the real world, around the runs of `sim/run`. `cli` lists the `commands`,
//! which give each run a process of its own. `shrink` makes a failing plan small, `report` shows a
//! run in the browser, and `mutants` tests the simulator with planted bugs.

// The manifest says why this package depends on the product's.
use ottla as _;

#[cfg(madsim)]
mod cli;
#[cfg(madsim)]
mod commands;
#[cfg(madsim)]
mod mutants;
#[cfg(madsim)]
mod report;
#[cfg(madsim)]
mod shrink;

#[cfg(madsim)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(madsim)]
fn main() {
    std::process::exit(cli::main());
}

#[cfg(not(madsim))]
fn main() {
    eprintln!(
        "the simulator is built with --cfg madsim: use `cargo sim`, `cargo sim-test`. If you did, \
         an environment variable RUSTFLAGS overrides what they set: unset it"
    );
    std::process::exit(2);
}
