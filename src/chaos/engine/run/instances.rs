//! Supervises the copies of the program: one that exits is started again, since a crash is a valid way to handle an error.

use std::collections::VecDeque;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use ottla_base::types::Instant;
use ottla_commands::failure::Failure;
use rustix::process::Signal;

use crate::engine::plan::Setup;
use crate::engine::processes::how;
use crate::engine::processes::{Process, Running, last_line};
use crate::engine::testbed::Testbed;
use crate::fault::Action;
use crate::history::{Event, ProcessNumber};
use crate::proxy::{Stage, Strike};

const RESTART_PAUSE: Duration = Duration::from_millis(100);
/// Between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(3);
/// How long a zombie acts on what it knew before its pause.
const ZOMBIE_TIME: Duration = Duration::from_secs(1);
const EXITS_KEPT: usize = 20;

pub(super) struct Instances<'a> {
    setup: &'a Setup,
    running: Running,
    slots: Vec<Slot>,
    alive: Vec<Instance>,
    started: u32,
    /// The latest ones.
    exits: VecDeque<Exit>,
    has_succeeded: bool,
    zombie_until: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Slot {
    StartsAt(Instant),
    Runs(ProcessNumber),
    /// A program without input has done its work.
    Succeeded,
}

struct Instance {
    number: ProcessNumber,
    process: Process,
    terminate_at: Option<Instant>,
    kill_at: Option<Instant>,
}

struct Exit {
    number: ProcessNumber,
    at: Instant,
    status: ExitStatus,
    /// After SIGTERM, the exit code 0 does not say that the work is done.
    was_terminated: bool,
    output: String,
}

const AT_ONCE: Slot = Slot::StartsAt(Instant(Duration::ZERO));

impl<'a> Instances<'a> {
    pub fn new(setup: &'a Setup, running: Running) -> Instances<'a> {
        Instances {
            setup,
            running,
            slots: vec![AT_ONCE; setup.instances as usize],
            alive: Vec::new(),
            started: 0,
            exits: VecDeque::new(),
            has_succeeded: false,
            zombie_until: None,
        }
    }

    pub fn start_due(&mut self, testbed: &Testbed) -> Result<(), Failure> {
        for (index, slot) in (0_u32..).zip(&mut self.slots) {
            if !matches!(*slot, Slot::StartsAt(time) if time <= testbed.admin.now()) {
                continue;
            }

            self.started += 1;
            let number = ProcessNumber(self.started);
            let mut command = Command::new(&self.setup.command[0]);
            command.args(&self.setup.command[1..]).env("INSTANCE", index.to_string());
            // Otherwise a killed Python program takes its last lines with it.
            testbed.set_variables(command.env("PYTHONUNBUFFERED", "1"));

            testbed
                .relay
                .with(|proxy| proxy.on_event(Some(number), Event::Started { instance: index }));
            let process = self.running.start(number, command)?;
            self.alive.push(Instance { number, process, terminate_at: None, kill_at: None });
            *slot = Slot::Runs(number);
        }
        Ok(())
    }

    /// Also sends the signals that are due.
    pub fn take_exited(&mut self, testbed: &Testbed) -> Vec<ProcessNumber> {
        let now = testbed.admin.now();
        let mut exited = Vec::new();

        for mut instance in std::mem::take(&mut self.alive) {
            instance.signal_if_due(now);
            match instance.process.poll() {
                None => self.alive.push(instance),
                Some(status) => {
                    let number = instance.number;
                    testbed.relay.with(|proxy| {
                        proxy.on_event(Some(number), Event::Exited { how: how(status) })
                    });
                    self.on_exit(Exit {
                        number,
                        at: now,
                        status,
                        was_terminated: instance.kill_at.is_some(),
                        output: instance.process.output(),
                    });
                    exited.push(number);
                }
            }
        }
        exited
    }

    fn on_exit(&mut self, exit: Exit) {
        self.running.remove(exit.number);
        self.has_succeeded |= exit.status.success() && !exit.was_terminated;

        if let Some(slot) = self.slots.iter_mut().find(|slot| **slot == Slot::Runs(exit.number)) {
            let is_done =
                exit.status.success() && !exit.was_terminated && self.setup.waves.is_empty();
            *slot = if is_done {
                Slot::Succeeded
            } else {
                Slot::StartsAt(exit.at.after(RESTART_PAUSE))
            };
        }

        self.exits.push_back(exit);
        if self.exits.len() > EXITS_KEPT {
            self.exits.pop_front();
        }
    }

    /// The part of a fault that is done to a process.
    pub fn strike(&mut self, strike: &Strike, now: Instant) {
        let mut alive = self.alive.iter_mut();
        let Some(instance) = alive.find(|instance| Some(instance.number) == strike.target.process)
        else {
            return;
        };

        match (strike.action, strike.stage) {
            (Action::Crash, _) => instance.process.kill(),
            (Action::Terminate, _) => instance.terminate_at = Some(now),
            (Action::Zombie, Stage::Start) => {
                instance.process.signal(Signal::STOP);
                // No other copy can take over, so its supervisor replaces it.
                if let [slot] = &mut self.slots[..] {
                    *slot = AT_ONCE;
                }
            }
            (Action::Zombie, Stage::End) => {
                instance.process.signal(Signal::CONT);
                self.zombie_until = Some(now.after(ZOMBIE_TIME));
                if !self.slots.contains(&Slot::Runs(instance.number)) {
                    instance.terminate_at = self.zombie_until;
                }
            }
            _ => {}
        }
    }

    pub fn terminate_all(&mut self, now: Instant) {
        self.alive.iter_mut().for_each(|instance| instance.terminate_at = Some(now));
    }

    pub fn numbers(&self) -> impl Iterator<Item = ProcessNumber> {
        self.alive.iter().map(|instance| instance.number)
    }

    pub fn has_running(&self) -> bool {
        !self.alive.is_empty()
    }

    pub fn has_zombie(&self, now: Instant) -> bool {
        let is_replaced = |instance: &Instance| !self.slots.contains(&Slot::Runs(instance.number));
        self.alive.iter().any(is_replaced)
            || (self.slots.len() > 1 && self.zombie_until.is_some_and(|end| now < end))
    }

    pub fn has_succeeded_once(&self) -> bool {
        self.has_succeeded
    }

    pub fn have_all_succeeded(&self) -> bool {
        self.slots.iter().all(|slot| *slot == Slot::Succeeded)
    }

    /// For each instance, on average.
    pub fn exits_since(&self, time: Instant) -> usize {
        self.exits.iter().filter(|exit| exit.at >= time).count() / self.slots.len()
    }

    /// How the last process has ended, or else what the first one says.
    pub fn last_words(&self) -> Option<String> {
        let Some(exit) = self.exits.back() else {
            return Some(format!(
                "its last line: {}",
                last_line(&self.alive.first()?.process.output())?
            ));
        };

        let said = last_line(&exit.output).map(|line| format!(": {line}")).unwrap_or_default();
        Some(format!("process {} has ended ({}){said}", exit.number.0, how(exit.status)))
    }

    pub fn log(&self) -> String {
        let part = |exit: &Exit| {
            format!("==== process {} ({})\n{}\n", exit.number.0, how(exit.status), exit.output)
        };
        self.exits.iter().map(part).collect()
    }
}

impl Instance {
    fn signal_if_due(&mut self, now: Instant) {
        if self.terminate_at.take_if(|time| *time <= now).is_some() {
            self.process.terminate();
            self.kill_at.get_or_insert(now.after(GRACE));
        }
        if self.kill_at.is_some_and(|time| time <= now) {
            self.process.kill();
        }
    }
}
