//! Requests and responses with their headers and lengths.
//!
//! On the wire a frame is a length of four bytes, a header, a body. Decoding takes a frame without
//! its length, encoding makes one with it. Bytes behind the body of a request are ignored, as
//! Kafka does; behind that of a response they are an error.

use bytes::Bytes;

use super::api::ApiKey;
use super::messages::request_header::RequestHeader;
use super::messages::response_header::ResponseHeader;
use super::wire::reader::Reader;
use super::wire::writer::{Encoded, Writer};
use super::wire::{DecodeError, EncodeError, Message, Request, Text};

/// The largest request without records or the assignments of a group.
pub const REQUEST_BYTES_MAX: i32 = 8 << 20;

/// The memory that decoding a request without records may take, for each of its bytes and in all. Ordinary
/// requests take a few bytes for each; a hostile one of empty names and arrays would take a hundred.
const DECODED_PER_BYTE: usize = 16;
const DECODED_BYTES_MAX: usize = 64 << 20;
/// For a Produce request: its records stay in the frame. This is enough for a hundred thousand partitions.
const PRODUCE_DECODED_BYTES_MAX: usize = 16 << 20;
/// The memory that every request may use, because small requests may have many empty fields.
const DECODED_BYTES_ALWAYS: usize = 32 << 10;

/// The memory that decoding a request of `size` bytes may use, in addition to `DECODED_BYTES_ALWAYS`.
pub fn decoded_bytes_max(size: usize) -> usize {
    DECODED_BYTES_MAX.min(DECODED_PER_BYTE * size)
}

/// A request with its header decoded and its body not. The version may be unknown: ApiVersions answers such
/// a request, any other closes the connection.
#[derive(Clone, Debug)]
pub struct RequestFrame {
    pub api: ApiKey,
    pub version: i16,
    pub correlation_id: i32,
    pub client_id: Option<Text>,
    body: Reader,
}

impl RequestFrame {
    pub fn decode(frame: Bytes) -> Result<RequestFrame, DecodeError> {
        let mut r = Reader::new(frame.clone());
        let key: i16 = r.get("request_api_key")?;
        let version: i16 = r.get("request_api_version")?;
        let api = ApiKey::from_code(key).ok_or(DecodeError::UnknownApi { key })?;

        let decoded = match api {
            ApiKey::Produce => PRODUCE_DECODED_BYTES_MAX.min(decoded_bytes_max(frame.len()) / 2),
            _ => decoded_bytes_max(frame.len()),
        };
        let mut body = Reader::with_budget(frame, DECODED_BYTES_ALWAYS + decoded);
        let header = RequestHeader::decode(&mut body, api.request_header_version(version))?;
        let RequestHeader { correlation_id, client_id, .. } = header;
        Ok(RequestFrame { api, version, correlation_id, client_id, body })
    }

    pub fn body<R: Request>(self) -> Result<R, DecodeError> {
        assert!(R::API == self.api, "{} read as {}", self.api, R::NAME);
        let version = self.version;
        R::decode(&mut self.into_body(), version)
    }

    /// The undecoded body.
    pub fn into_body(self) -> Reader {
        self.body
    }
}

pub fn encode_request<R: Request>(
    w: &mut Writer,
    version: i16,
    correlation_id: i32,
    client_id: Option<Text>,
    request: &R,
) -> Result<Encoded, EncodeError> {
    let header = RequestHeader {
        request_api_key: R::KEY,
        request_api_version: version,
        correlation_id,
        client_id,
    };
    encode(w, &header, R::API.request_header_version(version), request, version)
}

/// The header of an ordinary response, with only the correlation id.
impl From<i32> for ResponseHeader {
    fn from(correlation_id: i32) -> ResponseHeader {
        ResponseHeader { correlation_id, ..ResponseHeader::default() }
    }
}

/// `M` is the response of `api`.
pub fn encode_response<M: Message>(
    w: &mut Writer,
    api: ApiKey,
    version: i16,
    header: impl Into<ResponseHeader>,
    response: &M,
) -> Result<Encoded, EncodeError> {
    assert!(api.code() == M::KEY, "{} answers no {api}", M::NAME);
    let header = header.into();
    encode(w, &header, api.response_header_version(version), response, version)
}

/// The correlation id of a response. It identifies the request, whose version is needed to decode the
/// response.
pub fn correlation_id(response: &Bytes) -> Result<i32, DecodeError> {
    Reader::new(response.clone()).get("correlation_id")
}

pub fn decode_response<R: Request>(
    frame: Bytes,
    version: i16,
) -> Result<(ResponseHeader, R::Response), DecodeError> {
    read_response::<R>(&mut Reader::new(frame), version)
}

