//! What an embedded node holds across its restarts: ports and a temporary directory.

use std::fs::{self, DirBuilder};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{env, io, path};

use ottla_os::sys::NATIVE;
use socket2::{Domain, Socket, Type};
use tracing::warn;

use super::error::Error;

/// A free port of the loopback address that stays ours until this is dropped.
///
/// The socket is bound and does not listen. So the system gives the port to no other socket that asks for a free
/// one, and refuses connections while the node is down. `SO_REUSEADDR` lets the node listen beside it.
/// Where it does not, the port is only known to have been free.
pub(super) struct ReservedPort {
    pub(super) address: SocketAddr,
    _socket: Option<Socket>,
}

impl ReservedPort {
    pub(super) fn new() -> Result<ReservedPort, Error> {
        let reserve = || -> io::Result<ReservedPort> {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            socket.set_reuse_address(true)?;
            socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
            let address = socket.local_addr()?.as_socket().expect("it is an IPv4 socket");
            Ok(ReservedPort { address, _socket: NATIVE.shares_bound_ports().then_some(socket) })
        };
        reserve().map_err(Error::io("reserve a port on 127.0.0.1"))
    }
}

/// A directory for data. A temporary one is removed when this is dropped.
pub(super) struct DataDir {
    /// Absolute, because the program may change its working directory.
    pub(super) path: PathBuf,
    is_temporary: bool,
}

impl DataDir {
    pub(super) fn given_or_temporary(given: Option<&Path>) -> Result<DataDir, Error> {
        let temporary = || env::temp_dir().join(format!("ottla-{:032x}", rand::random::<u128>()));
        let path = given.map_or_else(temporary, Path::to_owned);
        let action = format!("create the directory '{}'", path.display());
        let path = path::absolute(path).map_err(Error::io(&action))?;
        if given.is_none() {
            DirBuilder::new().mode(0o700).create(&path).map_err(Error::io(action))?;
        }
        Ok(DataDir { path, is_temporary: given.is_none() })
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if self.is_temporary
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            warn!(path = %self.path.display(), %error, "cannot remove the temporary directory");
        }
    }
}
