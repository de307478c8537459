//! Everything that happened in a run, in order: hashed whole, the last part kept for the reader.
//!
//! Two runs of one seed must have the same hash (I57), so every delivery, disk operation, probe
//! and fault passes through here with its virtual time and ordinal. Nothing in an entry may depend
//! on an address, a thread or the real clock. What happens often is kept as numbers, hashed as
//! such, and put into words only when somebody reads it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::env::probe::Event;
use ottla_base::types::TopicId;
use ottla_storage::directory::name::TopicPartition;

/// Entries kept for a failure report.
pub const KEPT_MAX: usize = 4096;
/// Older ones that are kept to explain a failure.
const EARLIER_MAX: usize = 1 << 15;

pub struct Trace {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    hash: u64,
    ordinal: u64,
    /// Every place that was named: there are few.
    places: Vec<Arc<str>>,
    kept: VecDeque<Entry>,
    kept_max: usize,
    /// What came before `kept`, without the calls of disks and the bytes on the network.
    earlier: VecDeque<Entry>,
    /// The names of all topics that had a log.
    topics: BTreeMap<TopicId, String>,
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub at: Duration,
    pub ordinal: u64,
    /// Who it happened to: `node-0`, `client-2`, `net`.
    pub place: Arc<str>,
    pub what: TraceEvent,
}

#[derive(Clone, Debug, Hash)]
pub enum TraceEvent {
    /// A process starts.
    Start {
        incarnation: u64,
    },
    /// A process is ended; how.
    Kill(String),
    /// A process is asked to end in order.
    RequestStop,
    /// A process ended by itself.
    Exit(Result<(), String>),
    Pause,
    Resume,
    Probe(Event),
    Open {
        path: Box<str>,
        is_new: bool,
    },
    /// Bytes that reached the page cache of a file. A file keeps the path by which it was opened.
    Write {
        path: Box<str>,
        at: u64,
        bytes: u64,
    },
    SetLen {
        path: Box<str>,
        len: u64,
    },
    Sync {
        path: Box<str>,
    },
    /// A call of the disk has returned an error.
    Failed {
        call: &'static str,
        path: Box<str>,
        error: String,
    },
    /// Bytes that arrived.
    Arrive {
        connection: u64,
        to: SocketAddr,
        bytes: u64,
    },
    /// Rare events, as text.
    Text(String),
}

impl From<String> for TraceEvent {
    fn from(words: String) -> TraceEvent {
        TraceEvent::Text(words)
    }
}

impl From<&str> for TraceEvent {
    fn from(words: &str) -> TraceEvent {
        TraceEvent::Text(words.to_string())
    }
}

impl Default for Trace {
    fn default() -> Trace {
        Trace { state: Mutex::new(State { kept_max: KEPT_MAX, ..State::default() }) }
    }
}

impl Trace {
    /// From now on that many of the last entries.
    pub fn keep(&self, kept_max: usize) {
        assert!(kept_max > 0, "a failure is told by its last event");
        self.state.lock().unwrap().kept_max = kept_max;
    }

    pub fn record(&self, at: Duration, place: &str, what: impl Into<TraceEvent>) {
        let (mut state, what) = (self.state.lock().unwrap(), what.into());
        state.ordinal += 1;
        let (ordinal, place) = (state.ordinal, state.place(place));
        let mut fold = TraceHasher(state.hash);
        fold.write_u64(at.as_nanos() as u64);
        fold.write_u64(ordinal);
        place.hash(&mut fold);
        what.hash(&mut fold);
        state.hash = fold.finish();
        if let TraceEvent::Probe(Event::LogOpened { topic, dir, .. }) = &what
            && let Some(name) = dir.file_name().and_then(|name| name.to_str())
            && let Some((log, _)) = TopicPartition::parse_directory_name(name)
        {
            state.topics.entry(*topic).or_insert(log.topic);
        }
        if state.kept.len() == state.kept_max {
            state.retire_oldest();
        }
        state.kept.push_back(Entry { at, ordinal, place, what });
    }

    pub fn hash(&self) -> u64 {
        self.state.lock().unwrap().hash
    }

    pub fn events(&self) -> u64 {
        self.state.lock().unwrap().ordinal
    }

    /// The last entries, oldest first.
    pub fn kept(&self) -> Vec<Entry> {
        self.state.lock().unwrap().kept.iter().cloned().collect()
    }

    /// Older entries than those, as far as they may explain a failure.
    pub fn take_earlier(&self) -> Vec<Entry> {
        std::mem::take(&mut self.state.lock().unwrap().earlier).into()
    }

    pub fn topics(&self) -> BTreeMap<TopicId, String> {
        self.state.lock().unwrap().topics.clone()
    }
}

impl State {
    fn retire_oldest(&mut self) {
        use TraceEvent::{Arrive, Open, SetLen, Sync, Write};

        let oldest = self.kept.pop_front().expect("at least one is kept");
        if matches!(
            oldest.what,
            Open { .. } | Write { .. } | SetLen { .. } | Sync { .. } | Arrive { .. }
        ) {
            return;
        }
        if self.earlier.len() == EARLIER_MAX {
            self.earlier.pop_front();
        }
        self.earlier.push_back(oldest);
    }

