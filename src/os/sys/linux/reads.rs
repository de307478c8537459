//! Reads that must not wait for the device, and what replaces them where they are refused.
//!
//! Overlayfs and tmpfs refuse `RWF_NOWAIT`, and emulators and sandboxes may lack `preadv2`. There
//! `mincore` says what the page cache holds, and `pread` reads it.

use std::ffi::c_long;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::AsRawFd;

use rustix::io::{Errno, ReadWriteFlags};

use crate::sys::portable::Portable;
use crate::sys::{Source, System, is_unsupported};

/// To find out whether bytes are cached, one of this many is read. Linux reads ahead this much at a
/// time.
const PROBE_EVERY: usize = 128 << 10;

pub(super) fn read_at(
    file: &File,
    into: &mut [MaybeUninit<u8>],
    at: u64,
    source: Source,
) -> io::Result<usize> {
    match preadv2(file, into, at, source) {
        Err(error) if is_unsupported(error) => {}
        outcome => return Ok(outcome?),
    }

    if source == Source::Cache && !are_resident(file, at..at + into.len() as u64) {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    Portable.read_at(file, into, at, Source::Device)
}

pub(super) fn are_cached(file: &File, bytes: Range<u64>) -> bool {
    assert!(!bytes.is_empty(), "there is a byte to look for");

    // The last byte comes first, because a miss behind the last read would start the read-ahead.
    let last = bytes.end - 1;
    for at in [last].into_iter().chain((bytes.start..last).step_by(PROBE_EVERY)) {
        match preadv2(file, &mut [MaybeUninit::uninit()], at, Source::Cache) {
            Ok(1..) => {}
            Err(error) if is_unsupported(error) => return are_resident(file, bytes),
            Ok(0) | Err(_) => return false,
        }
    }
    true
}

/// That of rustix takes only initialized memory, and zeroing it would be a second pass over each
/// read.
fn preadv2(
    file: &File,
    into: &mut [MaybeUninit<u8>],
    at: u64,
    source: Source,
) -> Result<usize, Errno> {
    let parts = [libc::iovec { iov_base: into.as_mut_ptr().cast(), iov_len: into.len() }];
    let flags = match source {
        Source::Cache => ReadWriteFlags::NOWAIT,
        Source::Device => ReadWriteFlags::empty(),
    };

    // SAFETY: `file` is open, and the kernel writes only within `into`, which is borrowed for the
    // call.
    let count = unsafe {
        libc::syscall(
            libc::SYS_preadv2,
            file.as_raw_fd() as c_long,
            parts.as_ptr(),
            parts.len(),
            // The position takes two words. A kernel of 64 bits reads only the first.
            at as c_long,
            (at >> 32) as c_long,
            flags.bits() as c_long,
        )
    };
    usize::try_from(count).map_err(|_| super::last_error())
}

/// Whether all pages of these bytes are in the page cache. False if the kernel does not say.
fn are_resident(file: &File, bytes: Range<u64>) -> bool {
    let page_bytes = rustix::param::page_size();
    let start = bytes.start - bytes.start % page_bytes as u64;
    let Ok(offset) = libc::off_t::try_from(start) else { return false };
    let Ok(len) = usize::try_from(bytes.end - start) else { return false };

    let anywhere = std::ptr::null_mut();
    // SAFETY: `file` is open, and a new mapping changes no memory that is in use.
    let mapping = unsafe {
        libc::mmap(anywhere, len, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), offset)
    };
    if mapping == libc::MAP_FAILED {
        return false;
    }

    let mut pages = vec![0_u8; len.div_ceil(page_bytes)];
    // SAFETY: `mapping` has `len` bytes, and `pages` has a byte for each of its pages.
    let is_known = unsafe { libc::mincore(mapping, len, pages.as_mut_ptr()) } == 0;
    // SAFETY: nothing refers to the mapping.
    unsafe { libc::munmap(mapping, len) };

    is_known && pages.iter().all(|page| page & 1 == 1)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn written_bytes_count_as_cached_on_tmpfs_too() {
        for folder in [std::env::temp_dir(), "/dev/shm".into()] {
            let Ok(mut file) = tempfile::tempfile_in(&folder) else { continue };
            file.write_all(&vec![7; 300_000]).unwrap();

            assert!(are_cached(&file, 5..300_000), "{folder:?}");
            assert!(are_resident(&file, 5..300_000), "{folder:?}");
            assert!(!are_resident(&file, 5..900_000), "{folder:?}");

            let read = read_at(&file, &mut [MaybeUninit::uninit(); 9], 70_000, Source::Cache);
            assert_eq!(read.unwrap(), 9, "{folder:?}");
        }
    }
}
