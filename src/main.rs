//! The binary: the real world, the command line.

// `expect` says why it cannot fail.
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use std::ffi::{c_int, c_long};
use std::process::ExitCode;

#[cfg(test)]
mod tests;
mod version;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

unsafe extern "C" {
    fn mi_option_set(option: c_int, value: c_long);
}

/// `mi_option_purge_delay`, and `mi_option_arena_purge_mult`, which multiplies it for large pieces.
const PURGE_DELAY: c_int = 15;
const ARENA_PURGE_MULT: c_int = 24;

/// How long memory that was freed stays with the process. By default it is a second: that many large
/// requests can be more than the machine has.
const PURGE_DELAY_MS: c_long = 10;

fn main() -> ExitCode {
    // SAFETY: these only set numbers, and no other thread runs yet.
    unsafe {
        mi_option_set(PURGE_DELAY, PURGE_DELAY_MS);
        mi_option_set(ARENA_PURGE_MULT, 1);
    }

    if cfg!(panic = "unwind") {
        abort_on_panic();
    }
    ottla_cli::run(version::text())
}

/// As the release profile does. Otherwise a panic would end only its task, and the broker would go on with a broken
/// invariant.
fn abort_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        std::process::abort();
    }));
}
