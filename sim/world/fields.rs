//! Which fields of the protocol the simulated clients vary, and whose lie they notice.
//!
//! A checker that nobody needs says nothing, and a field that is never looked at can be wrong for
//! years. So a tap on the clients' connections reads requests and answers by the schema. It counts
//! which values each field of a request takes, and it can make the broker lie in one field of its
//! answers: a run that stays green then shows that nobody checks that field.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use ottla_base::types::cold::ColdCollect;
use serde::{Deserialize, Serialize};

use self::schema::{Api, Message};

#[allow(dead_code)]
#[path = "../../src/protocol/schema.rs"]
pub mod schema;
pub mod tap;
pub mod walk;

/// Values that are told apart: more than a few prove nothing more.
const VALUES_MAX: usize = 8;

/// What a plan asks of the tap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// `API.field.field`: the answers' field to lie in.
    pub lie: Option<String>,
    /// Every so many answers that have the field lie; 0 stands for all. Who asks again after a wrong answer
    /// notices only a lie that stays.
    #[serde(default)]
    pub every: u64,
}

/// What the taps of a run saw: values of the fields of requests, by `API.field`, and how often a
/// field of an answer was there.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Seen {
    pub requests: BTreeMap<String, BTreeSet<u64>>,
    pub answers: BTreeMap<String, u64>,
    pub lies: u64,
}

impl Seen {
    pub fn add(&mut self, other: &Seen) {
        for (field, values) in &other.requests {
            let known = self.requests.entry(field.clone()).or_default();
            known.extend(values);
            while known.len() > VALUES_MAX {
                known.pop_last();
            }
        }
        for (field, count) in &other.answers {
            *self.answers.entry(field.clone()).or_default() += count;
        }
        self.lies += other.lies;
    }

    fn value(&mut self, field: &str, value: u64) {
        let known = match self.requests.get_mut(field) {
            Some(known) => known,
            None => self.requests.entry(field.to_string()).or_default(),
        };
        if known.len() < VALUES_MAX {
            known.insert(value);
        }
    }
}

/// Shared by all taps of a run.
#[derive(Clone)]
pub struct Fields {
    watch: Arc<Watch>,
    tables: Arc<Tables>,
    seen: Arc<Mutex<Seen>>,
}

pub struct Tables {
    pub apis: BTreeMap<i16, Api>,
    /// By API and whether it is the request.
    pub messages: BTreeMap<(i16, bool), Message>,
}

impl Fields {
    pub fn new(watch: &Watch) -> Fields {
        let tables = Arc::new(Tables::read());
        Fields { watch: Arc::new(watch.clone()), tables, seen: Arc::default() }
    }

    pub fn seen(&self) -> Seen {
        self.state().clone()
    }

    fn state(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

impl Tables {
    pub fn read() -> Tables {
        macro_rules! files {
            ($($name:literal)*) => {
                [$(($name.to_string(), include_str!(concat!(
                    "../../src/protocol/schema/", $name, ".schema"
                )).to_string())),*]
            };
        }
        let files = files!["admin" "client" "controller" "group" "security" "share" "transaction"];
        let (apis, messages) = schema::parse(&files);
        let apis = apis.into_iter().map(|api| (api.key, api)).cold_collect();
        let half = |message: &Message| match message.kind {
            schema::Kind::Request => Some((message.key, true)),
            schema::Kind::Response => Some((message.key, false)),
            _ => None,
        };
        let messages = messages
            .into_iter()
            .filter_map(|message| Some((half(&message)?, message)))
            .cold_collect();
        Tables { apis, messages }
    }
}
