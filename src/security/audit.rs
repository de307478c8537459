//! The audit lines: one for each refusal, and one for each change of users, tokens, ACLs and quotas.
//!
//! Clients retry, so a refusal is written at once and its repeats are counted. `flush` writes the counts.
//! Peers choose the names, so each has a share of the lines, and its further refusals are only counted.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::types::Instant;
use tokio::sync::Notify;
use tracing::info;

use crate::budget::{AUDIT_LINES, Spender};
use crate::principal::Principal;

/// How long the repeats of a refusal are counted before their line is written.
pub const INTERVAL: Duration = Duration::from_secs(10);
/// The operation of a refused login.
const LOGIN: &str = "Login";
/// A name of a resource may have 32 KiB.
const TEXT_BYTES_MAX: usize = 512;

/// A request or a login that was refused. No field may hold a secret.
#[derive(Clone, Copy, Debug)]
pub struct Refusal<'a> {
    pub principal: &'a str,
    pub host: IpAddr,
    pub api: &'a str,
    pub operation: &'a str,
    /// `TYPE:NAME`
    pub resource: &'a str,
    pub reason: &'a str,
}

/// A change that the active controller has decided. No field may hold a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Such as `CreateAcl`.
    pub action: &'static str,
    pub subject: String,
}

/// The audit log of a node.
#[derive(Debug, Default)]
pub struct Audit {
    state: Mutex<State>,
    /// Notified by the first refusal after a flush.
    begun: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// When the first of `repeats` was written.
    since: Option<Instant>,
    repeats: BTreeMap<Line, u64>,
    logins: Allowance,
    requests: Allowance,
    total: u64,
}

/// The lines of one kind in this interval.
#[derive(Debug, Default)]
struct Allowance {
    written: usize,
    peers: BTreeMap<Spender, Tally>,
    /// Of peers that came when all lines were taken.
    omitted: u64,
}

#[derive(Debug)]
struct Tally {
    first: Line,
    written: usize,
    omitted: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Line {
    host: IpAddr,
    /// Principal, API, operation, resource, reason.
    texts: [Box<str>; 5],
}

impl Audit {
    pub fn refused(&self, now: Instant, refusal: &Refusal<'_>) {
        let Refusal { principal, host, api, operation, resource, reason } = *refusal;
        let texts = [principal, api, operation, resource, reason].map(shortened);
        let line = Line { host: host.to_canonical(), texts };
        if self.state().since.is_some_and(|since| now.since(since) >= INTERVAL) {
            self.flush();
        }
        if self.state().count(&line, now) {
            line.write(1);
            self.begun.notify_one();
        }
    }

    pub fn refused_handshake(&self, now: Instant, listener: &str, host: IpAddr, reason: &str) {
        let principal = &Principal::anonymous().to_string();
        let resource = &format!("Listener:{listener}");
        self.refused(
            now,
            &Refusal { principal, host, api: "TLS", operation: LOGIN, resource, reason },
        );
    }

    /// All refusals since the start of the node.
    pub fn refusals(&self) -> u64 {
        self.state().total
    }

    /// Returns when a `flush` will be needed. Its caller waits for `INTERVAL` first.
    pub async fn wait_for_refusal(&self) {
        self.begun.notified().await;
    }

    /// Writes the repeats that have no line yet.
    pub fn flush(&self) {
        let State { repeats, logins, requests, .. } = self.state().take();
        repeats
            .iter()
            .filter(|(_, count)| **count > 0)
            .for_each(|(line, count)| line.write(*count));
        logins.write_omitted();
        requests.write_omitted();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it counts")
    }
}

impl State {
    /// Returns whether the refusal is new.
    fn count(&mut self, line: &Line, now: Instant) -> bool {
        self.total += 1;
        self.since.get_or_insert(now);
        if let Some(repeats) = self.repeats.get_mut(line) {
            *repeats += 1;
            return false;
        }
        let allowance = if line.is_login() { &mut self.logins } else { &mut self.requests };
        if !allowance.admit(line) {
            return false;
        }
        self.repeats.insert(line.clone(), 0);
        true
    }

