//! Counts connections, in all and per address, and refuses those above the limits. Clients that reach a
//! limit do not lock other nodes out.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use ottla_config::tables::broker::BrokerConfig;
use tokio::sync::Notify;

/// Descriptors that clients cannot take: a quarter of all, up to this many. Half of them are for the quorum alone.
const RESERVED_DESCRIPTORS_MAX: usize = 256;
/// Bounds the connections above the limits of clients that have not said yet where they come from.
const UNIDENTIFIED_MAX: usize = 64;

/// Where a connection comes from, as far as its listener says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Client,
    /// It is above the limits of clients, on a listener that they share with brokers.
    Unidentified,
    Broker,
    ControllerListener,
}

impl Origin {
    /// So many of `conns_max` connections may be open when another one of this origin is accepted.
    pub fn share_of(self, conns_max: usize) -> usize {
        let reserved = RESERVED_DESCRIPTORS_MAX.min(conns_max / 4);
        match self {
            Origin::Client => conns_max - reserved,
            Origin::Unidentified | Origin::Broker => conns_max - reserved / 2,
            Origin::ControllerListener => conns_max,
        }
    }
}

/// Counts open connections; clones share the count.
#[derive(Clone, Default)]
pub struct Connections {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    open: Mutex<Counts>,
    closed: Notify,
}

#[derive(Default)]
struct Counts {
    total: usize,
    unidentified: usize,
    /// Nodes may have the address of clients.
    per_ip: BTreeMap<(IpAddr, Origin), usize>,
}

/// An open connection. It is counted until this is dropped.
pub struct ConnectionSlot {
    connections: Connections,
    source: (IpAddr, Origin),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TooManyConnections {
    #[error("{0} connections are open, as many as max.connections allows")]
    Total(usize),
    #[error("{0} connections are open, as many as the limit of open files allows (ulimit -n)")]
    Descriptors(usize),
    #[error("{0} connections from this address are open, as many as max.connections.per.ip allows")]
    PerIp(usize),
}

impl Connections {
    /// Counts one more connection, if the current options (`max.connections` and the like) and the limit of
    /// open files allow it. `max.connections` does not hold for other nodes.
    pub fn acquire(
        &self,
        ip: IpAddr,
        origin: Origin,
        config: &BrokerConfig,
        conns_max: usize,
    ) -> Result<ConnectionSlot, TooManyConnections> {
        let mut open = self.shared.open();
        let source = (ip, origin);
        let is_unidentified = origin == Origin::Unidentified;
        let is_full = open.total >= config.max_connections.max(0) as usize;
        if (origin == Origin::Client && is_full)
            || (is_unidentified && open.unidentified >= UNIDENTIFIED_MAX)
        {
            return Err(TooManyConnections::Total(open.total));
        }
        if open.total >= conns_max {
            return Err(TooManyConnections::Descriptors(open.total));
        }
        open.check_address(source, config)?;

        open.add(source);
        Ok(ConnectionSlot { connections: self.clone(), source })
    }

    pub(crate) fn count(&self) -> usize {
        self.shared.open().total
    }

    pub(crate) fn unidentified_count(&self) -> usize {
        self.shared.open().unidentified
    }

    /// Returns once no connection is open.
    pub async fn all_closed(&self) {
        loop {
            let mut closed = std::pin::pin!(self.shared.closed.notified());
            closed.as_mut().enable();
            if self.shared.open().total == 0 {
                return;
            }
            closed.await;
        }
    }
}

/// A broker's fetchers grow with its cores and its disks, so the general limit does not hold for
/// them. Its value 0 does, because that turns the overrides into a list of allowed addresses.
fn per_ip_max(ip: IpAddr, origin: Origin, config: &BrokerConfig) -> usize {
    let limit = match config.max_connections_per_ip_overrides.0.get(&ip) {
        Some(limit) => *limit,
        None if origin == Origin::Broker && config.max_connections_per_ip > 0 => i32::MAX,
        None => config.max_connections_per_ip,
    };
    limit.max(0) as usize
}

impl Counts {
    fn check_address(
        &self,
        source: (IpAddr, Origin),
        config: &BrokerConfig,
    ) -> Result<(), TooManyConnections> {
        let per_ip_max = per_ip_max(source.0, source.1, config);
        if self.per_ip.get(&source).copied().unwrap_or(0) >= per_ip_max {
            return Err(TooManyConnections::PerIp(per_ip_max));
        }
        Ok(())
    }

    fn add(&mut self, source: (IpAddr, Origin)) {
        *self.per_ip.entry(source).or_default() += 1;
        self.total += 1;
        self.unidentified += usize::from(source.1 == Origin::Unidentified);
    }

    fn remove(&mut self, source: (IpAddr, Origin)) {
        self.total -= 1;
        self.unidentified -= usize::from(source.1 == Origin::Unidentified);

        let from_ip = self.per_ip.get_mut(&source).expect("counted when it came in");
        *from_ip -= 1;
        if *from_ip == 0 {
            self.per_ip.remove(&source);
        }
    }
}

impl Shared {
    fn open(&self) -> std::sync::MutexGuard<'_, Counts> {
        self.open.lock().expect("nobody panics while counting")
    }
}

