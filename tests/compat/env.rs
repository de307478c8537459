//! Implements the traits of `env` with only the items that release 0.1 required. A new one needs a default.

use std::future::{pending, ready};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ottla::env::clock::Clock;
use ottla::env::disk::{Disk, Entry, File, Open, Space};
use ottla::env::net::{Conn, Listener, Net};
use ottla::env::{Env, Task};
use ottla::types::Instant;
use tokio::io::{Empty, Sink};

/// A world in which time stands still and nothing can be reached.
#[derive(Clone)]
pub struct OwnEnv;

fn refused<T>() -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}

impl Env for OwnEnv {
    type Clock = OwnEnv;
    type Net = OwnEnv;
    type Disk = OwnEnv;
    type Task = OwnEnv;

    fn clock(&self) -> &OwnEnv {
        self
    }

    fn net(&self) -> &OwnEnv {
        self
    }

    fn disk(&self) -> &OwnEnv {
        self
    }

    fn random_u64(&self) -> u64 {
        4
    }

    fn spawn(&self, _: &'static str, _: impl Future<Output = ()> + Send + 'static) -> OwnEnv {
        OwnEnv
    }

    fn offload<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> impl Future<Output = R> + Send {
        ready(work())
    }
}

impl Task for OwnEnv {
    fn abort(&self) {}
}

impl Clock for OwnEnv {
    fn now(&self) -> Instant {
        Instant(Duration::ZERO)
    }

    fn wall_ms(&self) -> i64 {
        0
    }

    fn sleep_until(&self, _: Instant) -> impl Future<Output = ()> + Send {
        pending()
    }
}

impl Net for OwnEnv {
    type Conn = OwnSocket;
    type Listener = OwnSocket;

    async fn resolve(&self, _: &str, _: u16) -> io::Result<Vec<SocketAddr>> {
        refused()
    }

    async fn listen(&self, at: SocketAddr) -> io::Result<OwnSocket> {
        Ok(OwnSocket(at))
    }

    async fn connect(&self, _: SocketAddr) -> io::Result<OwnSocket> {
        refused()
    }
}

pub struct OwnSocket(SocketAddr);

impl Listener for OwnSocket {
    type Conn = OwnSocket;

    fn local(&self) -> SocketAddr {
        self.0
    }

    async fn accept(&self) -> io::Result<OwnSocket> {
        pending().await
    }
}

impl Conn for OwnSocket {
    type Reader = Empty;
    type Writer = Sink;

    fn peer(&self) -> SocketAddr {
        self.0
    }

    fn local(&self) -> SocketAddr {
        self.0
    }

    fn split(self) -> (Empty, Sink) {
        (tokio::io::empty(), tokio::io::sink())
    }
}

impl Disk for OwnEnv {
    type File = OwnFile;
    type Lock = ();

    fn open(&self, _: &Path, how: Open) -> io::Result<OwnFile> {
        match how {
            Open::Existing => refused(),
            Open::OrCreate | Open::New => Ok(OwnFile),
        }
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        refused()
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        refused()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        refused()
    }

    fn remove_dir_all(&self, _: &Path) -> io::Result<()> {
        refused()
    }

    fn list(&self, _: &Path) -> io::Result<Vec<Entry>> {
        Ok(vec![Entry { name: "lost+found".to_owned(), is_dir: true }])
    }

    fn exists(&self, _: &Path) -> io::Result<bool> {
        refused()
    }

    fn modified_ms(&self, _: &Path) -> io::Result<i64> {
        refused()
    }

    fn space(&self, _: &Path) -> io::Result<Space> {
        Ok(Space { total_bytes: 0, usable_bytes: 0, usable_files: 0 })
    }

    fn lock(&self, _: &Path) -> io::Result<()> {
        refused()
    }

    async fn sync_dir(&self, _: &Path) -> io::Result<()> {
        refused()
    }

    async fn sync_all(&self, _: &Path) -> io::Result<()> {
        refused()
    }
}

#[derive(Clone)]
pub struct OwnFile;

impl File for OwnFile {
    fn len(&self) -> io::Result<u64> {
        refused()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        refused()
    }

    fn write_at(&self, _: u64, _: &[IoSlice<'_>]) -> io::Result<()> {
        refused()
    }

    fn try_read_at(&self, _: u64, _: u32, _: &mut BytesMut) -> io::Result<Option<u32>> {
        refused()
    }

    async fn read_at(&self, _: u64, _: u32) -> io::Result<Bytes> {
        refused()
    }

    async fn sync(&self) -> io::Result<()> {
        refused()
    }
}