    fn take(&mut self) -> State {
        let next = State { total: self.total, ..State::default() };
        std::mem::replace(self, next)
    }
}

impl Allowance {
    fn admit(&mut self, line: &Line) -> bool {
        let spender = line.spender();
        let has_room = self.written < AUDIT_LINES.all;
        if !has_room && !self.peers.contains_key(&spender) {
            self.omitted += 1;
            return false;
        }

        let tally = self.peers.entry(spender).or_insert_with(|| Tally {
            first: line.clone(),
            written: 0,
            omitted: 0,
        });
        if !has_room || tally.written >= AUDIT_LINES.each {
            tally.omitted += 1;
            return false;
        }
        tally.written += 1;
        self.written += 1;
        true
    }

    fn write_omitted(&self) {
        for Tally { first, omitted, .. } in self.peers.values().filter(|tally| tally.omitted > 0) {
            let principal = first.proven_principal();
            info!(event = "omitted", principal, host = %first.host, count = omitted, "audit: too many different refusals");
        }
        if self.omitted > 0 {
            info!(event = "omitted", count = self.omitted, "audit: too many different refusals");
        }
    }
}

impl Line {
    fn is_login(&self) -> bool {
        let [_, _, operation, ..] = &self.texts;
        **operation == *LOGIN
    }

    /// The name in a failed login is only a claim.
    fn proven_principal(&self) -> Option<&str> {
        let [principal, ..] = &self.texts;
        (!self.is_login()).then_some(&**principal)
    }

    fn spender(&self) -> Spender {
        let principal = self.proven_principal().and_then(Principal::parse);
        Spender::of(&principal.unwrap_or_else(Principal::anonymous), self.host)
    }

    fn write(&self, count: u64) {
        let [principal, api, operation, resource, reason] = self.texts.each_ref().map(|it| &**it);
        let host = self.host;
        info!(
                        event = "refused", principal, %host, api, operation, resource, reason, count,
            "audit: refused"
        );
    }
}

impl Change {
    /// `by` is the client; `None` stands for the controller itself. `offset` is that of the record.
    pub fn write(&self, by: Option<(Principal, IpAddr)>, offset: i64) {
        let (action, subject) = (self.action, self.subject.as_str());
        let principal = by.as_ref().map_or("controller".to_owned(), |(it, _)| it.to_string());
        let host = by.map(|(_, host)| tracing::field::display(host));
        info!(
            event = "changed",
            principal = principal.as_str(),
            host,
            action,
            subject,
            offset,
            "audit: changed"
        );
    }
}

fn shortened(text: &str) -> Box<str> {
    let end = (0..=TEXT_BYTES_MAX).rev().find(|&end| text.is_char_boundary(end));
    match end.filter(|_| text.len() > TEXT_BYTES_MAX) {
        Some(end) => format!("{}...", &text[..end]).into(),
        None => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(resource: &str) -> Line {
        let texts = ["User:a", "Produce", "Write", resource, "no ACL allows it"].map(shortened);
        Line { host: [10, 0, 0, 1].into(), texts }
    }

    #[test]
    fn every_refusal_is_in_one_count() {
        let (mut state, now) = (State::default(), Instant::default());
        let new =
            (0..AUDIT_LINES.each + 5).filter(|n| state.count(&line(&n.to_string()), now)).count();
        assert_eq!(new, AUDIT_LINES.each);
        assert!((0..3).all(|_| !state.count(&line("7"), now)));
        let taken = state.take();
        assert_eq!(taken.repeats[&line("7")], 3);
        assert_eq!(taken.requests.peers[&line("7").spender()].omitted, 5);
        assert_eq!(state.total, AUDIT_LINES.each as u64 + 8);
        assert!(state.count(&line("7"), now), "after a flush it is written at once again");
    }

    #[test]
    fn a_long_name_is_cut_between_characters() {
        assert_eq!(*shortened(&"€".repeat(1000)), *format!("{}...", "€".repeat(170)));
        assert_eq!(&*shortened("short"), "short");
    }

    #[test]
    fn a_user_crowds_out_neither_other_users_nor_logins() {
        let mut state = State::default();
        for number in 0..2 * AUDIT_LINES.all {
            state.count(&line(&number.to_string()), Instant::default());
        }
        for texts in [["User:b", "Produce", "Write", "t", ""], ["User:a", "TLS", LOGIN, "l", ""]] {
            assert!(
                state.count(&Line { texts: texts.map(shortened), ..line("") }, Instant::default())
            );
        }
    }
}
