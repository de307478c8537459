//! The simulator's command line: see `docs/contributing/simulation.md`.

#[cfg(madsim)]
mod broker;
#[cfg(madsim)]
mod budget;
#[cfg(madsim)]
mod check;
#[cfg(madsim)]
mod cli;
#[cfg(madsim)]
mod clock;
#[cfg(madsim)]
mod commands;
#[cfg(madsim)]
mod coverage;
mod deadline;
#[cfg(madsim)]
mod disk;
#[cfg(madsim)]
mod drills;
#[cfg(madsim)]
mod env;
#[cfg(madsim)]
mod explore;
#[cfg(madsim)]
mod fields;
#[cfg(madsim)]
mod harness;
#[cfg(madsim)]
mod history;
#[cfg(madsim)]
mod idle;
#[cfg(madsim)]
mod lasting;
#[cfg(madsim)]
mod mutants;
#[cfg(madsim)]
mod nemesis;
#[cfg(madsim)]
mod net;
#[cfg(madsim)]
mod operator;
#[cfg(madsim)]
mod plan;
#[cfg(madsim)]
mod prng;
#[cfg(madsim)]
mod proxy;
#[cfg(madsim)]
mod report;
#[cfg(madsim)]
mod restore;
#[cfg(madsim)]
mod run;
#[cfg(madsim)]
mod scheduler;
#[cfg(madsim)]
mod shrink;
#[cfg(madsim)]
mod store;
#[cfg(madsim)]
mod trace;
#[cfg(madsim)]
mod traffic;
#[cfg(madsim)]
mod triggers;
#[cfg(madsim)]
mod workload;
#[cfg(madsim)]
mod world;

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
