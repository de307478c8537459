//! Counts the work of all nodes of a cluster, which share the thread of their test.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use ottla_testkit::memory::MemoryDisk;

use crate::types::work_count::WorkCount;

/// The names of the counts in a `Cost`. The disk and the network in memory copy what they are
/// given, so the allocated bytes include those that are written and sent.
pub const MEASURES: [&str; 5] =
    ["disk calls", "bytes read", "allocations", "allocated bytes", "visited partitions"];

pub const DISK_CALLS_AT: usize = 0;

pub type Cost = [u64; MEASURES.len()];

const VISITS: [WorkCount; 3] =
    [WorkCount::ScannedPartitions, WorkCount::FetchedPartitions, WorkCount::UnpackedPartitions];

thread_local! {
    static DISK_CALLS: Cell<u64> = const { Cell::new(0) };
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    static ALLOCATED_BYTES: Cell<u64> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Counting;

// SAFETY: each call goes to the system's allocator, unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size());
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count_allocation(size.saturating_sub(layout.size()));
        unsafe { System.realloc(at, layout, size) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        unsafe { System.dealloc(at, layout) }
    }
}

fn count_allocation(bytes: usize) {
    ALLOCATIONS.set(ALLOCATIONS.get() + 1);
    ALLOCATED_BYTES.set(ALLOCATED_BYTES.get() + bytes as u64);
}

pub struct Meter {
    disks: Vec<MemoryDisk>,
    bytes_read_before: u64,
}

impl Meter {
    pub fn new(disks: Vec<MemoryDisk>) -> Meter {
        for disk in &disks {
            disk.set_hook(|_, _| {
                DISK_CALLS.set(DISK_CALLS.get() + 1);
                Ok(())
            });
        }
        Meter { disks, bytes_read_before: 0 }
    }

    /// The work since the last call.
    pub fn take(&mut self) -> Cost {
        let bytes_read: u64 = self.disks.iter().map(MemoryDisk::bytes_read).sum();
        [
            DISK_CALLS.take(),
            bytes_read - std::mem::replace(&mut self.bytes_read_before, bytes_read),
            ALLOCATIONS.take(),
            ALLOCATED_BYTES.take(),
            VISITS.iter().map(|count| count.take() as u64).sum(),
        ]
    }
}
