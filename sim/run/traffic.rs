//! Watches the connections that nodes accept, of clients and of other nodes. It has every response checked,
//! and opens the windows in which a node has received a change, or a retry of one. It also shows each
//! request to the nemesis, which may copy it.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ottla_broker::api::table::Api;
use ottla_protocol::api::ApiKey;
use ottla_protocol::records::crc;
use ottla_sim_check::error_codes;
use ottla_sim_check::last_copy::LastCopyChecker;
use ottla_sim_check::messages::CLIENT_ID_AT;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_world::fields::next_frame;
use ottla_sim_world::net::{SharedWatcher, Watcher, Watchers, host_of};
use ottla_sim_world::triggers::{Triggers, Window};

use crate::nemesis::Nemesis;
use crate::nemesis::copies::Received;
use crate::nemesis::echo::{Condition, Echo};

/// Requests that change something. Others are repeated all the time.
const CHANGES: [ApiKey; 22] = [
    ApiKey::Produce,
    ApiKey::DeleteRecords,
    ApiKey::JoinGroup,
    ApiKey::SyncGroup,
    ApiKey::LeaveGroup,
    ApiKey::OffsetCommit,
    ApiKey::OffsetDelete,
    ApiKey::DeleteGroups,
    ApiKey::InitProducerId,
    ApiKey::AddPartitionsToTxn,
    ApiKey::AddOffsetsToTxn,
    ApiKey::TxnOffsetCommit,
    ApiKey::EndTxn,
    ApiKey::WriteTxnMarkers,
    ApiKey::CreateTopics,
    ApiKey::DeleteTopics,
    ApiKey::CreatePartitions,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::AlterPartitionReassignments,
    ApiKey::AlterPartition,
    ApiKey::AllocateProducerIds,
    ApiKey::BrokerRegistration,
];

/// Changes that are remembered. A retry seldom comes later.
const REMEMBERED_MAX: usize = 4096;

/// Of all nodes, because a retry may go to another one.
#[derive(Clone, Default)]
pub struct Traffic {
    changes: Arc<Mutex<Changes>>,
    last_copy: Option<Arc<LastCopyChecker>>,
    nemesis: Option<Nemesis>,
}

#[derive(Default)]
struct Changes {
    connections: u64,
    /// The connection of each change that was received, unless it has failed.
    received: BTreeMap<Change, Option<u64>>,
}

/// The API, and a checksum of the client id and the body.
type Change = (ApiKey, u32);

struct WatchedConnection {
    traffic: Traffic,
    /// Of its node.
    triggers: Triggers,
    id: u64,
    /// Where its requests may be echoed. `None` for the connection of an echo.
    echo_to: Option<SocketAddr>,
    /// Each up to the end of a frame.
    read: Vec<u8>,
    written: Vec<u8>,
    /// A Produce request with acks=0 stays here until the next response.
    requests: VecDeque<Request>,
}

struct Request {
    api: ApiKey,
    version: i16,
    correlation: [u8; 4],
    change: Option<Change>,
    /// It is sent if the response has no error.
    echo: Option<Echo>,
    /// `None` for a copy that the nemesis has sent.
    received: Option<Received>,
}

impl Traffic {
    /// The checker learns from the requests which records the clients have given up.
    pub fn reporting_to(last_copy: Arc<LastCopyChecker>, nemesis: Nemesis) -> Traffic {
        Traffic { last_copy: Some(last_copy), nemesis: Some(nemesis), ..Traffic::default() }
    }

    /// For the node that has these triggers.
    pub fn watchers(&self, triggers: Triggers) -> Watchers {
        let traffic = self.clone();
        Arc::new(move |socket| -> SharedWatcher {
            let echo_to = Some(socket.local()).filter(|local| local.ip() != socket.peer().ip());
            Arc::new(Mutex::new(WatchedConnection { echo_to, ..traffic.on_accepted(&triggers) }))
        })
    }

