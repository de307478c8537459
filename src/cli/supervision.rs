//! What a service manager sends to a node and learns from it: SIGHUP, and systemd's notifications.

use std::io;

use ottla_base::{debug, info, warn};
use ottla_config::config::layers::Layers;
use sd_notify::NotifyState;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::{load, serve};

/// At each SIGHUP, reads the configuration again as at the start. Must be called inside a runtime.
pub fn reloads(arguments: &serve::Arguments) -> io::Result<mpsc::Receiver<Option<Layers>>> {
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
            let loaded = loaded.inspect_err(|error| warn!(%error, "the options stay as they are"));
            if sender.send(loaded.ok().map(|start| start.layers)).await.is_err() {
                return;
            }
        }
    });
    Ok(reloads)
}

/// Does nothing unless systemd has started this process with `Type=notify`.
pub fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        debug!(%error, "cannot notify the service manager");
    }
}
