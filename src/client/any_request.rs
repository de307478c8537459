//! A request of any API, and its response.
//!
//! Connections, pools and timeouts work on these, so their code exists once and not once for each API. The typed
//! functions around them only convert.

use std::any::Any;

use bytes::Bytes;
use ottla_protocol::api::ApiKey;
use ottla_protocol::frame::{encode_request, read_response};
use ottla_protocol::messages::response_header::ResponseHeader;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{DecodeError, EncodeError, Request, Text};

pub trait AnyRequest: Sync {
    fn api(&self) -> ApiKey;

    fn name(&self) -> &'static str;

    fn as_any(&self) -> &dyn Any;

    /// The whole frame, with its length.
    fn to_frame(
        &self,
        version: i16,
        correlation_id: i32,
        client_id: Option<Text>,
    ) -> Result<Bytes, EncodeError>;

    /// `frame` is without its length.
    fn decode_response(&self, frame: Bytes, version: i16) -> Result<AnyResponse, DecodeError> {
        self.read_response(&mut Reader::new(frame), version)
    }

    /// As `decode_response`, with the memory budget of `reader`.
    fn read_response(&self, reader: &mut Reader, version: i16) -> Result<AnyResponse, DecodeError>;
}

pub struct AnyResponse {
    pub header: ResponseHeader,
    body: Box<dyn Any + Send>,
}

impl<R: Request> AnyRequest for R {
    fn api(&self) -> ApiKey {
        R::API
    }

    fn name(&self) -> &'static str {
        R::NAME
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn to_frame(
        &self,
        version: i16,
        correlation_id: i32,
        client_id: Option<Text>,
    ) -> Result<Bytes, EncodeError> {
        Ok(encode_request(&mut Writer::new(), version, correlation_id, client_id, self)?.to_bytes())
    }

    fn read_response(&self, reader: &mut Reader, version: i16) -> Result<AnyResponse, DecodeError> {
        let (header, body) = read_response::<R>(reader, version)?;
        Ok(AnyResponse { header, body: Box::new(body) })
    }
}

impl AnyResponse {
    /// `None` if it responds to another request.
    pub fn body<R: Request>(&self) -> Option<&R::Response> {
        self.body.downcast_ref()
    }

    pub(crate) fn body_mut<R: Request>(&mut self) -> Option<&mut R::Response> {
        self.body.downcast_mut()
    }

    pub fn into_body<R: Request>(self) -> R::Response {
        *self.body.downcast().expect("a response has the type of its request")
    }
}
