//! One connection that speaks every version of the protocol, and the comparison of whole answers.

use std::io;
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::env::{Env, ReaderOf, WriterOf};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::{decode_response, encode_request, encode_response};
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{Request, Text};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::super::hostile::connect;
use super::super::{CALL_MS_MAX, Workload};

/// What a broker may answer while something is wrong with it, or while it starts.
const TRANSIENT: [ErrorCode; 11] = [
    ErrorCode::UnknownServerError,
    ErrorCode::LeaderNotAvailable,
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::RequestTimedOut,
    ErrorCode::BrokerNotAvailable,
    ErrorCode::CoordinatorLoadInProgress,
    ErrorCode::NotController,
    ErrorCode::KafkaStorageError,
    ErrorCode::FetchSessionIdNotFound,
    ErrorCode::OffsetNotAvailable,
    ErrorCode::NetworkException,
];

/// Characters of an answer that is not right.
const SHOWN: usize = 300;
const BEFORE: usize = 100;

pub enum Failure {
    /// No answer, or one that any broker in trouble may give: nobody knows what happened.
    Lost(String),
    /// The answer is not what it must be.
    Wrong(String),
}

pub struct Caller<E: Env> {
    env: E,
    connection: Option<(ReaderOf<E>, WriterOf<E>)>,
    next_correlation_id: i32,
}

impl<E: Env> Caller<E> {
    pub fn new(env: &E) -> Caller<E> {
        Caller { env: env.clone(), connection: None, next_correlation_id: 0 }
    }

    /// Asks in `version`. The broker may take `wait_ms` longer than for an ordinary answer.
    pub async fn call<R: Request>(
        &mut self,
        workload: &Workload,
        request: &R,
        version: i16,
        wait_ms: u64,
    ) -> Result<R::Response, Failure> {
        let limit = Duration::from_millis(CALL_MS_MAX + wait_ms);
        let clock = self.env.clock().clone();
        let exchange = async {
            let correlation_id = self.send_on(workload, request, version).await?;
            Ok((correlation_id, self.receive().await?))
        };
        let timed_out = || Err(io::Error::from(io::ErrorKind::TimedOut));
        let answered: io::Result<(i32, Vec<u8>)> =
            clock.timeout(limit, exchange).await.unwrap_or_else(|_| timed_out());
        let (expected, frame) = answered.map_err(|error| self.lost(&error))?;
        match decode_response::<R>(frame.into(), version) {
            Ok((header, response)) if header.correlation_id == expected => Ok(response),
            Ok((header, _)) => {
                let got = header.correlation_id;
                Err(Failure::Wrong(format!("{got} is answered instead of {expected}")))
            }
            Err(error) => Err(Failure::Wrong(format!("{} version {version}: {error}", R::API))),
        }
    }

    /// For requests without an answer.
    pub async fn send<R: Request>(
        &mut self,
        workload: &Workload,
        request: &R,
        version: i16,
    ) -> Result<(), Failure> {
        let limit = Duration::from_millis(CALL_MS_MAX);
        let clock = self.env.clock().clone();
        let sending = self.send_on(workload, request, version);
        let timed_out = || Err(io::Error::from(io::ErrorKind::TimedOut));
        let sent = clock.timeout(limit, sending).await.unwrap_or_else(|_| timed_out());
        sent.map(drop).map_err(|error| self.lost(&error))
    }

    fn lost(&mut self, error: &io::Error) -> Failure {
        self.connection = None;
        Failure::Lost(error.to_string())
    }

    async fn send_on<R: Request>(
        &mut self,
        workload: &Workload,
        request: &R,
        version: i16,
    ) -> io::Result<i32> {
        let correlation_id = self.next_correlation_id;
        self.next_correlation_id = correlation_id.wrapping_add(1);
        let client_id = Some(Text::new("model"));
        let frame = encode_request(&mut Writer::new(), version, correlation_id, client_id, request);
        let frame = frame.expect("a request says only what its version knows").to_bytes();
        let (_, writer) = match &mut self.connection {
            Some(connection) => connection,
            none => none.insert(connect(&self.env, workload).await?),
        };
        writer.write_all(&frame).await?;
        writer.flush().await?;
        Ok(correlation_id)
    }

