//! What a service manager sends to a node and learns from it: SIGHUP, and systemd's notifications.

use std::time::Duration;
use std::{env, io};

use ottla_config::layers::Layers;
use ottla_os::sys::MemoryLimit;
use sd_notify::NotifyState;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tracing::{debug, info, warn};

use super::{load, memory_limit, serve};

const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// At each SIGHUP, reads the configuration again as at the start. Must be called inside a runtime.
pub fn reloads(
    arguments: &serve::Arguments,
    memory_limit: Option<MemoryLimit>,
) -> io::Result<mpsc::Receiver<Option<Layers>>> {
    let (mut hangups, arguments) = (signal(SignalKind::hangup())?, arguments.clone());
    let (sender, reloads) = mpsc::channel(1);
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            info!(signal = "SIGHUP", "reloading the configuration and the certificates");
            let arguments = arguments.clone();
            let Ok(loaded) = tokio::task::spawn_blocking(move || load::load(&arguments)).await
            else {
                return;
            };
            let mut loaded =
                loaded.inspect_err(|error| warn!(%error, "the options stay as they are"));
            if let (Ok(start), Some(limit)) = (&mut loaded, &memory_limit) {
                memory_limit::fit(start, limit);
            }
            if sender.send(loaded.ok().map(|start| start.layers)).await.is_err() {
                return;
            }
        }
    });
    Ok(reloads)
}

/// Keeps the line of `systemctl status` up to date with the `reasons` why the node is not ready,
/// until they are `None`. Must be called inside a runtime.
pub fn report_status(reasons: impl Fn() -> Option<Vec<String>> + Send + 'static) {
    if env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }

    tokio::spawn(async move {
        let mut reported = String::new();
        loop {
            let Some(reasons) = reasons() else { return };

            // A line break in a path would begin another notification.
            let status = match reasons.is_empty() {
                true => "ready".to_owned(),
                false => reasons.join("; ").replace('\n', " "),
            };
            if status != reported {
                notify(NotifyState::Status(&status));
                reported = status;
            }

            tokio::time::sleep(STATUS_INTERVAL).await;
        }
    });
}

/// Does nothing unless systemd has started this process with `Type=notify`.
pub fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        debug!(%error, "cannot notify the service manager");
    }
}