impl ConnectionSlot {
    /// Counts the connection as one of a broker, which it has turned out to be.
    pub fn on_identified(&mut self, config: &BrokerConfig) -> Result<(), TooManyConnections> {
        let source = (self.source.0, Origin::Broker);
        let mut open = self.connections.shared.open();
        open.check_address(source, config)?;

        open.remove(self.source);
        open.add(source);
        self.source = source;
        Ok(())
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let shared = &self.connections.shared;
        let mut open = shared.open();
        open.remove(self.source);
        if open.total == 0 {
            shared.closed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_config::values::ConnectionLimits;

    use super::Origin::{Broker, Client, ControllerListener, Unidentified};
    use super::*;

    fn config() -> BrokerConfig {
        let favoured = IpAddr::from([10, 0, 0, 9]);
        BrokerConfig {
            max_connections: 4,
            max_connections_per_ip: 2,
            max_connections_per_ip_overrides: ConnectionLimits(BTreeMap::from([(favoured, 3)])),
            ..BrokerConfig::default()
        }
    }

    #[test]
    fn holds_each_address_to_its_limit() {
        let (connections, config) = (Connections::default(), config());
        let ip = IpAddr::from([10, 0, 0, 1]);
        let first = connections.acquire(ip, Client, &config, 8).unwrap();
        let _second = connections.acquire(ip, Client, &config, 8).unwrap();
        assert_eq!(
            connections.acquire(ip, Client, &config, 8).err(),
            Some(TooManyConnections::PerIp(2))
        );
        drop(first);
        assert!(connections.acquire(ip, Client, &config, 8).is_ok());
    }

    #[test]
    fn a_refused_address_is_not_remembered() {
        let connections = Connections::default();
        let config = BrokerConfig { max_connections_per_ip: 0, ..config() };
        assert!(connections.acquire(IpAddr::from([10, 0, 0, 1]), Client, &config, 8).is_err());
        assert!(connections.shared.open().per_ip.is_empty());
    }

    #[test]
    fn holds_all_together_to_their_limit() {
        let (connections, config) = (Connections::default(), config());
        let favoured = IpAddr::from([10, 0, 0, 9]);
        let _three: Vec<_> =
            (0..3).map(|_| connections.acquire(favoured, Client, &config, 8).unwrap()).collect();
        let _fourth = connections.acquire(IpAddr::from([10, 0, 0, 1]), Client, &config, 8).unwrap();
        assert_eq!(
            connections.acquire(IpAddr::from([10, 0, 0, 2]), Client, &config, 8).err(),
            Some(TooManyConnections::Total(4))
        );
        let ip = IpAddr::from([10, 0, 0, 2]);
        assert_eq!(
            connections.acquire(ip, Client, &config, 4).err(),
            Some(TooManyConnections::Total(4))
        );
        assert!(connections.acquire(ip, ControllerListener, &config, 8).is_ok());
        let config = BrokerConfig { max_connections: 9, ..config };
        assert_eq!(
            connections.acquire(ip, Client, &config, 4).err(),
            Some(TooManyConnections::Descriptors(4))
        );
    }

    #[test]
    fn clients_at_any_limit_leave_room_for_brokers_and_those_for_the_quorum() {
        let unlimited = BrokerConfig::default;
        let limits = [
            (BrokerConfig { max_connections: 30, ..unlimited() }, [30, 5, 5]),
            (BrokerConfig { max_connections_per_ip: 10, ..unlimited() }, [10, 25, 5]),
            (unlimited(), [30, 5, 5]),
        ];
        for (config, expected) in limits {
            let (connections, ip) = (Connections::default(), IpAddr::from([10, 0, 0, 1]));
            let open = [Client, Broker, ControllerListener].map(|origin| {
                let acquire = || connections.acquire(ip, origin, &config, origin.share_of(40)).ok();
                std::iter::from_fn(acquire).collect::<Vec<_>>()
            });
            assert_eq!(open.each_ref().map(Vec::len), expected);
        }
    }

    #[test]
    fn the_fetchers_of_a_broker_may_exceed_the_limit_of_an_address() {
        let (connections, ip) = (Connections::default(), IpAddr::from([10, 0, 0, 1]));
        let mut open = Vec::new();
        for _ in 0..100 {
            open.push(connections.acquire(ip, Broker, &config(), 999).unwrap());

            let mut beside_clients = connections.acquire(ip, Unidentified, &config(), 999).unwrap();
            beside_clients.on_identified(&config()).unwrap();
            open.push(beside_clients);
        }

        let only_listed = BrokerConfig { max_connections_per_ip: 0, ..config() };
        assert!(connections.acquire([10, 0, 0, 2].into(), Broker, &only_listed, 999).is_err());
    }

    #[test]
    fn an_override_holds_for_a_broker_beside_clients() {
        let (connections, listed) = (Connections::default(), IpAddr::from([10, 0, 0, 9]));
        let identified = |_| {
            let mut slot = connections.acquire(listed, Unidentified, &config(), 999).unwrap();
            slot.on_identified(&config()).ok().map(|()| slot)
        };

        let open = Vec::from_iter((0..100).filter_map(identified));
        assert_eq!((open.len(), connections.count()), (3, 3));
    }

    #[test]
    fn unidentified_connections_are_bounded() {
        let (connections, config) = (Connections::default(), BrokerConfig::default());
        let acquire = || connections.acquire([10, 0, 0, 1].into(), Unidentified, &config, 999).ok();
        let mut open: Vec<_> = std::iter::from_fn(acquire).collect();
        assert_eq!(open.len(), UNIDENTIFIED_MAX);
        open[0].on_identified(&config).unwrap();
        open.pop();
        assert_eq!(std::iter::from_fn(acquire).collect::<Vec<_>>().len(), 2);
    }
}
