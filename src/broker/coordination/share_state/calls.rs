//! The five requests to a share coordinator, for both sides. Each has one group and an item for each partition.

use std::marker::PhantomData;

use ottla_base::types::cold::ColdSort;
use ottla_coordinator::delivery::stored::{StoredState, UNKNOWN_COUNT};
use ottla_coordinator::share::record::{from_batches, to_batches};
use ottla_coordinator::share::state::{Epochs, Summary};
use ottla_coordinator::share::{ShareContext, ShareKey, ShareStates};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{
    delete_share_group_state_request as delete_request,
    delete_share_group_state_response as delete_response,
    initialize_share_group_state_request as initialize_request,
    initialize_share_group_state_response as initialize_response,
    read_share_group_state_request as read_request,
    read_share_group_state_response as read_response,
    read_share_group_state_summary_request as summary_request,
    read_share_group_state_summary_response as summary_response,
    write_share_group_state_request as write_request,
    write_share_group_state_response as write_response,
};
use ottla_protocol::wire::{Request, Text};

use super::Initialize;
use crate::peers::batched_calls::BatchedCall;

#[derive(Clone, Copy)]
pub(crate) struct Read {
    pub leader_epoch: i32,
}

#[derive(Clone)]
pub(crate) struct Write {
    pub epochs: Epochs,
    pub changes: StoredState,
}

#[derive(Clone, Copy)]
pub(crate) struct Delete;

#[derive(Clone, Copy)]
pub(crate) struct Summarize;

pub(crate) type ResponseOf<C> = <<C as StateCall>::Request as Request>::Response;
type Decided<C> = Result<<C as StateCall>::Output, ErrorCode>;

/// An item of a request.
pub(crate) trait StateCall: Clone + Send + Sync + 'static {
    type Request: Request;
    type Output: Clone + Send + 'static;
    const PURPOSE: &'static str;

    fn decide(
        &self,
        key: &ShareKey,
        states: &mut ShareStates,
        ctx: &mut ShareContext<'_>,
    ) -> Decided<Self>;
    /// The items are of one group, and sorted.
    fn request(items: &[(ShareKey, Self)]) -> Self::Request;
    fn items(request: &Self::Request) -> Vec<(ShareKey, Self)>;
    fn response(results: &[(ShareKey, Decided<Self>)]) -> ResponseOf<Self>;
    fn results(to: &Self::Request, response: ResponseOf<Self>) -> Vec<(ShareKey, Decided<Self>)>;
}

/// The messages have the same shape, and no types in common. `item` and `output` each convert to the fields of a
/// partition, and back.
macro_rules! state_call {
    (
        $call:ty => $output:ty, $purpose:literal,
        $request:ident::{$Request:ident, $Topic:ident}, $response:ident::$TopicResult:ident,
        decide: |$this:pat_param, $key:ident, $states:ident, $ctx:pat_param| $decide:expr,
        item: |$item:pat_param| {$($field:ident: $value:expr),*}, |$data:pat_param| $to_item:expr,
        output: |$out:pat_param| {$($out_field:ident: $out_value:expr),*},
            |$result:pat_param| $to_output:expr,
    ) => {
        impl StateCall for $call {
            type Request = $request::$Request;
            type Output = $output;
            const PURPOSE: &'static str = $purpose;

            fn decide(
                &self,
                $key: &ShareKey,
                $states: &mut ShareStates,
                $ctx: &mut ShareContext<'_>,
            ) -> Decided<Self> {
                let $this = self;
                $decide
            }

            fn request(items: &[(ShareKey, Self)]) -> Self::Request {
                let data = |(key, $item): &(ShareKey, Self)| {
                    $request::PartitionData { partition: key.partition, $($field: $value),* }
                };
                let topics = items.chunk_by(|a, b| a.0.topic == b.0.topic).map(|all| {
                    let partitions = all.iter().map(data).collect();
                    $request::$Topic { topic_id: all[0].0.topic, partitions }
                });
                Self::Request { group_id: items[0].0.group.clone(), topics: topics.collect() }
            }

            fn items(request: &Self::Request) -> Vec<(ShareKey, Self)> {
                let mut items = Vec::new();
                for $request::$Topic { topic_id, partitions } in &request.topics {
                    for data in partitions {
                        let (group, $data) = (request.group_id.clone(), data);
                        let key = ShareKey { group, topic: *topic_id, partition: data.partition };
                        items.push((key, $to_item));
                    }
                }
                items
            }

            fn response(results: &[(ShareKey, Decided<Self>)]) -> ResponseOf<Self> {
                let data = |(key, decided): &(ShareKey, Decided<Self>)| {
                    let partition = key.partition;
                    let mut data = $response::PartitionResult { partition, ..Default::default() };
                    match decided {
                        Ok($out) => { $(data.$out_field = $out_value;)* }
                        Err(code) => {
                            data.error_code = code.code();
                            data.error_message = Some(Text::from(code.name()));
                        }
                    }
                    data
                };
                let topics = results.chunk_by(|a, b| a.0.topic == b.0.topic).map(|all| {
                    let partitions = all.iter().map(data).collect();
                    $response::$TopicResult { topic_id: all[0].0.topic, partitions }
                });
                ResponseOf::<Self> { results: topics.collect() }
            }

            fn results(
                to: &Self::Request,
                response: ResponseOf<Self>,
            ) -> Vec<(ShareKey, Decided<Self>)> {
                let mut results = Vec::new();
                for $response::$TopicResult { topic_id, partitions } in response.results {
                    for data in &partitions {
                        let (group, $result) = (to.group_id.clone(), data);
                        let key = ShareKey { group, topic: topic_id, partition: data.partition };
                        results.push((key, match ErrorCode::from_code(data.error_code) {
                            Some(ErrorCode::None) => Ok($to_output),
                            code => Err(code.unwrap_or(ErrorCode::UnknownServerError)),
                        }));
                    }
                }
                results
            }
        }
    };
}