    fn on_accepted(&self, triggers: &Triggers) -> WatchedConnection {
        let mut changes = self.changes();
        changes.connections += 1;
        let (traffic, triggers) = (self.clone(), triggers.clone());
        let (read, written, requests) = Default::default();
        WatchedConnection {
            traffic,
            triggers,
            id: changes.connections,
            echo_to: None,
            read,
            written,
            requests,
        }
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Watcher for WatchedConnection {
    fn on_read(&mut self, data: &[u8]) {
        self.read.extend_from_slice(data);
        while let Some(frame) = next_frame(&mut self.read) {
            let Some(mut request) = parse(&frame) else { continue };
            if let Some(last_copy) = &self.traffic.last_copy {
                last_copy.on_request(&frame[4..]);
            }
            if let Some(change) = request.change {
                self.on_change(change);
            }
            if let Some((nemesis, to)) = self.traffic.nemesis.as_ref().zip(self.echo_to)
                && let Some(node) = host_of(to.ip(), 0)
            {
                let Request { api, version, .. } = request;
                let received = Received { node, to, api, version, frame: frame.into() };
                nemesis.copy_without_right(&received);

                request.echo = nemesis.draw_echo(&received);
                request.received = Some(received);
                self.send(request.echo.take_if(|echo| echo.condition == Condition::Always));
            }
            self.requests.push_back(request);
        }
    }

    fn on_written(&mut self, data: &[u8]) {
        self.check_written(data).unwrap_or_else(|violation| violation.raise());
    }
}

impl WatchedConnection {
    /// A change is a retry if the same bytes have failed, or came on another connection.
    fn on_change(&self, change: Change) {
        let mut changes = self.traffic.changes();
        if changes.received.len() >= REMEMBERED_MAX {
            changes.received.clear();
        }
        let before = changes.received.insert(change, Some(self.id));
        drop(changes);
        let is_retry = before.is_some_and(|connection| connection != Some(self.id));
        self.triggers.fire(if is_retry { Window::Retry } else { Window::Change });
    }

    fn send(&self, echo: Option<Echo>) {
        if let Some((nemesis, echo)) = self.traffic.nemesis.as_ref().zip(echo) {
            nemesis.send_later(echo);
        }
    }

    fn check_written(&mut self, data: &[u8]) -> Result<(), Violation> {
        self.written.extend_from_slice(data);
        while let Some(frame) = next_frame(&mut self.written) {
            self.on_response(&frame)?;
        }
        Ok(())
    }

    fn on_response(&mut self, frame: &[u8]) -> Result<(), Violation> {
        let mut unreadable = None;
        while let Some(Request { api, version, correlation, change, echo, received }) =
            self.requests.pop_front()
        {
            let Some(response) = frame[4..].strip_prefix(&correlation) else { continue };
            let Some(checked) = error_codes::check(api, version, response) else {
                unreadable =
                    Some(format!("the response to {api} version {version} cannot be read"));
                continue;
            };
            let has_error = checked?;
            if !has_error {
                self.send(echo);
                if let Some((nemesis, received)) = self.traffic.nemesis.as_ref().zip(received) {
                    nemesis.copy_stale_requests(&received);
                }
            } else if let Some(change) = change {
                self.traffic.changes().received.insert(change, None);
            }
            return Ok(());
        }
        unreadable.map_or(Ok(()), |it| Err(Violation::new(Invariant::ErrorCodesKnown, it)))
    }
}

/// `None`: no node responds to this.
fn parse(frame: &[u8]) -> Option<Request> {
    let (header, rest) = frame.split_first_chunk::<CLIENT_ID_AT>()?;
    let [_, _, _, _, api_high, api_low, high, low, correlation @ ..] = *header;
    let api = Api::find(i16::from_be_bytes([api_high, api_low]))?.key;
    let change = CHANGES.contains(&api).then(|| (api, crc(0, rest)));
    Some(Request {
        api,
        version: i16::from_be_bytes([high, low]),
        correlation,
        change,
        echo: None,
        received: None,
    })
}

#[cfg(test)]
mod tests {
    use ottla_protocol::error::ErrorCode;
    use ottla_protocol::frame::{encode_request, encode_response};
    use ottla_protocol::messages::end_txn_request::EndTxnRequest;
    use ottla_protocol::messages::end_txn_response::EndTxnResponse;
    use ottla_protocol::wire::writer::Writer;

    use super::*;

    const VERSION: i16 = 1;

    /// Returns whether the request was taken as a retry.
    fn receive(on: &mut WatchedConnection, correlation: i32, producer_id: i64) -> bool {
        let request = EndTxnRequest { producer_id, ..EndTxnRequest::default() };
        let frame = encode_request(&mut Writer::new(), VERSION, correlation, None, &request);
        on.triggers.clear();
        on.triggers.on_next(Window::Retry, || {});
        frame.unwrap().to_bytes().chunks(5).for_each(|part| on.on_read(part));
        !on.triggers.is_awaited(Window::Retry)
    }

    fn respond(on: &mut WatchedConnection, correlation: i32, code: ErrorCode) -> bool {
        let response = EndTxnResponse { error_code: code.code(), ..EndTxnResponse::default() };
        let api = ApiKey::EndTxn;
        let frame = encode_response(&mut Writer::new(), api, VERSION, correlation, &response);
        frame.unwrap().to_bytes().chunks(3).all(|part| on.check_written(part).is_ok())
    }

    #[test]
    fn the_same_change_is_a_retry_after_an_error_or_on_another_connection() {
        let (traffic, node) = (Traffic::default(), &Triggers::default());
        let (first, second) = (&mut traffic.on_accepted(node), &mut traffic.on_accepted(node));
        assert!(!receive(first, 1, 7) && respond(first, 1, ErrorCode::None));
        assert!(!receive(first, 2, 7) && respond(first, 2, ErrorCode::NotCoordinator));
        assert!(receive(first, 3, 7));
        assert!(receive(second, 1, 7));
        assert!(!receive(second, 2, 8));
    }

    #[test]
    fn a_response_is_checked_also_after_requests_that_got_none() {
        let on = &mut Traffic::default().on_accepted(&Triggers::default());
        assert!(!receive(on, 1, 7) && !receive(on, 2, 8));
        assert!(!respond(on, 2, ErrorCode::ProducerFenced));
    }
}
