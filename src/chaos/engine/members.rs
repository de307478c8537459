//! Which process has which members and transactional ids. Pure.

use std::collections::{BTreeMap, VecDeque};

use crate::history::{Event, ProcessNumber, Step};

/// The oldest ones are forgotten.
const ENTRIES_MAX: usize = 10_000;

#[derive(Default)]
pub struct Members {
    members: VecDeque<Member>,
    /// The process that has taken each id last.
    transactions: BTreeMap<String, Option<ProcessNumber>>,
}

#[derive(PartialEq, Eq)]
pub struct Member {
    process: Option<ProcessNumber>,
    pub group: String,
    pub id: String,
}

impl Members {
    pub fn observe(&mut self, step: &Step) {
        match &step.event {
            Event::Joined { group, member, .. } => {
                let member =
                    Member { process: step.process, group: group.clone(), id: member.clone() };
                self.members.retain(|known| *known != member);
                self.members.push_back(member);
            }
            Event::InitProducer { transaction: Some(id), .. } => {
                self.transactions.insert(id.clone(), step.process);
            }
            _ => {}
        }

        if self.members.len() > ENTRIES_MAX {
            self.members.pop_front();
        }
        if self.transactions.len() > ENTRIES_MAX {
            self.transactions.pop_first();
        }
    }

    pub fn of(&self, process: Option<ProcessNumber>) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(move |member| member.process == process)
    }

    pub fn transactions_of(&self, process: Option<ProcessNumber>) -> impl Iterator<Item = &str> {
        let own = self.transactions.iter().filter(move |(_, owner)| **owner == process);
        own.map(|(id, _)| id.as_str())
    }
}
