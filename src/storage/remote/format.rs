//! The names of objects, and the frame of those that are not records. Pure.
//!
//! Each object begins with `ottla`, a byte for its kind, and the format as u16. A description goes on with the
//! CRC-32C of the rest, which is a value in postcard's encoding, compressed by zstd.

use std::fmt;
use std::io::Read;

use bytes::Bytes;
use ottla_base::types::TopicIdPartition;
use ottla_protocol::records;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

pub(super) const FIRST_FORMAT: u16 = 1;
pub const TOPICS: &str = "topics";
pub const POINTS: &str = "points";
pub const PACKS: &str = "packs";
pub const MANIFEST: &str = "manifest";
/// In the folder of a deleted topic.
pub const TOMBSTONE: &str = "deleted";
const MAGIC: &[u8] = b"ottla";
const DECOMPRESSED_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    #[error("the object is corrupt")]
    Corrupt,
    #[error("the object has format {0}, which is too new for this release: upgrade it")]
    Newer(u16),
    #[error("the object has gone back to an earlier version")]
    Outdated,
}

/// A value that is stored. Its fields are the format: a change of them needs a new one.
pub trait Stored: Serialize + DeserializeOwned + Send + Sync + 'static {
    const KIND: u8;
    const FORMAT_MAX: u16 = FIRST_FORMAT;

    /// Whether the invariants hold on which its readers rely.
    fn is_valid(&self) -> bool {
        true
    }

    /// The oldest one that can hold this value, so that earlier releases read all that they can.
    fn format(&self) -> u16 {
        FIRST_FORMAT
    }

    fn encode(&self) -> Vec<u8> {
        append_encoded(self, Vec::new())
    }

    fn decode(_format: u16, plain: &[u8]) -> Option<Self> {
        postcard::from_bytes(plain).ok()
    }

    fn to_object(&self) -> Bytes {
        assert!(self.is_valid(), "what is stored can be read again");
        let body = zstd::bulk::compress(&self.encode(), 1).expect("zstd takes any bytes");
        let header = header_of(Self::KIND, self.format());
        [&header[..], &records::crc(0, &body).to_be_bytes(), &body].concat().into()
    }

    fn from_object(bytes: &[u8]) -> Result<Self, ObjectError> {
        let rest = bytes.strip_prefix(MAGIC).and_then(|it| it.strip_prefix(&[Self::KIND]));
        let (format, rest) =
            rest.and_then(<[u8]>::split_first_chunk).ok_or(ObjectError::Corrupt)?;
        let format = u16::from_be_bytes(*format);
        let decode = || {
            let (_, body) = rest
                .split_first_chunk()
                .filter(|(crc, body)| u32::from_be_bytes(**crc) == records::crc(0, body))?;
            let mut plain = Vec::new();
            zstd::Decoder::with_buffer(body)
                .ok()?
                .take(DECOMPRESSED_BYTES_MAX)
                .read_to_end(&mut plain)
                .ok()?;
            Self::decode(format, &plain).filter(Self::is_valid)
        };
        match format {
            0 => Err(ObjectError::Corrupt),
            newer if newer > Self::FORMAT_MAX => Err(ObjectError::Newer(newer)),
            _ => decode().ok_or(ObjectError::Corrupt),
        }
    }
}

pub(crate) fn object_header(kind: u8) -> Bytes {
    header_of(kind, FIRST_FORMAT)
}

fn header_of(kind: u8, format: u16) -> Bytes {
    [MAGIC, &[kind], &format.to_be_bytes()].concat().into()
}

pub(super) fn append_encoded(value: &impl Serialize, mut plain: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(value, &mut plain).expect("a vector takes all");
    plain
}

/// Reads a field before which the object of an earlier release ends. That release ignores it.
pub(super) fn appended_field<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    rest: D,
) -> Result<Option<T>, D::Error> {
    Ok(Option::deserialize(rest).unwrap_or_default())
}

/// The name of an object that never changes. The objects of one upload differ only in `part`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectId {
    /// The revision of the manifest, or the number of the restore point, that alone may add it.
    pub serial: u64,
    pub random: u64,
    pub part: u32,
}

impl ObjectId {
    pub fn parse(name: &str) -> Option<ObjectId> {
        let (serial, rest) = name.split_once('-')?;
        let (random, part) = rest.split_once('-')?;
        Some(ObjectId {
            serial: serial.parse().ok()?,
            random: u64::from_str_radix(random, 16).ok()?,
            part: part.parse().ok()?,
        })
    }

    /// The first object of its upload, which stands for all of them.
    pub fn upload(self) -> ObjectId {
        ObjectId { part: 0, ..self }
    }

    pub fn key(self, folder: &str) -> String {
        format!("{folder}/{self}")
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012}-{:016x}-{}", self.serial, self.random, self.part)
    }
}

pub fn folder_of((topic, index): TopicIdPartition) -> String {
    format!("{TOPICS}/{topic}/{index}")
}

pub fn manifest_key(id: TopicIdPartition) -> String {
    format!("{}/{MANIFEST}", folder_of(id))
}

pub fn point_key(number: u64) -> String {
    format!("{POINTS}/{number:012}")
}
