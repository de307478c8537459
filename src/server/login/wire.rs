//! Reads and writes single frames of a peer that has not logged in, outside the memory for requests.
//!
//! Nothing is read beyond the frame, so what follows a failed login is never served.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ottla_base::env::erased::net::{DynReader, DynWriter};
use ottla_security::budget::{Budget, Spender, Turn};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::connection::close_reason::CloseReason;

/// Every peer may send a frame of this size. Few at a time may send a larger one, such as a ticket with many groups.
pub(crate) const SMALL_FRAME_BYTES_MAX: usize = 8 << 10;

/// After the size, key, version, correlation id, and the length of the client id.
const CLIENT_ID_AT: usize = 14;
const NODE_PREFIXES: [&[u8]; 2] = [b"node-", b"broker-"];
const HEAD_BYTES: usize = CLIENT_ID_AT + NODE_PREFIXES[1].len() + 1;

/// The two halves of a connection, and the bytes that were read and not yet used.
pub(crate) struct Wire {
    pub reader: DynReader,
    pub writer: DynWriter,
    pub buffer: BytesMut,
}

impl Wire {
    /// Reads the beginning of the first request, and says whether its client id is that of a node: ours, or
    /// Kafka's. The request is served all the same.
    pub async fn is_from_node(&mut self) -> bool {
        self.fill(HEAD_BYTES).await.is_ok() && self.names_node()
    }

    /// Whether the client id of the request at the front of the buffer has arrived, and is a node's.
    pub fn names_node(&self) -> bool {
        let Some(client_id) = self.buffer.get(CLIENT_ID_AT..) else { return false };
        let mut ids = NODE_PREFIXES.iter().filter_map(|prefix| client_id.strip_prefix(*prefix));
        ids.any(|id| id.first().is_some_and(u8::is_ascii_digit))
    }

    /// The next frame without its length. It may be empty. The turn is for a large one, and must
    /// outlive all that is decoded from it.
    pub async fn read_frame(
        &mut self,
        size_max: i32,
        large_frames: &Budget,
        spender: &Spender,
    ) -> Result<(Bytes, Option<Turn>), CloseReason> {
        self.fill(4).await?;
        let size = i32::from_be_bytes(self.buffer[..4].try_into().expect("four were read"));
        let len = usize::try_from(size).ok().filter(|_| size <= size_max);
        let len = len.ok_or(CloseReason::LoginFrameSize { size, size_max })?;
        let mut permit = None;
        if len > SMALL_FRAME_BYTES_MAX {
            // A length alone takes no permit.
            self.fill(SMALL_FRAME_BYTES_MAX).await?;
            permit = Some(large_frames.take(spender).await);
        }
        self.fill(4 + len).await?;
        self.buffer.advance(4);
        let frame = self.buffer.split_to(len).freeze();
        self.buffer = BytesMut::from(&self.buffer[..]);
        Ok((frame, permit))
    }

    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writer.write_all(bytes).await?;
        self.writer.flush().await
    }

    async fn fill(&mut self, len: usize) -> Result<(), CloseReason> {
        while let Some(missing @ 1..) = len.checked_sub(self.buffer.len()) {
            self.buffer.reserve(missing);
            if self.reader.read_buf(&mut (&mut self.buffer).limit(missing)).await? == 0 {
                let is_within = !self.buffer.is_empty();
                return Err(if is_within {
                    CloseReason::PeerClosedWithinFrame
                } else {
                    CloseReason::PeerClosed
                });
            }
        }
        Ok(())
    }
}
