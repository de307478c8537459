//! The schemas that this node has looked up by id. Their texts never change, but their subjects do.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::types::Instant;
use ottla_schema::content::{Resolved, SchemaKey};

/// After this time the registry is asked again, so a deletion counts on all nodes.
const FRESH_FOR: Duration = Duration::from_secs(5);
const BYTES_MAX: usize = 64 << 20;
const ENTRY_BYTES: usize = 256;
/// A schema is parsed on its first use, and then takes about so many times its text.
const PARSED_FACTOR: usize = 16;
/// Any binary value may look like an id. So far above the highest one, no registration since can have reached it.
const RECENT_IDS_MAX: i32 = 1000;

#[derive(Default)]
pub(super) struct SchemaCache(Mutex<State>);

#[derive(Default)]
struct State {
    entries: BTreeMap<SchemaKey, Entry>,
    bytes: usize,
    max_id: Option<(i32, Instant)>,
}

struct Entry {
    /// `None`: the registry did not have it. Only a decoder may believe that.
    schema: Option<Arc<Resolved>>,
    checked_at: Instant,
    bytes: usize,
}

pub(super) enum Cached {
    Fresh(Arc<Resolved>),
    Stale(Arc<Resolved>),
    RecentlyAbsent,
    Unknown,
}

impl SchemaCache {
    pub fn get(&self, key: SchemaKey, now: Instant) -> Cached {
        let state = self.state();
        let is_fresh = |at: Instant| now.since(at) < FRESH_FOR;
        match (state.entries.get(&key), key, state.max_id) {
            (Some(Entry { schema: Some(schema), checked_at, .. }), ..) => {
                match is_fresh(*checked_at) {
                    true => Cached::Fresh(schema.clone()),
                    false => Cached::Stale(schema.clone()),
                }
            }
            (Some(absent), ..) if is_fresh(absent.checked_at) => Cached::RecentlyAbsent,
            (_, SchemaKey::Id(id), Some((max_id, at)))
                if is_fresh(at) && id > max_id.saturating_add(RECENT_IDS_MAX) =>
            {
                Cached::RecentlyAbsent
            }
            _ => Cached::Unknown,
        }
    }

    /// Returns what it keeps: the earlier copy if that is the same, because it may be parsed.
    pub fn put(
        &self,
        key: SchemaKey,
        schema: Option<Arc<Resolved>>,
        now: Instant,
    ) -> Option<Arc<Resolved>> {
        let mut state = self.state();
        let old = state.remove(key).filter(|old| {
            schema.as_ref().is_some_and(|new| {
                (&old.content, &old.subjects, &old.readers)
                    == (&new.content, &new.subjects, &new.readers)
            })
        });
        let schema = old.or(schema);

        let bytes =
            ENTRY_BYTES + schema.as_ref().map_or(0, |schema| PARSED_FACTOR * schema.text_bytes());
        if state.bytes + bytes > BYTES_MAX {
            state.evict();
        }
        state.bytes += bytes;
        state.entries.insert(key, Entry { schema: schema.clone(), checked_at: now, bytes });
        schema
    }

    pub fn on_max_id(&self, max_id: i32, now: Instant) {
        self.state().max_id = Some((max_id, now));
    }

    pub fn clear(&self) {
        *self.state() = State::default();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics while it holds the schemas")
    }
}

impl State {
    fn remove(&mut self, key: SchemaKey) -> Option<Arc<Resolved>> {
        let entry = self.entries.remove(&key)?;
        self.bytes -= entry.bytes;
        entry.schema
    }

    /// Frees half of the room: the absent ones first, then those that were not used for longest.
    fn evict(&mut self) {
        let mut order = Vec::from_iter(
            self.entries
                .iter()
                .map(|(key, entry)| (entry.schema.is_some(), entry.checked_at, *key)),
        );
        order.sort_unstable();
        for (_, _, key) in order {
            if self.bytes <= BYTES_MAX / 2 {
                break;
            }
            self.remove(key);
        }

        let held: usize = self.entries.values().map(|entry| entry.bytes).sum();
        assert_eq!(self.bytes, held, "the cache counts the bytes of its entries");
    }
}
