//! The processes of the user's program and hooks. Each has a process group, and none outlives its owner.
//!
//! A child is reaped only after its group was killed, so a signal never reaches a reused id.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ottla_commands::escape::quoted;
use ottla_commands::failure::Failure;
use ottla_os::sys::{NATIVE, ProcessEntry};
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, getpid, kill_process, kill_process_group,
    waitid, waitpid,
};

use crate::history::ProcessNumber;

/// Of the output of one process, only the end is kept.
const OUTPUT_BYTES_MAX: usize = 32 << 10;
const LINE_CHARS_MAX: usize = 300;
/// A descendant may keep the pipe open.
const OUTPUT_WAIT_MAX: Duration = Duration::from_millis(100);
/// Each round reaches one more generation.
const ORPHAN_ROUNDS_MAX: usize = 1000;

pub struct Process {
    child: Child,
    output: Arc<Mutex<VecDeque<u8>>>,
    reader: JoinHandle<()>,
    status: Option<ExitStatus>,
    is_terminating: bool,
}

/// Kills the descendants that have lost their parent: when it is dropped, and on request.
pub struct Orphans {
    /// The children that this process had before, from a shell that has become it by `exec`.
    inherited: Vec<Pid>,
}

/// The processes that run, for the proxy's tasks.
#[derive(Clone, Default)]
pub struct Running(Arc<Mutex<Vec<RunningProcess>>>);

#[derive(Clone, Copy)]
struct RunningProcess {
    number: ProcessNumber,
    id: Pid,
}

impl Process {
    pub fn start(mut command: Command) -> Result<Process, Failure> {
        let failed = |error: io::Error| Failure::Other(format!("a pipe cannot be made: {error}"));
        let (pipe, writer) = io::pipe().map_err(failed)?;
        command.stdin(Stdio::null()).stdout(writer.try_clone().map_err(failed)?).stderr(writer);
        command.process_group(0);
        NATIVE.signal_when_orphaned(&mut command, Signal::KILL);
        let child = command.spawn().map_err(|error| start_failure(&command, &error))?;

        let output = Arc::<Mutex<VecDeque<u8>>>::default();
        let kept = output.clone();
        let reader = thread::spawn(move || keep_end(pipe, &kept));
        Ok(Process { child, output, reader, status: None, is_terminating: false })
    }

    pub fn id(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Reaches its group, and the descendants that have left that.
    pub fn signal(&self, signal: Signal) {
        if self.status.is_some() {
            return;
        }

        let all = NATIVE.processes();
        let family = family(&all, self.id());
        let others =
            all.iter().filter(|entry| family.contains(&entry.id) && entry.group != Some(self.id()));

        // Any of them may have ended meanwhile.
        let _ = kill_process_group(self.id(), signal);
        for entry in others {
            let _ = kill_process(entry.id, signal);
        }
    }

    /// After this, it counts as running while any process of its group does: a shell dies before its program.
    pub fn terminate(&mut self) {
        self.is_terminating = true;
        self.signal(Signal::TERM);
    }

    fn has_group(&self) -> bool {
        NATIVE.processes().iter().any(|entry| entry.group == Some(self.id()) && !entry.has_ended)
    }

    /// Once it has ended, its group ends, too.
    pub fn poll(&mut self) -> Option<ExitStatus> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let has_ended = || !matches!(waitid(WaitId::Pid(self.id()), options), Ok(None));
        if self.status.is_none() && has_ended() && !(self.is_terminating && self.has_group()) {
            self.kill();
        }
        self.status
    }

    pub fn kill(&mut self) {
        if self.status.is_none() {
            self.signal(Signal::KILL);
            let killed = ExitStatus::from_raw(Signal::KILL.as_raw());
            self.status = Some(self.child.wait().unwrap_or(killed));
        }
    }

