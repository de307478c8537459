//! The frame at the front of a connection's buffer: how much of it has arrived, how much memory it needs
//! before more is read, and how much may be read then.

use bytes::Bytes;
use ottla_broker::api::table::{Api, Class};
use ottla_protocol::api::ApiKey;
use ottla_protocol::frame::{REQUEST_BYTES_MAX, RequestFrame, decoded_bytes_max};
use ottla_protocol::mirror;

use super::close_reason::CloseReason;
use super::memory::{Purpose, SMALL_BYTES_MAX};

/// A length, and the key of an API.
const PEEKED_BYTES: usize = 4 + 2;
/// The beginning of a large Envelope that shows its protocol, behind a client id of any usual length.
const ENVELOPE_HEAD_BYTES: usize = 512;

/// At most so much of the previous frame counts as arrived. It is the default of a producer's `max.request.size`.
const PREVIOUS_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub struct IncomingFrame {
    /// The size of the frame, without the length field.
    pub size: usize,
    /// The bytes that are in the buffer.
    arrived: usize,
    /// The size of the previous frame of the connection.
    previous_size: usize,
    pub class: Class,
    pub is_fetch: bool,
    pub is_envelope: bool,
}

impl IncomingFrame {
    /// Reads the length and the API key. `None` if they have not arrived yet.
    pub fn peek(
        buffer: &[u8],
        size_max: i32,
        previous_size: usize,
    ) -> Result<Option<IncomingFrame>, CloseReason> {
        let Some(size) = buffer.first_chunk() else { return Ok(None) };
        let size = i32::from_be_bytes(*size);
        if size <= 0 || size > size_max {
            return Err(CloseReason::FrameSize { size, size_max });
        }
        // A frame that is too short to name an API closes the connection.
        let Some(&[_, _, _, _, key @ ..]) = buffer.first_chunk::<PEEKED_BYTES>() else {
            return match size {
                2.. => Ok(None),
                _ => Err(CloseReason::FrameSize { size, size_max }),
            };
        };
        // An unknown API closes the connection when its frame is complete.
        let mut class = Api::find(i16::from_be_bytes(key)).map_or(Class::Plain, |api| api.class);
        let is_envelope = i16::from_be_bytes(key) == ApiKey::Envelope.code();
        if is_envelope && size as usize > SMALL_BYTES_MAX {
            let Some(head) = buffer.get(4..4 + ENVELOPE_HEAD_BYTES) else { return Ok(None) };
            // The call of a mirror has records, and may be as large as a Produce request.
            let head = RequestFrame::decode(Bytes::copy_from_slice(head));
            if head.is_ok_and(|head| mirror::is_call(&head)) {
                class = Class::Append;
            }
        }
        // The leader of a classic group sends the assignments of all members. Like records, they
        // stay in the frame when it is decoded.
        let has_assignments = i16::from_be_bytes(key) == ApiKey::SyncGroup.code();
        if class != Class::Append && !has_assignments && size > REQUEST_BYTES_MAX {
            return Err(CloseReason::RequestSize { size });
        }
        let (size, arrived) = (size as usize, buffer.len() - 4);
        let is_fetch = i16::from_be_bytes(key) == ApiKey::Fetch.code();
        let arrived = arrived.min(size);
        Ok(Some(IncomingFrame { size, arrived, previous_size, class, is_fetch, is_envelope }))
    }

    pub fn is_whole(&self) -> bool {
        self.arrived == self.size
    }

    /// The memory to reserve before more of the frame is read, or before the request runs. While the frame
    /// arrives, that is at most four times what has arrived: a size that was only announced reserves nothing,
    /// and the first bytes fit into the buffer that every connection has. The previous frame counts as well, so the
    /// buffer of a steady producer need not grow, which would copy a third of its records.
    pub fn memory_needed(&self) -> (Purpose, usize) {
        let large = if self.class == Class::Append { Purpose::Records } else { Purpose::Large };
        if !self.is_whole() {
            let arrived = self.arrived + self.previous_size.min(PREVIOUS_BYTES_MAX);
            let ahead = if self.is_large() && arrived >= SMALL_BYTES_MAX { 4 * arrived } else { 0 };
            return (large, ahead.min(self.size));
        }
        // Records stay in the frame; anything else takes memory when it is decoded.
        let decoded_bytes =
            if self.class == Class::Append { 0 } else { decoded_bytes_max(self.size) };
        match self.size + decoded_bytes {
            bytes if bytes > SMALL_BYTES_MAX => (large, bytes),
            bytes if self.is_fetch => (Purpose::Fetch, bytes),
            bytes if self.class.is_long_poll() => (Purpose::LongPoll, bytes),
            bytes => (Purpose::Small, bytes),
        }
    }

