//! Counts connections, in all and per address, and refuses those above the limits.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::config::broker::BrokerConfig;
use crate::config::listener::ListenerRole;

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
    per_ip: BTreeMap<IpAddr, usize>,
}

/// An open connection. It is counted until this is dropped.
pub struct ConnectionSlot {
    connections: Connections,
    ip: IpAddr,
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
    /// open files allow it. Clients that take all of `max.connections` do not lock out the quorum.
    pub fn acquire(
        &self,
        ip: IpAddr,
        role: ListenerRole,
        config: &BrokerConfig,
        conns_max: usize,
    ) -> Result<ConnectionSlot, TooManyConnections> {
        let overrides = &config.max_connections_per_ip_overrides.0;
        let per_ip_max = overrides.get(&ip).copied().unwrap_or(config.max_connections_per_ip);
        let per_ip_max = per_ip_max.max(0) as usize;
        let mut open = self.shared.open();
        if role != ListenerRole::Controller && open.total >= config.max_connections.max(0) as usize
        {
            return Err(TooManyConnections::Total(open.total));
        }
        if open.total >= conns_max {
            return Err(TooManyConnections::Descriptors(open.total));
        }
        if open.per_ip.get(&ip).copied().unwrap_or(0) >= per_ip_max {
            return Err(TooManyConnections::PerIp(per_ip_max));
        }
        *open.per_ip.entry(ip).or_default() += 1;
        open.total += 1;
        Ok(ConnectionSlot { connections: self.clone(), ip })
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

impl Shared {
    fn open(&self) -> std::sync::MutexGuard<'_, Counts> {
        self.open.lock().expect("nobody panics while counting")
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let shared = &self.connections.shared;
        let mut open = shared.open();
        open.total -= 1;
        let from_ip = open.per_ip.get_mut(&self.ip).expect("counted when it came in");
        *from_ip -= 1;
        if *from_ip == 0 {
            open.per_ip.remove(&self.ip);
        }
        if open.total == 0 {
            shared.closed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::listener::ListenerRole::{Client, Controller};
    use crate::config::value::ConnectionLimits;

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
        assert!(connections.acquire(ip, Controller, &config, 8).is_ok());
        let config = BrokerConfig { max_connections: 9, ..config };
        assert_eq!(
            connections.acquire(ip, Client, &config, 4).err(),
            Some(TooManyConnections::Descriptors(4))
        );
    }
}