    /// The end of what it has written to both streams.
    pub fn output(&self) -> String {
        let began = Instant::now();
        while self.status.is_some()
            && !self.reader.is_finished()
            && began.elapsed() < OUTPUT_WAIT_MAX
        {
            thread::sleep(Duration::from_millis(1));
        }
        String::from_utf8_lossy(lock(&self.output).make_contiguous()).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

pub fn start_failure(command: &Command, error: &io::Error) -> Failure {
    let program = quoted(command.get_program().as_encoded_bytes());
    Failure::Usage(match error.kind() {
        io::ErrorKind::NotFound => {
            format!(
                "the command {program} is not found. Write the program and each argument as a word of its own"
            )
        }
        _ => format!("the command {program} does not start: {error}"),
    })
}

/// The last line that says something. Stack traces end in indented lines.
pub fn last_line(output: &str) -> Option<String> {
    let mut lines = output.lines().rev().filter(|line| !line.trim().is_empty());
    let line = lines.clone().find(|line| !line.starts_with(char::is_whitespace)).or(lines.next())?;
    Some(line.trim().chars().take(LINE_CHARS_MAX).collect())
}

fn keep_end(mut pipe: io::PipeReader, kept: &Mutex<VecDeque<u8>>) {
    let mut block = vec![0; OUTPUT_BYTES_MAX];
    loop {
        let count = match pipe.read(&mut block) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(0) | Err(_) => return,
            Ok(count) => count,
        };

        let mut kept = lock(kept);
        kept.extend(&block[..count]);
        let excess = kept.len().saturating_sub(OUTPUT_BYTES_MAX);
        kept.drain(..excess);
    }
}

impl Orphans {
    pub fn adopt() -> Orphans {
        NATIVE.adopt_orphans();
        Orphans { inherited: children() }
    }

    /// No [`Process`] may run any more.
    pub fn kill(&self) {
        for _ in 0..ORPHAN_ROUNDS_MAX {
            let orphans: Vec<Pid> =
                children().into_iter().filter(|id| !self.inherited.contains(id)).collect();
            // One that has changed its user cannot be killed, and must not be waited for.
            let killed: Vec<Pid> =
                orphans.into_iter().filter(|id| kill_process(*id, Signal::KILL).is_ok()).collect();
            if killed.is_empty() {
                return;
            }
            for id in killed {
                let _ = waitpid(Some(id), WaitOptions::empty());
            }
        }
    }
}

impl Drop for Orphans {
    fn drop(&mut self) {
        self.kill();
    }
}

fn children() -> Vec<Pid> {
    let all = NATIVE.processes().into_iter();
    all.filter(|entry| entry.parent == Some(getpid())).map(|entry| entry.id).collect()
}

/// `root` and its descendants.
fn family(all: &[ProcessEntry], root: Pid) -> Vec<Pid> {
    let mut family = vec![root];
    let mut next = 0;
    while let Some(&parent) = family.get(next).filter(|_| next <= all.len()) {
        family
            .extend(all.iter().filter(|entry| entry.parent == Some(parent)).map(|entry| entry.id));
        next += 1;
    }
    family
}

impl Running {
    /// No connection is looked up between the start of a process and its entry.
    pub fn start(&self, number: ProcessNumber, command: Command) -> Result<Process, Failure> {
        let mut running = lock(&self.0);
        let process = Process::start(command)?;
        running.push(RunningProcess { number, id: process.id() });
        Ok(process)
    }

    pub fn remove(&self, number: ProcessNumber) {
        lock(&self.0).retain(|process| process.number != number);
    }

    /// Client ids are not unique, so a connection is found by its socket.
    pub fn owner_of(&self, client: SocketAddr) -> Option<ProcessNumber> {
        let running = lock(&self.0).clone();
        if let [only] = running[..] {
            return Some(only.number);
        }

        let all = NATIVE.processes();
        let families: Vec<Vec<Pid>> =
            running.iter().map(|process| family(&all, process.id)).collect();
        let owner = NATIVE.owner_of_connection(client, &families.concat())?;
        let index = families.iter().position(|family| family.contains(&owner))?;
        Some(running[index].number)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it holds the lock")
}

pub fn how(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("killed by signal {signal}"),
        (None, None) => "in an unknown way".to_owned(),
    }
}
