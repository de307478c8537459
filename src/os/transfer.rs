//! Turns single reads and writes, with any answer that the kernel may give, into whole ones.
//!
//! The simulated disk goes through this file, too, so seeds test these rules.
//!
//! | Answer | To a read from the cache | To a read from the device | To a write |
//! |---|---|---|---|
//! | Fewer bytes | the rest is read | the rest is read | the rest is written |
//! | No bytes | the device is read | the file ends here | an error |
//! | `EINTR` | the device is read | the call is repeated | the call is repeated |
//! | Another error | the device is read | an error | an error |

use std::io::{self, IoSlice};

use bytes::BytesMut;

use super::sys::Source;

/// The most parts that Linux accepts in one write.
const PARTS_MAX: usize = 1024;

/// A file for which each read is one system call.
pub trait ReadCall {
    /// Appends at most `len_max` bytes to `into`, and returns how many.
    fn read(&self, at: u64, len_max: u32, into: &mut BytesMut, source: Source) -> io::Result<u32>;
}

/// A file for which each write is one system call.
pub trait WriteCall {
    /// Writes a prefix of `parts`, of which the first has bytes, and returns its length.
    fn write(&mut self, at: u64, parts: &[IoSlice<'_>]) -> io::Result<usize>;
}

/// Appends bytes that are in the page cache to `into`, and returns how many. `None` if only a read
/// from the device can say what the file has at `at`.
pub fn read_cached(
    file: &impl ReadCall,
    at: u64,
    len_max: u32,
    into: &mut BytesMut,
) -> Option<u32> {
    if len_max == 0 {
        return Some(0);
    }

    // Linux 5.9 and 5.10 may return 0 in the middle of a file: see BUGS in readv(2). A start that
    // took that for the end would cut the rest of the log off.
    file.read(at, len_max, into, Source::Cache).ok().filter(|count| *count > 0)
}

/// Reads from the page cache until `bytes` has the `len` bytes from `at` on. Returns false if the
/// rest must be read from the device.
pub fn fill_from_cache(file: &impl ReadCall, at: u64, len: u32, bytes: &mut BytesMut) -> bool {
    while bytes.len() < len as usize {
        let filled = bytes.len() as u32;
        match read_cached(file, at + u64::from(filled), len - filled, bytes) {
            None => return false,
            Some(0) => break,
            Some(_) => {}
        }
    }
    true
}

/// Reads until `bytes` has the `len` bytes from `at` on, or the file ends.
pub fn fill_from_device(
    file: &impl ReadCall,
    at: u64,
    len: u32,
    bytes: &mut BytesMut,
) -> io::Result<()> {
    while bytes.len() < len as usize {
        let filled = bytes.len() as u32;
        match file.read(at + u64::from(filled), len - filled, bytes, Source::Device) {
            Ok(0) => break,
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Writes all of `parts`, one after another, from `at` on.
pub fn write_all(
    file: &mut impl WriteCall,
    mut at: u64,
    mut parts: &[IoSlice<'_>],
) -> io::Result<()> {
    let mut written_of_first = 0;
    loop {
        while let Some(first) = parts.first()
            && written_of_first >= first.len()
        {
            written_of_first -= first.len();
            parts = &parts[1..];
        }
        let Some(first) = parts.first() else { return Ok(()) };

        let outcome = match written_of_first {
            0 => file.write(at, &parts[..parts.len().min(PARTS_MAX)]),
            _ => file.write(at, &[IoSlice::new(&first[written_of_first..])]),
        };
        match outcome {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => {
                at += count as u64;
                written_of_first += count;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::VecDeque;

    use super::*;

    const TEXT: &[u8] = b"0123456789";

    /// Gives these answers first, where a number is the most bytes of the call.
    struct Kernel {
        answers: RefCell<VecDeque<Result<usize, io::ErrorKind>>>,
        written: Vec<u8>,
    }

    impl Kernel {
        fn answering(answers: &[Result<usize, io::ErrorKind>]) -> Kernel {
            Kernel { answers: RefCell::new(answers.iter().copied().collect()), written: vec![] }
        }

        fn next_answer(&self) -> io::Result<usize> {
            Ok(self.answers.borrow_mut().pop_front().unwrap_or(Ok(usize::MAX))?)
        }
    }

    impl ReadCall for Kernel {
        fn read(&self, at: u64, len_max: u32, into: &mut BytesMut, _: Source) -> io::Result<u32> {
            let rest = &TEXT[at as usize..];
            let count = self.next_answer()?.min(rest.len()).min(len_max as usize);
            into.extend_from_slice(&rest[..count]);
            Ok(count as u32)
        }
    }

    impl WriteCall for Kernel {
        fn write(&mut self, at: u64, parts: &[IoSlice<'_>]) -> io::Result<usize> {
            assert_eq!(at, self.written.len() as u64);
            let bytes = parts.iter().flat_map(|part| part.iter()).take(self.next_answer()?);
            self.written.extend(bytes);
            Ok(self.written.len() - at as usize)
        }
    }

    #[test]
    fn only_a_read_from_the_device_finds_the_end_of_a_file() {
        for answer in [Ok(0), Err(io::ErrorKind::WouldBlock), Err(io::ErrorKind::Unsupported)] {
            let kernel = Kernel::answering(&[Ok(4), answer]);
            let mut bytes = BytesMut::new();
            assert!(!fill_from_cache(&kernel, 0, 20, &mut bytes), "{answer:?}");

            fill_from_device(&kernel, 0, 20, &mut bytes).unwrap();
            assert_eq!(bytes, TEXT);
        }
    }

    #[test]
    fn short_and_interrupted_calls_are_completed() {
        let answers = [Ok(1), Err(io::ErrorKind::Interrupted), Ok(2), Ok(4)];

        let mut bytes = BytesMut::new();
        fill_from_device(&Kernel::answering(&answers), 0, 10, &mut bytes).unwrap();
        assert_eq!(bytes, TEXT);

        let mut kernel = Kernel::answering(&answers);
        let parts = [&TEXT[..3], &[], &TEXT[3..5], &TEXT[5..]].map(IoSlice::new);
        write_all(&mut kernel, 0, &parts).unwrap();
        assert_eq!(kernel.written, TEXT);
    }

    #[test]
    fn an_error_of_the_device_is_not_the_end_of_a_file() {
        let kernel = Kernel::answering(&[Ok(4), Err(io::ErrorKind::Other)]);
        assert!(fill_from_device(&kernel, 0, 10, &mut BytesMut::new()).is_err());
    }
}
