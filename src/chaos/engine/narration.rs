//! Faults and steps in the user's terms. Pure.

use ottla_admin::words::examples;

use super::plan::{Disturbance, Planned};
use crate::fault::{Action, Fault, Moment, Point, Until};
use crate::history::{Call, Cause, Event, Reply, Step};

/// Picks the records that a sentence is about. Without one, it names the first few.
pub type IsSubject<'a> = &'a dyn Fn(&str) -> bool;

pub fn planned(planned: &Planned) -> String {
    match &planned.fault {
        Disturbance::Traffic(traffic) => fault(traffic, None),
        Disturbance::AbortedInput => {
            format!("wave {} is first written in a transaction that aborts", planned.wave + 1)
        }
        Disturbance::DuplicateInput => format!("wave {} is written twice", planned.wave + 1),
    }
}

/// With the `call` that has set it off, or else by its trigger.
pub fn fault(fault: &Fault, call: Option<&Call>) -> String {
    let when = &fault.when;
    let id = when.output.as_ref().or(when.input.as_ref());
    let of = id.map(|id| format!(" of {id}")).unwrap_or_default();
    let topic = |word: &str| {
        when.topic.as_ref().map(|topic| format!(" {word} {topic}")).unwrap_or_default()
    };
    let group = when.group.as_ref().map(|group| format!(" by {group}")).unwrap_or_default();
    let exchange = match (call, when.point) {
        (Some(call), _) if id.is_none() || when.point == Point::Commit => noun(call),
        (_, Point::Produce) if when.output.is_none() && id.is_some() => {
            format!("the first write{} after the fetch{of}", topic("to"))
        }
        (_, Point::Produce) => format!("the write{of}{}", topic("to")),
        (_, Point::Fetch) => format!("the fetch{of}"),
        (_, Point::Commit) => format!("the commit{of}{}{group}", topic("in")),
        (_, Point::EndTransaction) => format!("the commit of the transaction{of}{}", topic("with")),
        (_, Point::Assignment) => "the first assignment".to_owned(),
    };
    let frame = match when.moment {
        Moment::Request => exchange.clone(),
        Moment::Response => format!("the response to {exchange}"),
    };
    let moment = match when.moment {
        Moment::Request => format!("before the broker gets {exchange}"),
        Moment::Response => format!("before it gets {frame}"),
    };

    let what = match fault.action {
        Action::Disconnect => format!("{frame} is lost with its connection"),
        Action::Delay => format!("{frame} is held"),
        Action::Late => format!("{exchange} loses its connection, and arrives after its retry"),
        Action::Refuse => format!("{exchange} is refused"),
        Action::Deny if when.topic.is_some() => format!("{exchange} is denied"),
        Action::Deny => format!("from {exchange} on, each write to any topic is denied"),
        Action::TimeOut if when.moment == Moment::Request => {
            format!("{exchange} times out, and is not done")
        }
        Action::TimeOut => format!("{exchange} is done, but answered with a timeout"),
        Action::Trickle => format!("from {exchange} on, each fetch returns one batch"),
        Action::Throttle => format!("from {exchange} on, a quota throttles the clients"),
        Action::MoveLeader => format!("the leader moves while {frame} is under way"),
        Action::RestartBroker => {
            format!("the broker is killed and restarted while {frame} is under way")
        }
        Action::Rebalance => format!("the process is removed from its group {moment}"),
        Action::Fence => format!("the transaction is aborted and its producer fenced {moment}"),
        Action::Zombie => format!("the process is frozen {moment}, and another one takes over"),
        Action::Terminate => format!("the process gets SIGTERM {moment}"),
        Action::Crash => format!("the process is killed {moment}"),
    };
    what + &duration(fault)
}

fn duration(fault: &Fault) -> String {
    let seconds = fault.limit_ms as f64 / 1000.0;
    match (fault.until, fault.action) {
        (Until::Limit, _) => format!(" for {seconds} s"),
        (Until::ClientGivesUp, _) => format!(", also when it is retried, for up to {seconds} s"),
        (Until::ClientCloses, Action::Disconnect) => {
            format!(", after up to {seconds} s of silence")
        }
        (Until::Committed, Action::Crash) if fault.when.input.is_none() => {
            ", after a wait".to_owned()
        }
        (Until::Committed, Action::Crash) => {
            ", once the input is committed or after a wait".to_owned()
        }
        _ => String::new(),
    }
}

