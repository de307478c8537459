//! Counts the work of all nodes of a cluster, which share the thread of their test.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use ottla_base::limits::steps;
use ottla_base::limits::work_count::WorkCount;
use ottla_testkit::memory::MemoryDisk;

/// The names of the counts in a `Cost`. The disk and the network in memory copy what they are
/// given, so the allocated bytes include those that are written and sent. A step is a visited
/// entry of the image, or a comparison of names.
pub const MEASURES: [&str; 6] =
    ["disk calls", "bytes read", "allocations", "allocated bytes", "visited partitions", "steps"];

pub const DISK_CALLS_AT: usize = 0;
pub const STEPS_AT: usize = 5;

pub type Cost = [u64; MEASURES.len()];

const VISITS: [WorkCount; 3] =
    [WorkCount::ScannedPartitions, WorkCount::FetchedPartitions, WorkCount::UnpackedPartitions];

thread_local! {
    static DISK_CALLS: Cell<u64> = const { Cell::new(0) };
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    static ALLOCATED_BYTES: Cell<u64> = const { Cell::new(0) };
    static LIVE_BYTES: Cell<i64> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Counting;

// SAFETY: each call goes to the system's allocator, unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation(0, layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count_allocation(0, layout.size());
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count_allocation(layout.size(), size);
        unsafe { System.realloc(at, layout, size) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        LIVE_BYTES.set(LIVE_BYTES.get() - layout.size() as i64);
        unsafe { System.dealloc(at, layout) }
    }
}

fn count_allocation(old_bytes: usize, new_bytes: usize) {
    ALLOCATIONS.set(ALLOCATIONS.get() + 1);
    ALLOCATED_BYTES.set(ALLOCATED_BYTES.get() + new_bytes.saturating_sub(old_bytes) as u64);
    LIVE_BYTES.set(LIVE_BYTES.get() + new_bytes as i64 - old_bytes as i64);
}

/// What this thread has allocated, less what it has freed.
pub fn live_bytes() -> i64 {
    LIVE_BYTES.get()
}

pub struct Meter {
    disks: Vec<MemoryDisk>,
    bytes_read_before: u64,
    steps_before: u64,
}

impl Meter {
    pub fn new(disks: Vec<MemoryDisk>) -> Meter {
        for disk in &disks {
            disk.set_hook(|_, _| {
                DISK_CALLS.set(DISK_CALLS.get() + 1);
                Ok(())
            });
        }
        Meter { disks, bytes_read_before: 0, steps_before: 0 }
    }

    /// The work since the last call.
    pub fn take(&mut self) -> Cost {
        let bytes_read: u64 = self.disks.iter().map(MemoryDisk::bytes_read).sum();
        let steps = steps::total();
        [
            DISK_CALLS.take(),
            bytes_read - std::mem::replace(&mut self.bytes_read_before, bytes_read),
            ALLOCATIONS.take(),
            ALLOCATED_BYTES.take(),
            VISITS.iter().map(|count| count.take() as u64).sum(),
            steps - std::mem::replace(&mut self.steps_before, steps),
        ]
    }
}
