//! Reads what the process has used from Linux and from the runtime.

use std::fs;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;

use super::spare_worker::SpareWorker;
use crate::env::usage::Usage;

pub(super) fn measure(runtime: &Handle, spare: Option<&SpareWorker>) -> Usage {
    let (metrics, cpu) = (runtime.metrics(), clock_gettime(ClockId::ProcessCPUTime));
    let workers = 0..metrics.num_workers();
    let busy: Duration = workers.clone().map(|it| metrics.worker_total_busy_duration(it)).sum();
    let busy = busy.saturating_sub(spare.map_or(Duration::ZERO, SpareWorker::ended_sleep));
    let [status, io] =
        ["status", "io"].map(|name| fs::read_to_string(format!("/proc/self/{name}")).ok());
    Usage {
        cpu: Duration::new(cpu.tv_sec as u64, cpu.tv_nsec as u32),
        busy: busy / (workers.len() - usize::from(spare.is_some())) as u32,
        resident_bytes: number(status.as_deref(), "VmRSS:").map(|kib| kib << 10),
        open_descriptors: fs::read_dir("/proc/self/fd").ok().map(|all| all.count() as u64),
        descriptors_max: getrlimit(Resource::Nofile).current,
        disk_read_bytes: number(io.as_deref(), "read_bytes:"),
        disk_written_bytes: number(io.as_deref(), "write_bytes:"),
    }
}

fn number(text: Option<&str>, label: &str) -> Option<u64> {
    let rest = text?.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}