/// As `decode_response`, with the memory budget of `reader`.
pub fn read_response<R: Request>(
    reader: &mut Reader,
    version: i16,
) -> Result<(ResponseHeader, R::Response), DecodeError> {
    reader.expect_response();

    let header = ResponseHeader::decode(reader, R::API.response_header_version(version))?;
    let response = R::Response::decode(reader, version)?;
    reader.finish()?;
    Ok((header, response))
}

fn encode(
    w: &mut Writer,
    header: &impl Message,
    header_version: i16,
    body: &impl Message,
    version: i16,
) -> Result<Encoded, EncodeError> {
    w.begin_frame();
    let encoded = header.encode(w, header_version).and_then(|()| body.encode(w, version));
    let encoded = encoded.and_then(|()| w.finish_frame());
    if encoded.is_err() {
        w.reset();
    }
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::heartbeat_request::HeartbeatRequest;
    use crate::messages::heartbeat_response::HeartbeatResponse;
    use crate::messages::metadata_request::MetadataRequest;
    use crate::messages::metadata_response::{
        MetadataResponse, MetadataResponsePartition, MetadataResponseTopic,
    };
    use crate::wire::ELEMENTS_MAX;

    #[test]
    fn a_request_arrives_as_it_was_sent() {
        let request = HeartbeatRequest { group_id: "g".into(), ..HeartbeatRequest::default() };
        for version in HeartbeatRequest::VERSIONS {
            let client_id = (version != 1).then(|| Text::from("me"));
            let mut w = Writer::new();
            let sent = encode_request(&mut w, version, 9, client_id.clone(), &request).unwrap();
            let sent = sent.to_bytes();
            assert_eq!(sent[..4], (sent.len() as u32 - 4).to_be_bytes());

            let frame = RequestFrame::decode(sent.slice(4..)).unwrap();
            assert_eq!((frame.api, frame.version), (ApiKey::Heartbeat, version));
            assert_eq!((frame.correlation_id, &frame.client_id), (9, &client_id));
            assert_eq!(frame.body::<HeartbeatRequest>().as_ref(), Ok(&request));
        }
    }

    #[test]
    fn a_response_arrives_as_it_was_sent() {
        let response = HeartbeatResponse { error_code: 27, ..HeartbeatResponse::default() };
        for version in HeartbeatResponse::VERSIONS {
            let mut w = Writer::new();
            let sent = encode_response(&mut w, ApiKey::Heartbeat, version, 9, &response).unwrap();
            let frame = sent.to_bytes().slice(4..);
            assert_eq!(correlation_id(&frame), Ok(9));
            let arrived = decode_response::<HeartbeatRequest>(frame, version);
            assert_eq!(arrived, Ok((9.into(), response.clone())));
        }
    }

    #[test]
    fn a_value_that_the_version_lacks_is_refused_and_the_writer_is_usable() {
        let mut w = Writer::new();
        let request =
            HeartbeatRequest { group_instance_id: Some("i".into()), ..Default::default() };
        let error = encode_request(&mut w, 2, 9, None, &request);
        let field = "HeartbeatRequest.group_instance_id";
        assert_eq!(error, Err(EncodeError::Lacks { field, version: 2 }));
        assert!(encode_request(&mut w, 3, 9, None, &request).is_ok());
    }

    #[test]
    fn an_unknown_api_is_named() {
        let error = RequestFrame::decode(Bytes::from_static(&[0x03, 0xe7, 0, 0, 0, 0, 0, 1]));
        assert_eq!(error.unwrap_err(), DecodeError::UnknownApi { key: 999 });
    }

    #[test]
    fn a_response_is_bounded_by_its_memory_and_not_by_its_elements() {
        let partition = MetadataResponsePartition {
            replica_nodes: vec![1, 2, 3],
            isr_nodes: vec![1, 2, 3],
            ..Default::default()
        };
        let partitions = vec![partition; ELEMENTS_MAX / 7 + 1];
        let topic = MetadataResponseTopic { partitions, ..Default::default() };
        let response = MetadataResponse { topics: vec![topic], ..Default::default() };
        let sent = encode_response(&mut Writer::new(), ApiKey::Metadata, 12, 9, &response);
        let frame = sent.unwrap().to_bytes().slice(4..);

        let (_, arrived) = decode_response::<MetadataRequest>(frame.clone(), 12).unwrap();
        assert!(arrived == response);

        let refused =
            read_response::<MetadataRequest>(&mut Reader::with_budget(frame, 1 << 20), 12);
        assert!(matches!(refused, Err(DecodeError::Budget { .. })));
    }
}
