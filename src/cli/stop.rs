//! Ctrl-C and SIGTERM: the first asks for a clean stop, the second ends the process at once, and so
//! does the end of the time that a stop may take.

use std::process;
use std::time::Duration;

use ottla_commands::output;
use ottla_commands::signals::StopSignals;
use sd_notify::NotifyState;
use tracing::{info, warn};

use super::supervision;

/// Returns at the first signal, and from then on watches for a second one, for as long as a
/// stop may take.
pub async fn first_signal(mut signals: StopSignals, grace: Duration) {
    let (name, code) = signals.next_signal().await;
    supervision::notify(NotifyState::Stopping);
    if grace.is_zero() {
        exit_now(code, "--shutdown-grace is 0");
    }
    let grace_seconds = grace.as_secs_f64();
    info!(signal = name, grace_seconds, "stopping; a second signal ends at once");
    tokio::spawn(async move {
        tokio::select! {
            biased;
            (name, code) = signals.next_signal() => exit_now(code, name),
            () = tokio::time::sleep(grace) => exit_now(code, "--shutdown-grace is over"),
        }
    });
}

fn exit_now(code: i32, why: &str) -> ! {
    warn!(why, "exiting before the shutdown is complete; the next startup recovers the logs");
    output::finish();
    process::exit(code)
}
