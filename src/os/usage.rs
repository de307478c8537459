//! Reads what the process has used from the system and from the runtime.

use std::time::Duration;

use ottla_base::env::usage::Usage;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;

use super::spare_worker::SpareWorker;
use super::sys::NATIVE;

pub(super) fn measure(runtime: &Handle, spare: Option<&SpareWorker>) -> Usage {
    let (metrics, cpu) = (runtime.metrics(), clock_gettime(ClockId::ProcessCPUTime));
    let workers = 0..metrics.num_workers();
    let busy: Duration = workers.clone().map(|it| metrics.worker_total_busy_duration(it)).sum();
    let busy = busy.saturating_sub(spare.map_or(Duration::ZERO, SpareWorker::ended_sleep));
    let process = NATIVE.usage();

    Usage {
        cpu: Duration::new(cpu.tv_sec as u64, cpu.tv_nsec as u32),
        busy: busy / (workers.len() - usize::from(spare.is_some())) as u32,
        resident_bytes: process.resident_bytes,
        open_descriptors: process.open_descriptors,
        descriptors_max: getrlimit(Resource::Nofile).current,
        disk_read_bytes: process.disk_read_bytes,
        disk_written_bytes: process.disk_written_bytes,
    }
}
