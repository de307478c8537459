//! The proxy between a scripted client and a scripted broker.

use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::{RequestFrame, decode_response, encode_request, encode_response};
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::messages::produce_response::{
    PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use ottla_protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::wire::writer::Writer;

use super::*;
use crate::fault::{Point, Trigger};

const VERSION: i16 = 9;
const FIRST: ConnectionId = ConnectionId(1);
const SECOND: ConnectionId = ConnectionId(2);

/// With a fault at the Produce request that has the key `b`.
fn proxy(action: Action, moment: Moment, until: Until) -> Proxy {
    let output = Some("b".to_owned());
    let when = Trigger { output, ..Trigger::any(moment, Point::Produce) };

    let mut proxy = Proxy::new(Ids::default());
    proxy.arm(0, Fault { action, when, until, limit_ms: 1000 });
    for connection in [FIRST, SECOND] {
        proxy.on_connected(connection, NodeId(1), Some(ProcessNumber(1)));
    }
    proxy
}

fn produce(proxy: &mut Proxy, connection: ConnectionId, id: i32, key: &'static str, acks: i16) {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(NewRecord { key: Some(key.into()), ..NewRecord::default() });
    let partition_data =
        vec![PartitionProduceData { index: 0, records: Some(batch.build().into()) }];
    let topic_data =
        vec![TopicProduceData { name: "t".into(), partition_data, ..Default::default() }];
    let request = ProduceRequest { acks, topic_data, ..ProduceRequest::default() };

    let frame = encode_request(&mut Writer::new(), VERSION, id, None, &request).unwrap();
    proxy.on_frame(connection, Side::Client, frame.to_bytes().slice(4..));
}

fn answer(proxy: &mut Proxy, connection: ConnectionId, id: i32, code: ErrorCode) {
    let partition_responses =
        vec![PartitionProduceResponse { error_code: code.code(), ..Default::default() }];
    let topic =
        TopicProduceResponse { name: "t".into(), partition_responses, ..Default::default() };
    let response = ProduceResponse { responses: vec![topic], ..ProduceResponse::default() };

    let frame =
        encode_response(&mut Writer::new(), ApiKey::Produce, VERSION, id, &response).unwrap();
    proxy.on_frame(connection, Side::Broker, frame.to_bytes().slice(4..));
}

/// What has left the proxy, with the correlation ids.
fn sent(proxy: &mut Proxy) -> Vec<String> {
    let describe = |effect| match effect {
        Effect::Send { to: Side::Broker, frame, .. } => Some(format!("request {}", frame[7])),
        Effect::Send { to: Side::Client, frame, .. } => {
            let (header, response) = decode_response::<ProduceRequest>(frame, VERSION).unwrap();
            let code = response.responses[0].partition_responses[0].error_code;
            Some(format!(
                "{} {}",
                ErrorCode::from_code(code).unwrap().name(),
                header.correlation_id
            ))
        }
        Effect::Close { side, .. } => Some(format!("close {side:?}")),
        Effect::Strike(strike) => Some(format!("{:?} {:?}", strike.action, strike.stage)),
        Effect::Record(_) => None,
    };
    proxy.take_effects().into_iter().filter_map(describe).collect()
}

fn after_limit(proxy: &mut Proxy) {
    proxy.on_time(proxy.deadline().unwrap());
}

#[test]
fn a_refusal_is_not_forwarded_and_waits_for_earlier_responses() {
    let proxy = &mut proxy(Action::Refuse, Moment::Request, Until::Now);
    for (id, key) in [(1, "a"), (2, "b"), (3, "b")] {
        produce(proxy, FIRST, id, key, -1);
    }
    assert_eq!(sent(proxy), ["request 1", "request 3"]);

    answer(proxy, FIRST, 1, ErrorCode::None);
    answer(proxy, FIRST, 3, ErrorCode::None);
    assert_eq!(sent(proxy), ["NONE 1", "NOT_ENOUGH_REPLICAS 2", "NONE 3"]);
}

#[test]
fn an_outage_lasts_until_the_process_exits() {
    let proxy = &mut proxy(Action::Refuse, Moment::Request, Until::ClientGivesUp);
    produce(proxy, FIRST, 1, "b", -1);
    produce(proxy, SECOND, 2, "c", 1);
    assert_eq!(sent(proxy), ["NOT_ENOUGH_REPLICAS 1", "NOT_LEADER_OR_FOLLOWER 2"]);

    proxy.on_event(Some(ProcessNumber(1)), Event::Exited { how: String::new() });
    produce(proxy, SECOND, 3, "c", -1);
    assert_eq!(sent(proxy), ["request 3"]);
}

#[test]
fn only_a_success_is_hidden_by_a_timeout() {
    let proxy = &mut proxy(Action::TimeOut, Moment::Response, Until::Now);
    for (id, code) in [(1, ErrorCode::MessageTooLarge), (2, ErrorCode::None), (3, ErrorCode::None)]
    {
        produce(proxy, FIRST, id, "b", -1);
        answer(proxy, FIRST, id, code);
    }

    let responses: Vec<_> = sent(proxy).into_iter().skip(1).step_by(2).collect();
    assert_eq!(responses, ["MESSAGE_TOO_LARGE 1", "REQUEST_TIMED_OUT 2", "NONE 3"]);
}

#[test]
fn without_acks_a_refusal_closes_the_connection() {
    let proxy = &mut proxy(Action::Refuse, Moment::Request, Until::Now);
    produce(proxy, FIRST, 1, "a", 0);
    produce(proxy, FIRST, 2, "b", 0);
    assert_eq!(sent(proxy), ["request 1", "close Client", "close Broker"]);
}

#[test]
fn a_held_request_holds_only_its_own_connection() {
    let proxy = &mut proxy(Action::Delay, Moment::Request, Until::Limit);
    produce(proxy, FIRST, 1, "b", -1);
    produce(proxy, FIRST, 2, "c", -1);
    produce(proxy, SECOND, 3, "c", -1);
    assert_eq!(sent(proxy), ["request 3"]);

    after_limit(proxy);
    assert_eq!(sent(proxy), ["request 1", "request 2"]);
}

#[test]
fn a_late_request_follows_its_retry_or_is_lost() {
    let retried = &mut proxy(Action::Late, Moment::Request, Until::RetrySucceeds);
    produce(retried, FIRST, 1, "b", -1);
    produce(retried, SECOND, 2, "b", -1);
    answer(retried, SECOND, 2, ErrorCode::None);
    answer(retried, FIRST, 1, ErrorCode::None);
    assert_eq!(sent(retried), ["close Client", "request 2", "NONE 2", "request 1", "close Broker"]);

    let abandoned = &mut proxy(Action::Late, Moment::Request, Until::RetrySucceeds);
    produce(abandoned, FIRST, 1, "b", -1);
    after_limit(abandoned);
    assert_eq!(sent(abandoned), ["close Client", "close Broker"]);
}

#[test]
fn the_request_of_a_killed_process_never_reaches_the_broker() {
    let proxy = &mut proxy(Action::Crash, Moment::Request, Until::Now);
    produce(proxy, FIRST, 1, "b", -1);
    assert_eq!(sent(proxy), ["Crash End"]);

    proxy.on_strike_done();
    assert_eq!(sent(proxy), ["close Client", "close Broker"]);
    assert!(!proxy.has_active_fault());
}

#[test]
fn what_cannot_be_read_passes() {
    let proxy = &mut proxy(Action::Refuse, Moment::Request, Until::Now);
    proxy.on_frame(FIRST, Side::Client, Bytes::from_static(&[0x7f, 0, 0, 0, 0, 0, 0, 5]));
    assert_eq!(sent(proxy), ["request 5"]);
}

/// The frames that have left the proxy, all for one side.
fn frames(proxy: &mut Proxy, side: Side) -> Vec<Bytes> {
    let frame = |effect| match effect {
        Effect::Send { to, frame, .. } => {
            assert_eq!(to, side);
            Some(frame)
        }
        _ => None,
    };
    proxy.take_effects().into_iter().filter_map(frame).collect()
}

#[test]
fn a_denial_has_an_error_that_no_client_retries() {
    let proxy = &mut proxy(Action::Deny, Moment::Request, Until::ClientGivesUp);
    produce(proxy, FIRST, 1, "b", -1);
    produce(proxy, SECOND, 2, "c", 1);

    assert_eq!(sent(proxy), ["INVALID_TIMESTAMP 1", "INVALID_TIMESTAMP 2"]);
    assert!(!ErrorCode::InvalidTimestamp.is_retriable());
}

#[test]
fn the_denial_of_one_topic_lets_the_rest_of_the_request_pass() {
    let proxy = &mut proxy(Action::Delay, Moment::Request, Until::Now);
    let when =
        Trigger { topic: Some("rare".to_owned()), ..Trigger::any(Moment::Request, Point::Produce) };
    proxy.arm(1, Fault { action: Action::Deny, when, until: Until::Now, limit_ms: 0 });

    let topic = |name: &'static str| TopicProduceData {
        name: name.into(),
        partition_data: vec![PartitionProduceData { index: 0, records: None }],
        ..Default::default()
    };
    let request = ProduceRequest {
        acks: -1,
        topic_data: vec![topic("rare"), topic("t")],
        ..Default::default()
    };
    let frame = encode_request(&mut Writer::new(), VERSION, 1, None, &request).unwrap();
    proxy.on_frame(FIRST, Side::Client, frame.to_bytes().slice(4..));

    let forwarded = RequestFrame::decode(frames(proxy, Side::Broker).remove(0)).unwrap();
    assert_eq!(forwarded.body::<ProduceRequest>().unwrap().topic_data, [topic("t")]);

    answer(proxy, FIRST, 1, ErrorCode::None);
    let (_, response) =
        decode_response::<ProduceRequest>(frames(proxy, Side::Client).remove(0), VERSION).unwrap();
    let codes = response
        .responses
        .iter()
        .map(|topic| (&*topic.name, topic.partition_responses[0].error_code));
    assert_eq!(Vec::from_iter(codes), [("t", 0), ("rare", ErrorCode::InvalidTimestamp.code())]);
}

#[test]
fn an_old_login_with_bare_frames_never_reaches_the_broker() {
    let proxy = &mut proxy(Action::Delay, Moment::Request, Until::Now);
    proxy.accept_logins(None);

    let handshake = SaslHandshakeRequest { mechanism: "PLAIN".into() };
    let frame = encode_request(&mut Writer::new(), 0, 1, None, &handshake).unwrap();
    proxy.on_frame(FIRST, Side::Client, frame.to_bytes().slice(4..));
    proxy.on_frame(FIRST, Side::Client, Bytes::from_static(b"\0user\0password"));

    let [accepted, logged_in] = frames(proxy, Side::Client).try_into().unwrap();
    assert_eq!(decode_response::<SaslHandshakeRequest>(accepted, 0).unwrap().1.error_code, 0);
    assert!(logged_in.is_empty());

    produce(proxy, FIRST, 2, "a", -1);
    assert_eq!(sent(proxy), ["request 2"]);
}
