//! Looks up host names, so that a slow or dead name server does not stop a cluster.
//!
//! The system's lookup cannot be cancelled, and takes five seconds if the first name server is down. That is longer
//! than a vote may take. So a lookup has a thread of its own, which no sync and no exit waits for, each host has
//! one lookup at a time, and the last answer stands in while the next one is late or fails.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;

/// How long a lookup is waited for, if the one before has found addresses.
const FRESH_WAIT_MAX: Duration = Duration::from_millis(500);

/// A handle; clones share the answers.
#[derive(Clone, Debug, Default)]
pub struct Resolver {
    hosts: Arc<Mutex<BTreeMap<String, watch::Sender<Lookup>>>>,
}

#[derive(Debug, Default)]
struct Lookup {
    is_running: bool,
    last: Option<io::Result<Vec<SocketAddr>>>,
}

impl Lookup {
    fn end(&mut self, answer: io::Result<Vec<SocketAddr>>) {
        self.is_running = false;
        let has_addresses = answer.as_ref().is_ok_and(|found| !found.is_empty());
        if has_addresses || !matches!(self.last, Some(Ok(_))) {
            self.last = Some(answer);
        }
    }
}

impl Resolver {
    pub async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let name = host.to_owned();
        let mut addresses =
            self.look_up(host, move || Ok((name, 0).to_socket_addrs()?.collect())).await?;
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }

    async fn look_up(
        &self,
        host: &str,
        ask: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let lookup = self.lookup_of(host);
        if lookup.send_if_modified(|it| !std::mem::replace(&mut it.is_running, true)) {
            let own = lookup.clone();
            let run = move || {
                let answer = ask();
                own.send_modify(|it| it.end(answer));
            };
            if let Err(error) = std::thread::Builder::new().name("ottla-lookup".into()).spawn(run) {
                lookup.send_modify(|it| it.end(Err(error)));
            }
        }
        let mut answers = lookup.subscribe();
        let mut has_ended = std::pin::pin!(async {
            // Another caller may begin the next lookup before this one looks.
            if answers.borrow_and_update().is_running {
                answers.changed().await.expect("the sender is here");
            }
        });
        let is_late = tokio::time::timeout(FRESH_WAIT_MAX, &mut has_ended).await.is_err();
        if is_late && !matches!(lookup.borrow().last, Some(Ok(_))) {
            has_ended.await;
        }
        match lookup.borrow().last.as_ref().expect("a lookup has ended") {
            Ok(addresses) => Ok(addresses.clone()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        }
    }

    fn lookup_of(&self, host: &str) -> watch::Sender<Lookup> {
        let mut hosts = self.hosts.lock().expect("nothing panics while it holds the hosts");
        hosts.entry(host.to_owned()).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn at(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([10, 0, 0, last], 0))]
    }

    #[tokio::test]
    async fn an_answer_that_came_too_late_for_one_call_serves_the_next() {
        let resolver = Resolver::default();
        let (answer, slow) = mpsc::channel();
        let first = resolver.look_up("a", move || Ok(slow.recv().unwrap()));
        assert!(tokio::time::timeout(Duration::ZERO, first).await.is_err());
        let joined = resolver.look_up("a", || unreachable!("one lookup at a time"));
        let (joined, ()) = tokio::join!(biased; joined, async { answer.send(at(1)).unwrap() });
        assert_eq!(joined.unwrap(), at(1));

        let (answer, slow) = mpsc::channel();
        let late = resolver.look_up("a", move || Ok(slow.recv().unwrap()));
        assert_eq!(late.await.unwrap(), at(1));
        answer.send(at(2)).unwrap();
        let ended = resolver.lookup_of("a").subscribe().wait_for(|it| !it.is_running).await.is_ok();
        let (_answer, never) = mpsc::channel();
        let moved = resolver.look_up("a", move || never.recv().map_err(io::Error::other));
        assert!(ended && moved.await.unwrap() == at(2));
    }

    #[tokio::test]
    async fn a_failed_lookup_does_not_replace_the_last_good_answer() {
        let resolver = Resolver::default();
        let down = || Err(io::Error::other("no name server"));
        assert!(resolver.look_up("a", down).await.is_err());
        assert_eq!(resolver.look_up("a", || Ok(at(1))).await.unwrap(), at(1));
        assert_eq!(resolver.look_up("a", down).await.unwrap(), at(1));
        assert_eq!(resolver.look_up("a", || Ok(vec![])).await.unwrap(), at(1));
    }
}
