//! The quotas of users, client ids and addresses (KIP-13, KIP-55, KIP-124, KIP-599, KIP-612), and which of them
//! applies to a client. Pure.
//!
//! All records are kept as they came, so that a snapshot has them. Those that this version understands are also in
//! an index, in which a lookup allocates nothing.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Bound;
use std::sync::Arc;

use ottla_base::types::cold::ColdCollect;
use ottla_protocol::messages::client_quota_record::{ClientQuotaRecord, EntityData};
use ottla_protocol::wire::Text;

use crate::map::CowMap;

pub const USER: &str = "user";
pub const CLIENT_ID: &str = "client-id";
pub const IP: &str = "ip";

/// A mutation rate may be a fraction, so it is counted in these parts of a partition.
pub const UNITS_PER_MUTATION: u64 = 1_000_000;
const NANOS_PER_PERCENT: f64 = 1e7;

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaKind {
    Produce,
    Fetch,
    /// The time that requests take of a thread.
    Request,
    /// Partitions that are created or deleted.
    ControllerMutation,
    /// New connections of an address.
    Connection,
}

impl QuotaKind {
    pub const ALL: [QuotaKind; 5] = [
        QuotaKind::Produce,
        QuotaKind::Fetch,
        QuotaKind::Request,
        QuotaKind::ControllerMutation,
        QuotaKind::Connection,
    ];

    /// Kafka's name of the quota.
    pub fn key(self) -> &'static str {
        match self {
            QuotaKind::Produce => "producer_byte_rate",
            QuotaKind::Fetch => "consumer_byte_rate",
            QuotaKind::Request => "request_percentage",
            QuotaKind::ControllerMutation => "controller_mutation_rate",
            QuotaKind::Connection => "connection_creation_rate",
        }
    }

    pub fn of_key(key: &str) -> Option<QuotaKind> {
        QuotaKind::ALL.into_iter().find(|kind| kind.key() == key)
    }

    /// The value of a quota in what is counted in a second: bytes, nanoseconds, parts of a mutation, connections.
    /// Never zero, which would stop a client for ever.
    fn rate(self, value: f64) -> i64 {
        let units = match self {
            QuotaKind::Request => NANOS_PER_PERCENT,
            QuotaKind::ControllerMutation => UNITS_PER_MUTATION as f64,
            QuotaKind::Produce | QuotaKind::Fetch | QuotaKind::Connection => 1.0,
        };
        if value.is_nan() { i64::MAX } else { ((value * units).round() as i64).max(1) }
    }
}

/// Entity types with their names; `None` means the default entity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaEntity(pub BTreeMap<Arc<str>, Option<Arc<str>>>);

impl QuotaEntity {
    /// If a type is there twice, its last name counts.
    pub fn new<'a>(parts: impl IntoIterator<Item = (&'a str, Option<&'a str>)>) -> QuotaEntity {
        let part = |(kind, name): (&str, Option<&str>)| (kind.into(), name.map(Arc::from));
        QuotaEntity(parts.into_iter().map(part).cold_collect())
    }

    pub fn of_record(record: &ClientQuotaRecord) -> QuotaEntity {
        let parts = record.entity.iter();
        QuotaEntity::new(parts.map(|part| (&*part.entity_type, part.entity_name.as_deref())))
    }

    /// The record that sets a quota of this entity, or without a value removes it.
    pub fn record(&self, key: &str, value: Option<f64>) -> ClientQuotaRecord {
        let part = |(kind, name): (&Arc<str>, &Option<Arc<str>>)| EntityData {
            entity_type: Text::new(kind),
            entity_name: name.as_deref().map(Text::new),
        };
        ClientQuotaRecord {
            entity: self.0.iter().map(part).collect(),
            key: Text::new(key),
            value: value.unwrap_or(0.0),
            remove: value.is_none(),
        }
    }
}

/// `user=alice,client-id=<default>`.
impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (nth, (kind, name)) in self.0.iter().rev().enumerate() {
            let (comma, name) = (if nth > 0 { "," } else { "" }, name.as_deref());
            write!(f, "{comma}{kind}={}", name.unwrap_or("<default>"))?;
        }
        Ok(())
    }
}

/// Compared bit by bit, because it must be written back unchanged.
#[derive(Clone, Copy, Debug)]
pub struct QuotaValue(pub f64);

impl PartialEq for QuotaValue {
    fn eq(&self, other: &QuotaValue) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

impl Eq for QuotaValue {}

/// The quotas of one entity, by their keys.
pub type QuotaValues = BTreeMap<Arc<str>, QuotaValue>;

/// The quota that applies to a client. Clients with the same `owner` share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota<'a> {
    pub owner: QuotaOwner<'a>,
    /// Per second, in the unit of `QuotaKind::rate`.
    pub rate: i64,
}

