//! The promises of `Env` hold through `DynEnv`.

use std::io::IoSlice;
use std::path::Path;

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::net::{Conn, Listener, Net};
use ottla_os::TokioEnv;
use tokio::io::AsyncReadExt;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::disk_conformance as conformance;
use crate::memory::MemoryEnv;

fn real_env() -> DynEnv {
    DynEnv::new(TokioEnv::new(Handle::current()))
}

#[tokio::test]
async fn an_erased_disk_does_what_every_disk_does() {
    let dir = tempfile::tempdir().unwrap();
    conformance::check(real_env().disk(), dir.path()).await;
    conformance::check(
        MemoryEnv::new(TokioEnv::new(Handle::current())).erased().disk(),
        Path::new("/data"),
    )
    .await;
}

#[tokio::test]
async fn a_slice_of_a_file_reaches_the_peer() {
    let env = real_env();
    let dir = tempfile::tempdir().unwrap();
    let file = env.disk().open(&dir.path().join("file"), Open::New).unwrap();
    file.write_at(0, &[IoSlice::new(b"one two three")]).unwrap();

    let listener = env.net().listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let (_reader, mut writer) = env.net().connect(listener.local()).await.unwrap().split();
    let (mut reader, _writer) = listener.accept().await.unwrap().split();
    assert_eq!(env.send_file(&mut writer, &file, 4, 3).await.unwrap(), 3);

    let mut received = [0; 3];
    reader.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"two");
}

#[tokio::test]
async fn offloaded_work_runs_even_if_nobody_waits() {
    let env = real_env();
    let (sender, receiver) = oneshot::channel();
    drop(env.offload(move || sender.send(7)));

    assert_eq!(receiver.await, Ok(7));
    assert_eq!(env.offload(|| "result").await, "result");
}

#[tokio::test]
async fn an_erased_env_is_not_wrapped_again() {
    let env = real_env();
    assert!(std::ptr::eq(env.disk(), DynEnv::new(env.clone()).disk()));
}