    fn place(&mut self, name: &str) -> Arc<str> {
        match self.places.iter().find(|place| ***place == *name) {
            Some(place) => place.clone(),
            None => {
                self.places.push(name.into());
                self.places[self.places.len() - 1].clone()
            }
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (at, place) = (self.at.as_secs_f64(), &self.place);
        write!(f, "{at:13.6}s #{:<7} {place:<9} {}", self.ordinal, self.what)
    }
}

impl fmt::Display for TraceEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TraceEvent::Start { incarnation } => write!(f, "start {incarnation}"),
            TraceEvent::Kill(how) => write!(f, "kill {how}"),
            TraceEvent::RequestStop => f.write_str("is asked to stop"),
            TraceEvent::Exit(exit) => write!(f, "exit {exit:?}"),
            TraceEvent::Pause => f.write_str("pause"),
            TraceEvent::Resume => f.write_str("resume"),
            TraceEvent::Probe(event) => write!(f, "{event:?}"),
            TraceEvent::Write { path, at, bytes } => write!(f, "write {bytes} at {at} of {path}"),
            TraceEvent::Open { path, is_new: true } => write!(f, "create {path}"),
            TraceEvent::Open { path, .. } => write!(f, "open {path}"),
            TraceEvent::SetLen { path, len } => write!(f, "set len {len} of {path}"),
            TraceEvent::Sync { path } => write!(f, "sync of {path}"),
            TraceEvent::Failed { call, path, error } => {
                write!(f, "failed {call} of {path}: {error}")
            }
            TraceEvent::Arrive { connection, to, bytes } => {
                write!(f, "{bytes} bytes to {to} on {connection}")
            }
            TraceEvent::Text(words) => f.write_str(words),
        }
    }
}

/// A hash of our own: that of the standard library may change between versions.
#[derive(Default)]
pub struct TraceHasher(u64);

impl Hasher for TraceHasher {
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        words.iter().for_each(|word| self.write_u64(u64::from_le_bytes(*word)));
        self.write_u64(rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)));
        self.write_u64(bytes.len() as u64);
    }

    fn write_u8(&mut self, value: u8) {
        self.write_u64(value.into());
    }

    fn write_u32(&mut self, value: u32) {
        self.write_u64(value.into());
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = (self.0 ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }

    fn write_usize(&mut self, value: usize) {
        self.write_u64(value as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::{LeaderEpoch, Offset};

    use super::*;

    fn hash(entries: &[(u64, &str, TraceEvent)]) -> u64 {
        let trace = Trace::default();
        for (at, place, what) in entries {
            trace.record(Duration::from_nanos(*at), place, what.clone());
        }
        trace.hash()
    }

    #[test]
    fn the_hash_sees_time_place_and_what_happened() {
        let (sync, cut) = (TraceEvent::Sync { path: "c".into() }, TraceEvent::from("cut"));
        let traced = |first, place, second| {
            hash(&[(first, place, sync.clone()), (second, "net", cut.clone())])
        };
        let base = traced(1, "node-0", 2);
        assert_eq!(base, traced(1, "node-0", 2));
        assert_ne!(base, traced(1, "node-0", 3));
        assert_ne!(base, traced(1, "node-1", 2));
        assert_ne!(base, hash(&[(2, "net", cut), (1, "node-0", sync)]));
    }

    #[test]
    fn the_hash_sees_every_number() {
        let to = |port| SocketAddr::from(([10, 0, 0, 1], port));
        let committed = |offset, epoch| {
            let (offset, epoch) = (Offset(offset), LeaderEpoch(epoch));
            TraceEvent::Probe(Event::MetadataCommitted { offset, epoch })
        };
        let entries = [
            TraceEvent::Start { incarnation: 1 },
            TraceEvent::Start { incarnation: 2 },
            TraceEvent::Write { path: "a".into(), at: 2, bytes: 3 },
            TraceEvent::Write { path: "a".into(), at: 3, bytes: 2 },
            TraceEvent::Write { path: "b".into(), at: 2, bytes: 3 },
            TraceEvent::SetLen { path: "a".into(), len: 2 },
            TraceEvent::SetLen { path: "b".into(), len: 1 },
            TraceEvent::Sync { path: "a".into() },
            TraceEvent::Arrive { connection: 1, to: to(9092), bytes: 5 },
            TraceEvent::Arrive { connection: 1, to: to(9093), bytes: 5 },
            TraceEvent::Arrive { connection: 5, to: to(9092), bytes: 1 },
            committed(1, 0),
            committed(0, 1),
            TraceEvent::Exit(Ok(())),
            TraceEvent::Exit(Err(String::new())),
            TraceEvent::RequestStop,
            TraceEvent::Pause,
            TraceEvent::Resume,
            TraceEvent::from("pause"),
        ];
        let hashes: Vec<u64> =
            entries.iter().map(|what| hash(&[(1, "node-0", what.clone())])).collect();
        for (index, one) in hashes.iter().enumerate() {
            assert!(!hashes[..index].contains(one), "{} has the hash of another", entries[index]);
        }
    }

    #[test]
    fn only_the_last_entries_are_kept() {
        let trace = Trace::default();
        trace.keep(100);
        for i in 0..110 {
            trace.record(Duration::from_nanos(i), "net", format!("event {i}"));
        }
        assert_eq!(trace.events(), 110);
        let kept = trace.kept();
        assert_eq!((kept.len(), kept[0].ordinal, kept[99].ordinal), (100, 11, 110));
    }
}
