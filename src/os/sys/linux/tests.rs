//! The real disk and network where the kernel refuses calls.

use std::io::{ErrorKind, IoSlice, Read};
use std::net::{TcpListener, TcpStream};

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::net::{Conn, Net};
use ottla_testkit::disk_conformance;
use tokio::runtime::Handle;

use super::sandbox::{self, OPTIONAL_CALLS};
use crate::TokioEnv;

#[test]
fn each_optional_call_has_a_plain_way() {
    for errno in [libc::ENOSYS, libc::EPERM] {
        // Without the others, some calls are never reached.
        let alone = OPTIONAL_CALLS.iter().map(std::slice::from_ref);
        for calls in alone.chain([OPTIONAL_CALLS.as_slice()]) {
            println!("without {calls:?}, by error {errno}");
            sandbox::without(calls, errno, async || {
                let env = TokioEnv::new(Handle::current());
                let dir = tempfile::tempdir().unwrap();
                env.disk().check_calls(dir.path()).unwrap();
                let _lock = env.disk().lock(&dir.path().join(".lock")).unwrap();

                disk_conformance::check(env.disk(), dir.path()).await;
                send_a_file(&env, &env.disk().open(&dir.path().join("sent"), Open::New).unwrap())
                    .await;
            });
        }
    }
}

async fn send_a_file(env: &TokioEnv, file: &crate::disk::TokioFile) {
    file.write_at(0, &[IoSlice::new(b"0123456789")]).unwrap();

    // The standard library sets an option on a socket before it listens.
    let listener =
        socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    listener.bind(&std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    listener.listen(1).unwrap();
    let listener = TcpListener::from(listener);

    let conn = env.net().connect(listener.local_addr().unwrap()).await.unwrap();
    let (_reader, mut writer) = conn.split();
    assert_eq!(env.send_file(&mut writer, file, 2, 5).await.unwrap(), 5);

    let mut peer: TcpStream = listener.accept().unwrap().0;
    let mut received = [0; 5];
    peer.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"23456");
}

#[test]
fn a_missing_call_without_a_substitute_is_named() {
    for (call, name) in [(libc::SYS_fdatasync, "fdatasync"), (libc::SYS_ftruncate, "ftruncate")] {
        sandbox::without(&[call], libc::EPERM, async || {
            let env = TokioEnv::new(Handle::current());
            let refusal = env.disk().check_calls("no/such/directory".as_ref()).unwrap_err();
            assert!(refusal.to_string().contains(&format!("system call {name},")), "{refusal}");
        });
    }
}

#[test]
fn a_file_system_that_cannot_sync_a_directory_is_refused() {
    let refusal = super::required_calls::check("/proc/sys/new".as_ref()).unwrap_err();
    assert!(refusal.to_string().contains("cannot sync a directory"), "{refusal}");
}

#[tokio::test]
async fn a_file_system_that_does_not_tell_its_size_is_not_full() {
    let env = TokioEnv::new(Handle::current());
    assert_eq!(env.disk().space("/proc".as_ref()).unwrap_err().kind(), ErrorKind::Unsupported);
}
