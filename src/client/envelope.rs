//! Forwards the request of a client to a controller, together with who sent it (KIP-590).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::default_principal_data::DefaultPrincipalData;
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{Message, Request, Text};
use ottla_security::principal::Principal;

use super::any_request::{AnyRequest, AnyResponse};
use super::pool::{ConnectionPool, Peer};
use super::{CallError, check_error_code};

/// Of the principal, as Kafka's default principal builder writes it. It precedes the fields.
const PRINCIPAL_VERSION: i16 = 0;
/// The length before a frame. An envelope has none.
pub const LENGTH_BYTES: usize = 4;

/// Who sent a request.
#[derive(Clone, Debug, PartialEq)]
pub struct Caller {
    pub principal: DefaultPrincipalData,
    pub address: IpAddr,
    pub client_id: Option<Text>,
}

impl Caller {
    pub fn new(principal: &Principal, address: IpAddr, client_id: Option<Text>) -> Caller {
        Caller { principal: principal.into(), address: address.to_canonical(), client_id }
    }

    /// A client that has not authenticated.
    pub fn anonymous(address: IpAddr, client_id: Option<Text>) -> Caller {
        Caller::new(&Principal::anonymous(), address, client_id)
    }

    pub fn principal(&self) -> Principal {
        Principal::from(&self.principal)
    }

    /// This node, when it asks on its own behalf.
    pub fn this_node() -> Caller {
        Caller::anonymous(Ipv4Addr::LOCALHOST.into(), None)
    }

    /// The caller that an envelope names, or the error code for the envelope.
    pub fn of_envelope(
        envelope: &EnvelopeRequest,
        client_id: Option<Text>,
    ) -> Result<Caller, ErrorCode> {
        let principal = envelope.request_principal.as_ref().and_then(decode_principal);
        let principal = principal.ok_or(ErrorCode::PrincipalDeserializationFailure)?;
        let bytes = &envelope.client_host_address[..];
        let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
        let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
        Ok(Caller {
            principal,
            address: address.map_err(|_| ErrorCode::InvalidRequest)?,
            client_id,
        })
    }

    /// Puts a request of this caller into an envelope.
    pub fn envelope<R: Request>(
        &self,
        request: &R,
        version: i16,
    ) -> Result<EnvelopeRequest, CallError> {
        self.envelope_of(self.encode(request, version)?)
    }

    /// A request of this caller, without its length.
    pub fn encode(&self, request: &dyn AnyRequest, version: i16) -> Result<Bytes, CallError> {
        Ok(request.to_frame(version, 0, self.client_id.clone())?.slice(LENGTH_BYTES..))
    }

    pub fn envelope_of(&self, request_data: Bytes) -> Result<EnvelopeRequest, CallError> {
        let mut writer = Writer::new();
        self.principal.encode(&mut writer, PRINCIPAL_VERSION)?;
        let principal =
            [&PRINCIPAL_VERSION.to_be_bytes()[..], &writer.finish().to_bytes()].concat();
        let address = match self.address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        Ok(EnvelopeRequest {
            request_data,
            request_principal: Some(principal.into()),
            client_host_address: address.into(),
        })
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DefaultPrincipalData { type_: kind, name, .. } = &self.principal;
        write!(f, "{kind}:{name} at {}", self.address)
    }
}

fn decode_principal(bytes: &Bytes) -> Option<DefaultPrincipalData> {
    let fields = bytes.strip_prefix(&PRINCIPAL_VERSION.to_be_bytes())?;
    let mut reader = Reader::new(bytes.slice_ref(fields));
    let principal = DefaultPrincipalData::decode(&mut reader, PRINCIPAL_VERSION).ok()?;
    reader.finish().ok().map(|()| principal)
}

/// Returns the response inside the envelope. An error of the envelope itself, such as NOT_CONTROLLER, is a
/// `CallError::ErrorResponse`.
pub async fn forward<E: Env>(
    (env, pool): (&E, &ConnectionPool<E>),
    to: &Peer,
    (caller, request, version_max): (&Caller, &dyn AnyRequest, i16),
    limit: Duration,
) -> Result<AnyResponse, CallError> {
    let exchange = async {
        // The newest version, because only its response header can say where the decision ends in the log.
        let versions = ApiVersionsRequest {
            client_software_name: Text::from("ottla"),
            client_software_version: Text::from(env!("CARGO_PKG_VERSION")),
            ..ApiVersionsRequest::default()
        };
        let (_, served) = pool.call_node(to, request.name(), &versions, limit).await?;
        let served = served.api_keys.iter().find(|api| api.api_key == request.api().code());
        let newest = served.ok_or(CallError::Unsupported { api: request.api() })?.max_version;
        let version = newest.min(*request.api().stable_versions().end()).min(version_max);
        let envelope = caller.envelope_of(caller.encode(request, version)?)?;
        let (_, response) = pool.call_node(to, request.name(), &envelope, limit).await?;
        check_error_code(response.error_code)?;
        let inner = response.response_data.ok_or(CallError::IncompleteResponse)?;
        Ok(request.decode_response(inner, version)?)
    };
    let timed_out = CallError::TimedOut { api: request.api(), limit };
    env.clock().timeout(limit, exchange).await.unwrap_or(Err(timed_out))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(address: &str) -> (Caller, EnvelopeRequest) {
        let caller = Caller::anonymous(address.parse().unwrap(), Some("me".into()));
        let envelope = caller.envelope(&ApiVersionsRequest::default(), 0).unwrap();
        (caller, envelope)
    }

    #[test]
    fn a_caller_arrives_as_it_was_sent_in_the_format_of_kafka() {
        for (address, bytes) in [("10.1.2.3", 4), ("::ffff:10.1.2.3", 4), ("fe80::1", 16)] {
            let (caller, envelope) = sealed(address);
            let principal = envelope.request_principal.as_deref();
            assert_eq!(principal, Some(&b"\0\0\x05User\x0aANONYMOUS\0\0"[..]));
            assert_eq!(envelope.client_host_address.len(), bytes);
            assert_eq!(Caller::of_envelope(&envelope, caller.client_id.clone()), Ok(caller));
        }
    }

    #[test]
    fn a_malformed_principal_or_address_is_refused() {
        let (_, good) = sealed("10.1.2.3");
        let whole = good.request_principal.clone().unwrap();
        let cut = (0..whole.len()).map(|len| Some(whole.slice(..len)));
        for request_principal in cut.chain([None, Some([&whole[..], b"x"].concat().into())]) {
            let refused =
                Caller::of_envelope(&EnvelopeRequest { request_principal, ..good.clone() }, None);
            assert_eq!(refused, Err(ErrorCode::PrincipalDeserializationFailure));
        }
        let short = EnvelopeRequest { client_host_address: vec![1].into(), ..good };
        assert_eq!(Caller::of_envelope(&short, None), Err(ErrorCode::InvalidRequest));
    }
}
