//! A tap on one client's connection: reads what goes out, and may change what comes in.

use std::collections::VecDeque;
use std::ops::Range;

use ottla_protocol::records::crc;

use super::Fields;
use super::schema::Type;
use super::walk::{Kind, Value, walk};

const LEN_BYTES: usize = 4;
const CORRELATION_BYTES: usize = 4;

pub struct Tap {
    fields: Fields,
    /// Of the client, up to the end of a frame.
    out: Vec<u8>,
    /// Of the broker, up to the end of a frame.
    back: Vec<u8>,
    /// Whole frames of the broker.
    ready: VecDeque<u8>,
    /// Requests without their answers: API, version, correlation id.
    asked: VecDeque<(i16, i16, i32)>,
    /// Somebody speaks no protocol here.
    is_deaf: bool,
}

impl Tap {
    pub fn new(fields: &Fields) -> Tap {
        let fields = fields.clone();
        let (out, back, ready, asked) = Default::default();
        Tap { fields, out, back, ready, asked, is_deaf: false }
    }

    /// The client wrote `data`.
    pub fn on_written(&mut self, data: &[u8]) {
        if self.is_deaf {
            return;
        }
        self.out.extend(data);
        while let Some(frame) = next_frame(&mut self.out) {
            if self.on_request(&frame[LEN_BYTES..]).is_none() {
                self.is_deaf = true;
                return;
            }
        }
    }

    fn on_request(&mut self, frame: &[u8]) -> Option<()> {
        let number = |at: Range<usize>| Some(i16::from_be_bytes(frame.get(at)?.try_into().ok()?));
        let (api, version) = (number(0..2)?, number(2..4)?);
        let correlation = i32::from_be_bytes(frame.get(4..8)?.try_into().ok()?);
        let message = self.fields.tables.messages.get(&(api, true))?;
        // The client's id, and of a flexible header its tagged fields, of which there are none.
        let client_id = usize::try_from(number(8..10)?).unwrap_or(0);
        let header = 10 + client_id + usize::from(message.flexible(version));
        let mut seen = self.fields.state();
        let body = frame.get(header..)?;
        let mut is_answered = true;
        walk(message, version, body, &mut |value| {
            let hash = match value.ty {
                Kind::Array(len, _) => len as u64,
                Kind::Plain(_) => hash(&body[value.at.clone()]),
            };
            seen.value(value.path, hash);
            is_answered &= value.path != "Produce.acks" || body[value.at] != [0, 0];
        })?;
        seen.value(&format!("{}.version", self.fields.tables.apis[&api].name), version as u64);
        if is_answered {
            self.asked.push_back((api, version, correlation));
        }
        Some(())
    }

    /// The broker's bytes arrived.
    pub fn on_read(&mut self, data: &[u8]) {
        if self.is_deaf {
            self.ready.extend(self.back.drain(..));
            self.ready.extend(data);
            return;
        }
        self.back.extend(data);
        while let Some(mut frame) = next_frame(&mut self.back) {
            self.on_answer(&mut frame);
            let len = (frame.len() - LEN_BYTES) as u32;
            frame[..LEN_BYTES].copy_from_slice(&len.to_be_bytes());
            self.ready.extend(frame);
        }
    }

    /// The stream ended: what is left is no frame.
    pub fn on_end(&mut self) {
        self.ready.extend(self.back.drain(..));
    }

    pub fn read(&mut self, most: usize) -> impl Iterator<Item = u8> {
        let count = most.min(self.ready.len());
        self.ready.drain(..count)
    }

    pub fn has_bytes(&self) -> bool {
        !self.ready.is_empty()
    }

    /// `frame` begins with its length, which may be wrong afterwards.
    fn on_answer(&mut self, frame: &mut Vec<u8>) -> Option<()> {
        let after = |at: usize| frame.get(at..at + CORRELATION_BYTES)?.try_into().ok();
        let correlation = i32::from_be_bytes(after(LEN_BYTES)?);
        let (api, version, asked) = self.asked.pop_front()?;
        if asked != correlation {
            self.is_deaf = true;
            return None;
        }
        let message = self.fields.tables.messages.get(&(api, false))?;
        const API_VERSIONS: i16 = 18;
        let tags = message.flexible(version) && api != API_VERSIONS;
        let header = LEN_BYTES + CORRELATION_BYTES + usize::from(tags);
        let (mut lies, lie) = (vec![], self.fields.watch.lie.as_deref());
        let mut seen = self.fields.state();
        let body = &frame[header..];
        walk(message, version, body, &mut |value| {
            if let Kind::Array(_, Type::Struct(_)) = value.ty {
                return;
            }
            match seen.answers.get_mut(value.path) {
                Some(count) => *count += 1,
                None => drop(seen.answers.insert(value.path.to_string(), 1)),
            }
            if lie == Some(value.path) {
                lies.extend(another(&value, body));
            }
        })?;
        if !lies.is_empty() {
            seen.lies += 1;
            if seen.lies.is_multiple_of(self.fields.watch.every.max(1)) {
                // The last one first: what comes before it stays where it is.
                for (at, bytes) in lies.into_iter().rev() {
                    frame.splice(header + at.start..header + at.end, bytes);
                }
            }
        }
        Some(())
    }
}