/// `None` stands for all users, or for all client ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct QuotaOwner<'a> {
    pub user: Option<&'a str>,
    pub client_id: Option<&'a str>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientQuotas {
    entities: CowMap<QuotaEntity, Arc<QuotaValues>>,
    users: CowMap<Arc<str>, Arc<UserQuotas>>,
    default_user: Arc<UserQuotas>,
    /// Of the entities that name only a client id.
    any_user: Arc<UserQuotas>,
    /// An address has several spellings, and each is an entity of its own.
    addresses: CowMap<(IpAddr, Option<Arc<str>>), Rates>,
    default_address: Rates,
}

/// By `QuotaKind`; zero where none is set.
type Rates = [i64; QuotaKind::ALL.len()];

/// The entities that have the same user part.
#[derive(Clone, Debug, Default, PartialEq)]
struct UserQuotas {
    client_ids: CowMap<Arc<str>, Rates>,
    default_client_id: Rates,
    any_client_id: Rates,
}

impl UserQuotas {
    fn set(&mut self, client_id: Option<&Option<Arc<str>>>, rates: Rates) {
        match client_id {
            None => self.any_client_id = rates,
            Some(None) => self.default_client_id = rates,
            Some(Some(name)) => set_or_remove(&mut self.client_ids, name.clone(), rates),
        }
    }

    /// The rate, and the client id if each one has a quota of its own.
    fn find<'a>(&self, kind: QuotaKind, client_id: &'a str) -> Option<(i64, Option<&'a str>)> {
        let named = self.client_ids.get(client_id).and_then(|rates| rate(rates, kind));
        let own = named.or_else(|| rate(&self.default_client_id, kind));
        let shared = || rate(&self.any_client_id, kind).map(|rate| (rate, None));
        own.map(|rate| (rate, Some(client_id))).or_else(shared)
    }
}

fn rate(rates: &Rates, kind: QuotaKind) -> Option<i64> {
    Some(rates[kind as usize]).filter(|&rate| rate > 0)
}

fn set_or_remove<K: Ord + Clone, V: Clone + Default + PartialEq>(
    map: &mut CowMap<K, V>,
    key: K,
    value: V,
) {
    if value == V::default() {
        map.remove(&key);
    } else {
        map.insert(key, value);
    }
}

/// The address that the name of an `ip` entity stands for. Names are not resolved: each node could get another
/// answer.
pub fn parse_address(name: &str) -> Option<IpAddr> {
    if name == "localhost" {
        return Some(Ipv4Addr::LOCALHOST.into());
    }
    let bare = name.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(name);
    bare.parse().ok().map(|address: IpAddr| address.to_canonical())
}

impl ClientQuotas {
    pub fn entities(&self) -> &CowMap<QuotaEntity, Arc<QuotaValues>> {
        &self.entities
    }

