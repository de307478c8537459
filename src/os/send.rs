//! Sends from the page cache to a socket with sendfile. It makes no copy, and needs no memory of the broker
//! while the peer does not read.
//!
//! sendfile may wait for the device, and block all other tasks of its thread. So bytes that are not in the
//! cache are first read on another thread, which brings them into the cache.

use std::io;
use std::os::fd::AsFd;

use bytes::BytesMut;
use ottla_base::env::disk::File;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::TcpStream;

use super::disk::TokioFile;
use super::halves::TokioWriter;
use super::tls::WRITE_BYTES_MAX;

/// The most bytes in one call, because the other tasks of the thread wait meanwhile.
const SEND_BYTES_MAX: u64 = 1 << 20;

/// Sends some of the `len` bytes at `at`, at least one.
pub async fn send(to: &TcpStream, file: &TokioFile, at: u64, len: u64) -> io::Result<u64> {
    let len = len.min(SEND_BYTES_MAX);
    loop {
        to.writable().await?;
        let descriptor = file.descriptor()?;
        if !file.system().are_cached(&descriptor, at..at + len) {
            file.read_at(at, len as u32).await?;
        }
        let send = || file.system().send_file(to.as_fd(), &descriptor, at, len as usize);
        match to.try_io(Interest::WRITABLE, send) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(sent) => return Ok(sent as u64),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// As `send`, through memory. Nothing is read until the peer has taken the last bytes.
pub async fn send_encrypted(
    to: &mut TokioWriter,
    file: &TokioFile,
    at: u64,
    len: u64,
) -> io::Result<u64> {
    to.flush().await?;
    let len = len.min(WRITE_BYTES_MAX as u64) as u32;
    let mut cached = BytesMut::with_capacity(len as usize);
    let chunk = match file.try_read_at(at, len, &mut cached)? {
        Some(_) => cached.freeze(),
        None => file.read_at(at, len).await?,
    };
    if chunk.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(to.write(&chunk).await? as u64)
}