/// Another value than the one in `body`, and the bytes that it replaces. Something empty gets an element.
fn another(value: &Value<'_>, body: &[u8]) -> Option<(Range<usize>, Vec<u8>)> {
    let length = |bytes: usize| match (value.is_flexible, bytes) {
        (true, _) => vec![2],
        (false, bytes) => (0..bytes).map(|at| u8::from(at + 1 == bytes)).collect(),
    };
    match value.ty {
        Kind::Array(0, ty) => {
            let element = match ty {
                Type::Bool | Type::I8 => vec![0],
                Type::I16 | Type::U16 => vec![0; 2],
                Type::I32 | Type::U32 => vec![0; 4],
                Type::I64 | Type::F64 => vec![0; 8],
                Type::Uuid => vec![0; 16],
                Type::Text => [length(2), vec![b'x']].concat(),
                Type::Bytes | Type::Records | Type::Struct(_) => return None,
            };
            Some((value.length.clone(), [length(4), element].concat()))
        }
        Kind::Array(..) => None,
        Kind::Plain(Type::Text) if value.at.is_empty() => {
            Some((value.length.clone(), [length(2), vec![b'x']].concat()))
        }
        Kind::Plain(_) if value.at.is_empty() => None,
        Kind::Plain(ty) => {
            let mut bytes = body[value.at.clone()].to_vec();
            change(ty, &mut bytes);
            Some((value.at.clone(), bytes))
        }
    }
}

/// Makes another value of the same length.
fn change(ty: &Type, bytes: &mut [u8]) {
    let last = bytes.last_mut().expect("it has bytes");
    match ty {
        Type::Bool => *last ^= 1,
        Type::Text => *last = if *last == b'x' { b'y' } else { b'x' },
        Type::Bytes | Type::Records | Type::Uuid | Type::F64 => *last ^= 1,
        _ => {
            for byte in bytes.iter_mut().rev() {
                *byte = byte.wrapping_add(1);
                if *byte != 0 {
                    break;
                }
            }
        }
    }
}

/// Two values are hardly ever the same.
fn hash(bytes: &[u8]) -> u64 {
    crc(0, bytes).into()
}

/// With its length before it.
pub fn next_frame(bytes: &mut Vec<u8>) -> Option<Vec<u8>> {
    let len = u32::from_be_bytes(bytes.get(..LEN_BYTES)?.try_into().ok()?) as usize;
    let rest = (bytes.len() >= LEN_BYTES + len).then(|| bytes.split_off(LEN_BYTES + len))?;
    Some(std::mem::replace(bytes, rest))
}

#[cfg(test)]
mod tests {
    use ottla_protocol::api::ApiKey;
    use ottla_protocol::frame::{decode_response, encode_request, encode_response};
    use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
    use ottla_protocol::messages::metadata_response::MetadataResponse;
    use ottla_protocol::wire::Text;
    use ottla_protocol::wire::writer::Writer;

    use super::super::Watch;
    use super::*;

    fn ask(tap: &mut Tap, topics: usize) {
        let topic = |n| MetadataRequestTopic {
            name: Some(Text::new(&format!("t{n}"))),
            ..MetadataRequestTopic::default()
        };
        let topics = Some((0..topics).map(topic).collect());
        let request = MetadataRequest { topics, ..MetadataRequest::default() };
        let client = Some(Text::new("me"));
        let frame = encode_request(&mut Writer::new(), 12, 7, client, &request).unwrap();
        for piece in frame.to_bytes().chunks(5) {
            tap.on_written(piece);
        }
    }

    fn answered(tap: &mut Tap) -> MetadataResponse {
        let response = MetadataResponse { controller_id: 41, ..MetadataResponse::default() };
        let encoded = encode_response(&mut Writer::new(), ApiKey::Metadata, 12, 7, &response);
        for piece in encoded.unwrap().to_bytes().chunks(3) {
            tap.on_read(piece);
        }
        let bytes: Vec<u8> = tap.read(usize::MAX).collect();
        decode_response::<MetadataRequest>(bytes[4..].to_vec().into(), 12).unwrap().1
    }

    #[test]
    fn values_of_requests_are_told_apart() {
        let fields = Fields::new(&Watch::default());
        let mut tap = Tap::new(&fields);
        ask(&mut tap, 1);
        ask(&mut tap, 2);
        let seen = fields.seen();
        assert_eq!(seen.requests["Metadata.topics"].len(), 2);
        assert_eq!(seen.requests["Metadata.topics.name"].len(), 2);
        assert_eq!(seen.requests["Metadata.allow_auto_topic_creation"].len(), 1);
        assert!(!tap.is_deaf);
    }

    #[test]
    fn lies_in_one_field_of_some_answers_and_passes_on_the_rest() {
        let lie = Some("Metadata.controller_id".to_string());
        let fields = Fields::new(&Watch { lie, every: 3 });
        let mut tap = Tap::new(&fields);
        let ids: Vec<i32> = (0..6)
            .map(|_| {
                ask(&mut tap, 1);
                answered(&mut tap).controller_id
            })
            .collect();
        assert_eq!(ids, [41, 41, 42, 41, 41, 42]);
        assert_eq!(fields.seen().answers["Metadata.controller_id"], 6);
    }

    #[test]
    fn something_empty_gets_an_element() {
        let lie = Some("Metadata.cluster_id".to_string());
        let fields = Fields::new(&Watch { lie, every: 1 });
        let mut tap = Tap::new(&fields);
        ask(&mut tap, 1);
        let answer = answered(&mut tap);
        assert_eq!((answer.cluster_id.as_deref(), answer.controller_id), (Some("x"), 41));
    }

    #[test]
    fn noise_goes_through_as_it_is() {
        let fields = Fields::new(&Watch::default());
        let mut tap = Tap::new(&fields);
        tap.on_written(&[0, 0, 0, 2, 9, 9]);
        tap.on_read(&[1, 2, 3]);
        assert_eq!(tap.read(9).collect::<Vec<_>>(), [1, 2, 3]);
    }
}