    async fn receive(&mut self) -> io::Result<Vec<u8>> {
        let (reader, _) = self.connection.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        let len = reader.read_u32().await?;
        let mut frame = vec![0; len as usize];
        reader.read_exact(&mut frame).await?;
        Ok(frame)
    }
}

/// `Err` when one of `codes` says that the broker is in trouble, and `allowed` does not name it.
pub fn check_codes(
    codes: impl IntoIterator<Item = i16>,
    allowed: &[ErrorCode],
) -> Result<(), Failure> {
    let in_trouble = |code: &i16| {
        let is = |error: &&ErrorCode| error.code() == *code;
        TRANSIENT.iter().any(|error| is(&error)) && !allowed.iter().any(|error| is(&error))
    };
    match codes.into_iter().find(in_trouble) {
        Some(code) => Err(Failure::Lost(format!("error {code}"))),
        None => Ok(()),
    }
}

/// `Err` when a client of `version` must be told something else than `got`.
pub fn compare<R: Request>(
    request: &R,
    version: i16,
    got: &R::Response,
    wanted: &R::Response,
) -> Result<(), Failure> {
    let wanted = as_seen::<R>(wanted, version);
    if *got == wanted {
        return Ok(());
    }
    let (got, wanted) = difference(&format!("{got:?}"), &format!("{wanted:?}"));
    let evidence = format!("{got}\ninstead of\n{wanted}\nto version {version} of {request:?}");
    Err(Failure::Wrong(evidence))
}

/// From a little before the first character in which two long texts differ.
fn difference(a: &str, b: &str) -> (String, String) {
    let same = a.chars().zip(b.chars()).take_while(|(a, b)| a == b).count();
    let part = |text: &str| text.chars().skip(same.saturating_sub(BEFORE)).take(SHOWN).collect();
    (part(a), part(b))
}

/// What is left of an answer in `version`.
fn as_seen<R: Request>(answer: &R::Response, version: i16) -> R::Response {
    let frame = encode_response(&mut Writer::new(), R::API, version, 0, answer);
    let frame = frame.expect("an answer says only what its version knows").to_bytes();
    decode_response::<R>(frame.slice(4..), version).expect("it was just encoded").1
}

#[cfg(test)]
mod tests {
    use ottla_protocol::messages::list_offsets_request::ListOffsetsRequest;
    use ottla_protocol::messages::list_offsets_response::{
        ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
    };

    use super::*;

    fn answer(offset: i64, throttle_time_ms: i32) -> ListOffsetsResponse {
        let partition = ListOffsetsPartitionResponse { offset, ..Default::default() };
        let topic = ListOffsetsTopicResponse { partitions: vec![partition], ..Default::default() };
        ListOffsetsResponse { throttle_time_ms, topics: vec![topic] }
    }

    #[test]
    fn an_answer_is_compared_as_its_version_shows_it() {
        let request = ListOffsetsRequest::default();
        let is_same = |version, got, wanted| compare(&request, version, &got, &wanted).is_ok();
        assert!(is_same(4, answer(7, 0), answer(7, 0)));
        assert!(!is_same(4, answer(7, 0), answer(8, 0)));
        assert!(!is_same(4, answer(7, 0), answer(7, 1)));
        assert!(is_same(1, answer(7, 0), answer(7, 1)), "version 1 has no such field");
    }

    #[test]
    fn a_broker_in_trouble_may_say_so() {
        let storage = ErrorCode::KafkaStorageError;
        assert!(check_codes([0, storage.code()], &[]).is_err());
        assert!(check_codes([0, storage.code()], &[storage]).is_ok());
        assert!(check_codes([0, ErrorCode::OffsetOutOfRange.code()], &[]).is_ok());
    }
}