fn noun(call: &Call) -> String {
    match call {
        Call::Produce(produce) => format!("the write to {}", produce.place),
        Call::Commit(commit) => format!("the commit of {}, offset {}", commit.place, commit.offset),
        Call::Acknowledge(acknowledge) => format!("the acknowledgement in {}", acknowledge.place),
        Call::EndTransaction { is_commit: true, .. } => "the commit of the transaction".to_owned(),
        Call::EndTransaction { is_commit: false, .. } => "the abort of the transaction".to_owned(),
    }
}

pub fn step(step: &Step, is_subject: IsSubject<'_>) -> String {
    let who = step
        .process
        .map_or_else(|| "a client".to_owned(), |number| format!("process {}", number.0));
    match &step.event {
        Event::Connected => format!("{who} connects"),
        Event::LoginRefused(why) => format!("{who} is refused: {why}"),
        Event::Sent(call) => format!("{who} {}", action(call, is_subject)),
        Event::Applied(call) => format!("the broker accepts {}", noun(call)),
        Event::Replied(call, reply) => {
            format!("{who} {}: {}", action(call, is_subject), outcome(*reply))
        }
        Event::Reading { place, offset: Some(offset), .. } => {
            format!("{who} begins to read {place} at offset {offset}")
        }
        Event::Reading { place, .. } => format!("{who} begins to read {place}"),
        Event::Delivered(delivery) => {
            let place = &delivery.place;
            match delivery.records.iter().find(|record| is_subject(&record.id)) {
                Some(record) => {
                    format!("{who} fetches {} ({place}, offset {})", record.id, record.offset)
                }
                None if delivery.records.is_empty() => format!("{who} fetches markers of {place}"),
                None => format!(
                    "{who} fetches {} from {place}",
                    examples(delivery.records.iter().map(|record| record.id.clone()))
                ),
            }
        }
        Event::Joined { group, .. } => format!("{who} joins the group {group}"),
        Event::Assigned { places, .. } if places.is_empty() => format!("{who} gets an assignment"),
        Event::Assigned { places, .. } => {
            format!("{who} is assigned {}", examples(places.iter().map(ToString::to_string)))
        }
        Event::InitProducer { transaction: Some(id), .. } => {
            format!("{who} takes the transactional id {id}")
        }
        Event::InitProducer { .. } => format!("{who} takes a producer id"),
        Event::Fired { fault: fired, call, .. } => {
            format!("FAULT: {}", fault(fired, call.as_deref()).replacen("the process", &who, 1))
        }
        Event::Ended { cause: Cause::Condition, .. } => "the fault ends".to_owned(),
        Event::Ended { cause: Cause::Limit, .. } => "the fault ends at its time limit".to_owned(),
        Event::Started { instance } => format!("{who} starts as instance {instance}"),
        Event::Exited { how } => format!("{who} ends ({how})"),
        Event::Note(text) => text.clone(),
    }
}

fn action(call: &Call, is_subject: IsSubject<'_>) -> String {
    let inside = if call.transaction().is_some() { " in a transaction" } else { "" };
    match call {
        Call::Produce(produce) => {
            let subject = produce.ids.iter().find(|id| is_subject(id)).cloned();
            let ids = subject.unwrap_or_else(|| examples(produce.ids.iter().cloned()));
            let blindly = if produce.acks == 0 { ", with acks=0" } else { "" };
            format!("writes {ids} to {}{inside}{blindly}", produce.place)
        }
        Call::Commit(commit) => {
            format!("commits offset {} of {}{inside}", commit.offset, commit.place)
        }
        Call::Acknowledge(acknowledge) => {
            let first = acknowledge.finished.first().map_or(0, |offsets| *offsets.start());
            let last = acknowledge.finished.last().map_or(0, |offsets| *offsets.end());
            format!("acknowledges offsets {first} to {last} of {}", acknowledge.place)
        }
        Call::EndTransaction { is_commit: true, .. } => "commits the transaction".to_owned(),
        Call::EndTransaction { is_commit: false, .. } => "aborts the transaction".to_owned(),
    }
}

fn outcome(reply: Reply) -> &'static str {
    match reply {
        Reply::Ok => "done",
        Reply::Error(code) => code.name(),
        Reply::Lost => "no response",
    }
}
