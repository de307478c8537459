//! The buffers of uploaded blocks, used again. The allocator returns freed memory to the kernel at once, and new pages
//! cost more than the rest of an upload.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{Bytes, BytesMut};

const FREE_MAX: usize = 64;

#[derive(Clone, Default)]
pub struct BlockBuffers(Arc<Mutex<Vec<BytesMut>>>);

struct LentBuffer(BytesMut, BlockBuffers);

impl BlockBuffers {
    /// An empty one. `None` if this length does not fit, or would waste most of it.
    pub fn take(&self, len: usize, block_bytes: usize) -> Option<BytesMut> {
        let fits = (block_bytes / 2..=block_bytes).contains(&len);
        fits.then(|| self.free().pop().unwrap_or_else(|| BytesMut::with_capacity(block_bytes)))
    }

    /// The buffer comes back when the last of these bytes are dropped.
    pub fn freeze(&self, buffer: BytesMut) -> Bytes {
        Bytes::from_owner(LentBuffer(buffer, self.clone()))
    }

    /// To be called now and then, so that an idle broker keeps none.
    pub fn shrink(&self) {
        self.free().pop();
    }

    fn free(&self) -> MutexGuard<'_, Vec<BytesMut>> {
        self.0.lock().expect("nothing panics while it holds them")
    }
}

impl AsRef<[u8]> for LentBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for LentBuffer {
    fn drop(&mut self) {
        let mut free = self.1.free();
        if free.len() < FREE_MAX {
            self.0.clear();
            free.push(std::mem::take(&mut self.0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_comes_back_empty_after_its_last_use() {
        let buffers = BlockBuffers::default();
        let mut buffer = buffers.take(1000, 1000).unwrap();
        buffer.extend(b"records");
        let part = buffers.freeze(buffer).slice(..3);
        assert!(buffers.free().is_empty());
        drop(part);
        assert_eq!(*buffers.free(), [BytesMut::new()]);
        assert_eq!(buffers.take(100, 1000), None);
    }
}
