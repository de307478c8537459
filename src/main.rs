//! The binary: the real world, the command line.

// `expect` says why it cannot fail.
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use std::process::ExitCode;
use std::thread;
use std::time::Duration;

mod version;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long freed memory stays with the process. A busy node reuses its buffers within this time.
const PURGE_INTERVAL: Duration = Duration::from_millis(100);

fn main() -> ExitCode {
    if cfg!(panic = "unwind") {
        abort_on_panic();
    }

    // A process that gets no thread still works, with more memory.
    let _ = thread::Builder::new().name("ottla-purge".to_owned()).spawn(purge_freed_memory);
    ottla_cli::run(version::text())
}

/// Gives freed memory back to the system. By itself, mimalloc does that only after thousands of
/// further allocations, so a node that becomes idle would keep the memory of its largest burst.
///
/// This thread must not read the environment, which the command line changes at its start.
#[expect(clippy::disallowed_methods, reason = "the allocator is outside any `Env`")]
fn purge_freed_memory() {
    loop {
        thread::sleep(PURGE_INTERVAL);
        mimalloc::collect(true);
    }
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