    /// For each kind alone, the first of these that is set: the user with the client id, with the default client
    /// id, alone; the same three of the default user; the client id; the default client id.
    pub fn of_client<'a>(
        &self,
        kind: QuotaKind,
        (user, client_id): (&'a str, &'a str),
    ) -> Option<Quota<'a>> {
        let find = |quotas: &UserQuotas, user| {
            let (rate, client_id) = quotas.find(kind, client_id)?;
            Some(Quota { owner: QuotaOwner { user, client_id }, rate })
        };
        let named = self.users.get(user).and_then(|quotas| find(quotas, Some(user)));
        named
            .or_else(|| find(&self.default_user, Some(user)))
            .or_else(|| find(&self.any_user, None))
    }

    /// The connections that an address may open in a second.
    pub fn of_address(&self, address: IpAddr) -> Option<i64> {
        let first = (address.to_canonical(), None);
        let spellings = self.addresses.range_from(Bound::Included(&first));
        let spellings = spellings.take_while(|((other, _), _)| *other == first.0);
        let named = spellings.filter_map(|(_, rates)| rate(rates, QuotaKind::Connection)).min();
        named.or_else(|| rate(&self.default_address, QuotaKind::Connection))
    }

    pub(crate) fn apply(&mut self, record: &ClientQuotaRecord) {
        let entity = QuotaEntity::of_record(record);
        let mut values = self.entities.get(&entity).cloned().unwrap_or_default();
        if record.remove {
            Arc::make_mut(&mut values).remove(&*record.key);
        } else {
            Arc::make_mut(&mut values).insert((*record.key).into(), QuotaValue(record.value));
        }
        let rate = |kind: QuotaKind| values.get(kind.key()).map_or(0, |it| kind.rate(it.0));
        self.index(&entity, QuotaKind::ALL.map(rate));
        set_or_remove(&mut self.entities, entity, values);
    }

    fn index(&mut self, QuotaEntity(parts): &QuotaEntity, rates: Rates) {
        let (user, client_id) = (parts.get(USER), parts.get(CLIENT_ID));
        let is_client = parts.keys().all(|kind| [USER, CLIENT_ID].contains(&&**kind));
        match (parts.get(IP), user) {
            (Some(None), _) if parts.len() == 1 => self.default_address = rates,
            (Some(Some(name)), _) if parts.len() == 1 => {
                if let Some(address) = parse_address(name) {
                    set_or_remove(&mut self.addresses, (address, Some(name.clone())), rates);
                }
            }
            _ if !is_client || parts.is_empty() => {}
            (_, None) => Arc::make_mut(&mut self.any_user).set(client_id, rates),
            (_, Some(None)) => Arc::make_mut(&mut self.default_user).set(client_id, rates),
            (_, Some(Some(name))) => {
                let mut quotas = self.users.get(name).cloned().unwrap_or_default();
                Arc::make_mut(&mut quotas).set(client_id, rates);
                set_or_remove(&mut self.users, name.clone(), quotas);
            }
        }
    }

    /// The records of a snapshot.
    pub(crate) fn records(&self) -> impl Iterator<Item = ClientQuotaRecord> {
        self.entities.iter().flat_map(|(entity, values)| {
            values.iter().map(|(key, value)| entity.record(key, Some(value.0)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::QuotaKind::{Connection, Fetch, Produce, Request};
    use super::*;

    /// `text` is as `Display` writes an entity.
    fn set(quotas: &mut ClientQuotas, text: &str, kind: QuotaKind, value: Option<f64>) {
        let parts = text.split(',').map(|part| part.split_once('=').unwrap());
        let entity = QuotaEntity::new(
            parts.map(|(kind, name)| (kind, (name != "<default>").then_some(name))),
        );
        assert_eq!(entity.to_string(), text);
        quotas.apply(&entity.record(kind.key(), value));
    }

    #[test]
    fn the_first_entity_that_has_the_key_decides_and_says_who_shares() {
        let (user, id) = (Some("u"), Some("c"));
        let order = [
            ("user=u,client-id=c", user, id),
            ("user=u,client-id=<default>", user, id),
            ("user=u", user, None),
            ("user=<default>,client-id=c", user, id),
            ("user=<default>,client-id=<default>", user, id),
            ("user=<default>", user, None),
            ("client-id=c", None, id),
            ("client-id=<default>", None, id),
        ];
        let mut quotas = ClientQuotas::default();
        for (nth, (entity, ..)) in order.iter().enumerate() {
            set(&mut quotas, entity, Produce, Some(100.0 - nth as f64));
        }
        set(&mut quotas, "client-id=c", Fetch, Some(7.0));
        for (nth, (entity, user, client_id)) in order.into_iter().enumerate() {
            let expected = Quota { owner: QuotaOwner { user, client_id }, rate: 100 - nth as i64 };
            assert_eq!(quotas.of_client(Produce, ("u", "c")), Some(expected), "{entity}");
            assert_eq!(quotas.of_client(Fetch, ("u", "c")).unwrap().rate, 7);
            assert_eq!(quotas.of_client(Fetch, ("u", "other")), None);
            set(&mut quotas, entity, Produce, None);
        }
        set(&mut quotas, "client-id=c", Fetch, None);
        assert_eq!(quotas, ClientQuotas::default());
    }

    #[test]
    fn addresses_are_compared_as_addresses() {
        let mut quotas = ClientQuotas::default();
        set(&mut quotas, "ip=0:0:0:0:0:0:0:1", Connection, Some(1.0));
        set(&mut quotas, "ip=10.0.0.1", Connection, Some(2.0));
        let of = |quotas: &ClientQuotas, text: &str| quotas.of_address(text.parse().unwrap());
        assert_eq!((of(&quotas, "::1"), of(&quotas, "::ffff:10.0.0.1")), (Some(1), Some(2)));
        assert_eq!(of(&quotas, "10.0.0.0"), None);
        set(&mut quotas, "ip=<default>", Connection, Some(3.0));
        assert_eq!((of(&quotas, "10.0.0.0"), of(&quotas, "10.0.0.1")), (Some(3), Some(2)));
    }

    #[test]
    fn an_unknown_entity_is_kept_and_limits_nobody() {
        let mut quotas = ClientQuotas::default();
        set(&mut quotas, "user=u,tenant=t", Produce, Some(1.0));
        set(&mut quotas, "user=u,ip=10.0.0.1", Produce, Some(1.0));
        assert_eq!((quotas.of_client(Produce, ("u", "")), quotas.records().count()), (None, 2));
    }

    #[test]
    fn no_stored_value_stops_a_client_for_ever() {
        for value in [0.0, -1.0, 1e-300, f64::NAN, f64::INFINITY] {
            assert!(Request.rate(value) > 0, "{value}");
        }
    }
}
