//! Lets members and transactional producers go on with an epoch that they have left behind.
//!
//! The nemesis keeps requests that have succeeded. When a coordinator shows that it has stored a
//! later epoch of their sender, it gets them again, and must refuse them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ottla_protocol::api::ApiKey;
use ottla_sim_check::messages::Fields;
use ottla_sim_invariants::Invariant::{FencedProducerSilent, OldGenerationFenced};
use ottla_sim_plan::BROKER_PORT;
use ottla_sim_workload::member::GROUP as CLASSIC_GROUP;

use super::Nemesis;
use super::copies::{CopyKind, Forbidden, Received};

/// Much later, a group may have been deleted, and have reached the same epoch again.
const DELAY_MS_MAX: u64 = 200;

/// The names of the epoch in the requests of members.
const MEMBER_EPOCHS: [&str; 3] = ["member_epoch", "generation_id", "generation_id_or_member_epoch"];

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sender {
    Member { group: String, id: String },
    Producer { id: i64 },
}

/// For each sender and epoch, the last request of each API that has succeeded.
#[derive(Default)]
pub(super) struct PastRequests(BTreeMap<Sender, BTreeMap<i64, BTreeMap<ApiKey, Received>>>);

/// What the epoch in a request means.
#[derive(Clone, Copy)]
struct Fencing {
    /// A success shows that this node's coordinator has stored the epoch for good.
    proves_epoch: bool,
    /// So many later epochs fence the request. With one less, it may be a retry.
    later_epochs: usize,
}

impl Fencing {
    /// `None` if the coordinator of the sender does not fence this API by the epoch alone.
    fn of(api: ApiKey) -> Option<Fencing> {
        match api {
            // A failover forgets a generation that has no assignment yet.
            ApiKey::Heartbeat => Some(Fencing { proves_epoch: false, later_epochs: 1 }),

            ApiKey::SyncGroup
            | ApiKey::OffsetCommit
            | ApiKey::AddPartitionsToTxn
            | ApiKey::AddOffsetsToTxn => Some(Fencing { proves_epoch: true, later_epochs: 1 }),

            // The response to these may have carried the next epoch, and been lost.
            ApiKey::ConsumerGroupHeartbeat
            | ApiKey::ShareGroupHeartbeat
            | ApiKey::StreamsGroupHeartbeat
            | ApiKey::EndTxn => Some(Fencing { proves_epoch: true, later_epochs: 2 }),

            _ => None,
        }
    }
}

impl Nemesis {
    /// To be called for each request whose response has no error.
    pub fn copy_stale_requests(&self, request: &Received) {
        let Some(fencing) = Fencing::of(request.api) else { return };
        let progress = &mut *self.progress.lock().unwrap();
        let Some(fault) = progress.copying.get_mut(&(CopyKind::Stale, request.node)) else {
            return;
        };
        let Some((sender, epoch)) = request.fields().as_ref().and_then(identity) else { return };

        // In the other groups, a member may commit late for a partition that it has kept (KIP-1251).
        let is_classic = matches!(&sender, Sender::Member { group, .. } if group == CLASSIC_GROUP);
        if request.api == ApiKey::OffsetCommit && !is_classic {
            return;
        }

        let is_member = matches!(sender, Sender::Member { .. });
        let invariant = if is_member { OldGenerationFenced } else { FencedProducerSilent };
        let name = format!("{sender:?}");
        let epochs = progress.past_requests.0.entry(sender).or_default();

        // The epochs of a member that joins again may begin anew.
        if is_member && epoch <= 0 {
            return epochs.clear();
        }
        epochs.entry(epoch).or_default().insert(request.api, request.clone());
        if !fencing.proves_epoch || self.world.now() >= fault.until {
            return;
        }

        for (behind, (old_epoch, requests)) in (1..).zip(epochs.range_mut(..epoch).rev()) {
            let is_fenced = |api: &ApiKey, _: &mut Received| {
                Fencing::of(*api).is_some_and(|fencing| behind >= fencing.later_epochs)
            };
            for (_, old) in requests.extract_if(.., is_fenced) {
                // The open listener needs no login.
                let to = SocketAddr::new(request.to.ip(), BROKER_PORT);
                let request = Received { node: request.node, to, ..old };
                let sender = format!("{name} with epoch {old_epoch}, after epoch {epoch}");

                let copy = Forbidden { request, login: vec![], invariant, sender };
                self.send_forbidden(fault.prng.between(0..DELAY_MS_MAX), copy);
            }
        }
    }
}

/// The sender of a request, and its epoch.
fn identity(fields: &Fields<'_>) -> Option<(Sender, i64)> {
    // A broker asks on behalf of producers, in a list.
    for prefix in ["", "v3_and_below_", "transactions."] {
        if let Some(id) = fields.number(&format!("{prefix}producer_id")) {
            let epoch = fields.number(&format!("{prefix}producer_epoch"))?;
            return Some((Sender::Producer { id }, epoch));
        }
    }

    let text = |path: &str| Some(String::from_utf8_lossy(fields.bytes(path)?).into_owned());
    let sender = Sender::Member { group: text("group_id")?, id: text("member_id")? };
    MEMBER_EPOCHS.into_iter().find_map(|path| fields.number(path)).map(|epoch| (sender, epoch))
}