state_call! {
    Initialize => (), "initialize-share-state",
    initialize_request::{InitializeShareGroupStateRequest, InitializeStateData},
    initialize_response::InitializeStateResult,
    decide: |it, key, states, ctx| states.initialize(key, (it.state_epoch, it.start_offset), ctx),
    item: |it| { state_epoch: it.state_epoch, start_offset: it.start_offset },
        |it| Initialize { state_epoch: it.state_epoch, start_offset: it.start_offset },
    output: |()| {}, |_| (),
}

state_call! {
    Read => (i32, StoredState), "read-share-state",
    read_request::{ReadShareGroupStateRequest, ReadStateData}, read_response::ReadStateResult,
    decide: |it, key, states, ctx| states.read(key, it.leader_epoch, ctx),
    item: |it| { leader_epoch: it.leader_epoch }, |it| Read { leader_epoch: it.leader_epoch },
    output: |(epoch, it)| {
        state_epoch: *epoch, start_offset: it.start(), state_batches: to_batches(it)
    }, |it| (it.state_epoch, from_batches(it.start_offset, UNKNOWN_COUNT, &it.state_batches)),
}

state_call! {
    Write => (), "write-share-state",
    write_request::{WriteShareGroupStateRequest, WriteStateData}, write_response::WriteStateResult,
    decide: |it, key, states, ctx| states.write(key, it.epochs, &it.changes, ctx),
    item: |Write { epochs, changes }| {
        state_epoch: epochs.state,
        leader_epoch: epochs.leader,
        start_offset: changes.start(),
        delivery_complete_count: changes.complete_count(),
        state_batches: to_batches(changes)
    }, |it| Write {
        epochs: Epochs { state: it.state_epoch, leader: it.leader_epoch },
        changes: from_batches(it.start_offset, it.delivery_complete_count, &it.state_batches),
    },
    output: |()| {}, |_| (),
}

state_call! {
    Delete => (), "delete-share-state",
    delete_request::{DeleteShareGroupStateRequest, DeleteStateData},
    delete_response::DeleteStateResult,
    decide: |_, key, states, ctx| states.delete(key, ctx),
    item: |_| {}, |_| Delete,
    output: |()| {}, |_| (),
}

state_call! {
    Summarize => Summary, "summarize-share-state",
    summary_request::{ReadShareGroupStateSummaryRequest, ReadStateSummaryData},
    summary_response::ReadStateSummaryResult,
    decide: |_, key, states, _| Ok(states.summary(key)),
    item: |_| { leader_epoch: 0 }, |_| Summarize,
    output: |it| {
        state_epoch: it.state_epoch,
        leader_epoch: it.leader_epoch,
        start_offset: it.start_offset,
        delivery_complete_count: it.delivery_complete_count
    }, |it| Summary {
        state_epoch: it.state_epoch,
        leader_epoch: it.leader_epoch,
        start_offset: it.start_offset,
        delivery_complete_count: it.delivery_complete_count,
    },
}

pub(super) struct Batched<C>(PhantomData<C>);

impl<C: StateCall> BatchedCall for Batched<C> {
    type Key = ShareKey;
    /// The partition of `__share_group_state`.
    type Logs = i32;
    type Item = (ShareKey, C);
    type Result = Decided<C>;
    type Request = C::Request;
    const PURPOSE: &'static str = C::PURPOSE;
    const CALLERS: &'static str = "share groups";
    const DROPS_ABANDONED: bool = true;

    fn key((key, _): &(ShareKey, C)) -> ShareKey {
        key.clone()
    }

    fn may_share_request(a: &ShareKey, b: &ShareKey) -> bool {
        a.group == b.group
    }

    fn request(mut items: Vec<(ShareKey, C)>) -> C::Request {
        items.cold_sort_by(|a, b| a.0.cmp(&b.0));
        C::request(&items)
    }

    fn results(to: &C::Request, response: ResponseOf<C>) -> Vec<(ShareKey, Decided<C>)> {
        C::results(to, response)
    }
}