    /// Whether the response may need much time or memory.
    pub fn is_expensive(&self) -> bool {
        let (purpose, _) = self.memory_needed();
        self.is_whole() && (purpose == Purpose::Large || self.class == Class::Listing)
    }

    /// Whether the frame is large. A large frame gets a buffer of its own, and is read only up to its end.
    pub fn is_large(&self) -> bool {
        self.size > SMALL_BYTES_MAX
    }

    pub fn missing(&self) -> usize {
        self.size - self.arrived
    }

    /// The bytes that may be read when `memory_needed` is reserved. `None` stands for as many as fit in the
    /// buffer.
    pub fn readable(&self) -> Option<usize> {
        let reserved = self.memory_needed().1.max(SMALL_BYTES_MAX).min(self.size);
        self.is_large().then(|| reserved - self.arrived)
    }
}

#[cfg(test)]
mod tests {
    use ottla_client::any_request::AnyRequest;
    use ottla_protocol::messages::envelope_request::EnvelopeRequest;

    use super::*;

    /// For a Produce request of which only the API key has arrived.
    fn reserved(size: i32, previous_size: usize) -> usize {
        let buffer = [&size.to_be_bytes()[..], &[0, 0]].concat();
        IncomingFrame::peek(&buffer, i32::MAX, previous_size).unwrap().unwrap().memory_needed().1
    }

    #[test]
    fn of_all_envelopes_only_the_call_of_a_mirror_may_be_as_large_as_records() {
        let peek = |mark: &[u8]| {
            let request_data = [mark, &vec![0; REQUEST_BYTES_MAX as usize]].concat().into();
            let envelope = EnvelopeRequest { request_data, ..EnvelopeRequest::default() };
            let frame = envelope.to_frame(0, 1, Some("ottla".into())).unwrap();
            assert!(IncomingFrame::peek(&frame[..100], i32::MAX, 0).unwrap().is_none());
            IncomingFrame::peek(&frame[..1000], i32::MAX, 0).map(|frame| frame.unwrap().class)
        };

        assert_eq!(peek(mirror::MIRROR_MARK).ok(), Some(Class::Append));
        assert!(peek(b"\xff\xffqueue1").is_err());
    }

    #[test]
    fn assignments_have_the_limit_of_records_and_each_refusal_names_its_limit() {
        let refusal = |api: ApiKey, size: i32| {
            let buffer = [&size.to_be_bytes()[..], &api.code().to_be_bytes()].concat();
            IncomingFrame::peek(&buffer, 100 << 20, 0).err().map(|reason| reason.to_string())
        };

        assert_eq!(refusal(ApiKey::SyncGroup, 100 << 20), None);
        let configured = refusal(ApiKey::SyncGroup, (100 << 20) + 1).unwrap();
        assert!(configured.contains("socket.request.max.bytes"), "{configured}");

        let fixed = refusal(ApiKey::JoinGroup, REQUEST_BYTES_MAX + 1).unwrap();
        assert!(fixed.contains("8388608") && !fixed.contains("socket.request"), "{fixed}");
    }

    #[test]
    fn only_a_client_that_has_sent_much_gets_memory_in_advance() {
        assert_eq!(reserved(900_000, 100), 0);
        assert_eq!(reserved(900_000, 800_000), 900_000);
        assert_eq!(reserved(1000, 800_000), 0, "it fits into the buffer of the connection");
        assert_eq!(reserved(100 << 20, 100 << 20), 4 * (PREVIOUS_BYTES_MAX + 2));
    }
}
