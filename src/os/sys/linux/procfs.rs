//! What Linux says in `/proc`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rustix::process::Pid;

use crate::sys::{ProcessEntry, ProcessUsage};

/// Fields of a line, from 0.
const MOUNTINFO_PATH: usize = 4;
const TCP_LOCAL_ADDRESS: usize = 1;
const TCP_INODE: usize = 9;
/// Fields of `stat` after the name of the program.
const STAT_STATE: usize = 0;
const STAT_PARENT: usize = 1;
const STAT_GROUP: usize = 2;

pub(super) fn names_of_mount_points() -> Option<BTreeSet<OsString>> {
    let text = fs::read_to_string("/proc/self/mountinfo").ok()?;
    let paths = text.lines().map(|line| line.split(' ').nth(MOUNTINFO_PATH));
    paths.map(|path| Some(Path::new(path?).file_name().unwrap_or_default().to_owned())).collect()
}

pub(super) fn usage() -> ProcessUsage {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let io = fs::read_to_string("/proc/self/io").unwrap_or_default();

    ProcessUsage {
        resident_bytes: number(&status, "VmRSS:").map(|kib| kib << 10),
        open_descriptors: fs::read_dir("/proc/self/fd").ok().map(|all| all.count() as u64),
        disk_read_bytes: number(&io, "read_bytes:"),
        disk_written_bytes: number(&io, "write_bytes:"),
    }
}

fn number(text: &str, label: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

pub(super) fn thread_id() -> Option<u64> {
    let task = fs::read_link("/proc/thread-self").ok()?;
    task.file_name()?.to_str()?.parse().ok()
}

pub(super) fn is_runnable(thread_id: u64) -> Option<bool> {
    Some(stat_fields(&format!("/proc/self/task/{thread_id}/stat"))?[STAT_STATE] == "R")
}

/// The name of a program may have any bytes, also spaces and brackets.
fn stat_fields(path: &str) -> Option<[String; STAT_GROUP + 1]> {
    let bytes = fs::read(path).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    let (_name, fields) = text.rsplit_once(") ")?;
    Vec::from_iter(fields.split(' ').take(STAT_GROUP + 1).map(str::to_owned)).try_into().ok()
}

pub(super) fn processes() -> Vec<ProcessEntry> {
    // 0 stands for the kernel, or for a process of another namespace.
    let parse = |number: &str| Pid::from_raw(number.parse().ok().filter(|id: &i32| *id > 0)?);
    let describe = |entry: fs::DirEntry| {
        let id = parse(entry.file_name().to_str()?)?;
        let fields = stat_fields(&format!("/proc/{}/stat", id.as_raw_nonzero()))?;
        Some(ProcessEntry {
            id,
            parent: parse(&fields[STAT_PARENT]),
            group: parse(&fields[STAT_GROUP]),
            has_ended: fields[STAT_STATE] == "Z",
        })
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(describe).collect()
}

pub(super) fn owner_of_connection(client: SocketAddr, candidates: &[Pid]) -> Option<Pid> {
    let sockets = sockets_at(client.port());
    let is_owner = |candidate: &Pid| {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", candidate.as_raw_nonzero()));
        let descriptors = descriptors.into_iter().flatten().flatten();
        let mut targets = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
        targets.any(|target| sockets.contains(&target))
    };
    candidates.iter().copied().find(is_owner)
}

/// The sockets with this local port, as the links of descriptors name them. Java reaches IPv4 through IPv6 sockets.
fn sockets_at(port: u16) -> Vec<PathBuf> {
    let ending = format!(":{port:04X}");
    let mut sockets = Vec::new();

    for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
        for line in fs::read_to_string(table).unwrap_or_default().lines() {
            let field = |index: usize| line.split_whitespace().nth(index).unwrap_or_default();
            if field(TCP_LOCAL_ADDRESS).ends_with(&ending) {
                sockets.push(format!("socket:[{}]", field(TCP_INODE)).into());
            }
        }
    }
    sockets
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use rustix::process::{getpid, getppid};

    use super::*;

    #[test]
    fn a_connection_is_found_in_the_process_that_opened_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let client = stream.local_addr().unwrap();
        let parent = getppid().unwrap();

        assert_eq!(owner_of_connection(client, &[parent, getpid()]), Some(getpid()));
        assert_eq!(owner_of_connection(client, &[parent]), None);
    }

    #[test]
    fn this_process_is_listed_with_its_parent() {
        let own = processes().into_iter().find(|entry| entry.id == getpid()).unwrap();
        assert_eq!(own.parent, getppid());
    }
}
