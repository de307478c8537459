//! Hostile and broken peers: noise, half a request, silence, large answers that are not read. The
//! broker owes them nothing, but must keep serving the others.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::clock::Clock;
use ottla_base::env::net::{Conn, Net};
use ottla_base::env::{Env, ReaderOf, WriterOf};
use ottla_base::types::LeaderEpoch;
use ottla_client::CallError;
use ottla_client::fetch::{FetchOptions, FetchTarget};
use ottla_client::fetch_session::request_without_session;
use ottla_protocol::frame::encode_request;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{Request, Text};
use ottla_sim_plan::clients::{PeerBehavior, PeerConnection};
use ottla_sim_world::history::HistoryEvent;
use ottla_sim_world::prng::{Prng, Subsystem};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::Workload;

/// For connecting, and for a broker to answer or to close.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// For a whole visit: a broker that lost its power takes nothing and says nothing.
const VISIT_MAX: Duration = Duration::from_secs(30);

/// Streams of noise are told from those of records by their number.
const GARBAGE_STREAM: u64 = 1 << 32;

const FETCH_EVERYTHING: FetchOptions =
    FetchOptions { wait_ms_max: 0, bytes_min: 0, bytes_max: i32::MAX as u32 };

/// Of a frame that never comes whole.
const LARGE_BYTES: i32 = 50_000_000;

/// Fetch as it has been for long: by name, so that nothing must be known.
const FETCH_VERSION: i16 = 12;

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    workload.wait_for_topics(env).await;
    for (number, visit) in (0..).zip(&workload.plan.peers[index].visits) {
        let PeerConnection { after_ms, manner } = visit;
        env.clock().sleep(Duration::from_millis(*after_ms)).await;
        if workload.is_healed() {
            return;
        }
        let noise = Prng::stream(
            workload.plan.seed,
            Subsystem::Workload,
            GARBAGE_STREAM + index as u64,
            number,
        );
        let behaved =
            env.clock().timeout(VISIT_MAX, attack(env, workload, name, manner, noise)).await;
        match behaved.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(()) => {
                workload.add(name, HistoryEvent::Hostile { manner: manner.name().to_string() })
            }
            Err(error) => workload.note(name, format!("is told: {error}")),
        }
    }
}

/// Ok once it has done its worst.
async fn attack<E: Env>(
    env: &E,
    workload: &Workload,
    name: &str,
    manner: &PeerBehavior,
    mut noise: Prng,
) -> io::Result<()> {
    let (mut reader, mut writer) = connect(env, workload).await?;
    let clock = env.clock();
    match *manner {
        PeerBehavior::Garbage { bytes } => {
            let mut garbage = vec![0; bytes as usize];
            noise.fill(&mut garbage);
            writer.write_all(&garbage).await?;
            listen(env, &mut reader).await;
        }
        PeerBehavior::Oversized { length } => {
            let mut frame = length.to_be_bytes().to_vec();
            frame.resize(100, 7);
            writer.write_all(&frame).await?;
            listen(env, &mut reader).await;
        }
        PeerBehavior::Truncated { percent } => {
            let whole = fetch_everything(workload)?;
            let body = &whole[4..][..(whole.len() - 4) * percent as usize / 100];
            writer.write_all(&(body.len() as u32).to_be_bytes()).await?;
            writer.write_all(body).await?;
            listen(env, &mut reader).await;
        }
        PeerBehavior::Half { percent, ms } => {
            let whole = fetch_everything(workload)?;
            writer.write_all(&whole[..whole.len() * percent as usize / 100]).await?;
            clock.sleep(Duration::from_millis(ms)).await;
        }
        PeerBehavior::Silent { ms } => clock.sleep(Duration::from_millis(ms)).await,
        PeerBehavior::Greedy { requests, bytes_per_second, ms } => {
            let request = fetch_everything(workload)?;
            let asking = async {
                for _ in 0..requests {
                    writer.write_all(&request).await?;
                }
                read_slowly(env, &mut reader, bytes_per_second).await
            };
            // Whoever is not read from stops reading, too.
            clock.timeout(Duration::from_millis(ms), asking).await.unwrap_or(Ok(()))?;
        }
        PeerBehavior::BreakOff { bytes } => {
            writer.write_all(&fetch_everything(workload)?).await?;
            let mut some = vec![0; bytes as usize];
            let reading = reader.read_exact(&mut some);
            clock.timeout(READ_TIMEOUT, reading).await.unwrap_or(Ok(0))?;
        }
        PeerBehavior::Stall { bytes, ms } => {
            let mut frame = LARGE_BYTES.to_be_bytes().to_vec();
            frame.resize(frame.len() + bytes as usize, 0);
            let sending = async {
                writer.write_all(&frame).await?;
                clock.sleep(Duration::from_millis(ms)).await;
                io::Result::Ok(())
            };
            // Where others wait for memory it is not read to its end.
            clock.timeout(Duration::from_millis(ms), sending).await.unwrap_or(Ok(()))?;
        }
        PeerBehavior::LastWord { requests } => {
            let waiting =
                FetchOptions { wait_ms_max: 100, bytes_min: u32::MAX >> 1, ..FETCH_EVERYTHING };
            writer.write_all(&fetch_frame(workload, &waiting)?.repeat(requests as usize)).await?;
            writer.shutdown().await?;
            let answered = count_answers(&mut reader).await;
            if answered != u64::from(requests) {
                let text = format!("{answered} answers to the last {requests} requests");
                workload.add(name, HistoryEvent::Trouble { text });
            }
        }
    }
    Ok(())
}

pub(super) async fn connect<E: Env>(
    env: &E,
    workload: &Workload,
) -> io::Result<(ReaderOf<E>, WriterOf<E>)> {
    let (host, port) = &workload.bootstrap[0];
    let addresses = env.net().resolve(host, *port).await?;
    let address = *addresses.first().ok_or(io::ErrorKind::NotFound)?;
    let connecting = env.net().connect(address);
    let conn = env.clock().timeout(READ_TIMEOUT, connecting).await;
    Ok(conn.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?.split())
}

/// Reads until the broker has had enough of it.
async fn listen<E: Env>(env: &E, reader: &mut ReaderOf<E>) {
    let mut some = [0; 256];
    let reading = async { while matches!(reader.read(&mut some).await, Ok(1..)) {} };
    // A broker may as well wait for more.
    let _ = env.clock().timeout(READ_TIMEOUT, reading).await;
}

/// Until the broker closes the connection.
async fn count_answers<R: AsyncRead + Unpin>(reader: &mut R) -> u64 {
    let mut answered = 0;
    while let Ok(size) = reader.read_u32().await {
        let mut answer = (&mut *reader).take(size.into());
        match tokio::io::copy(&mut answer, &mut tokio::io::sink()).await {
            Ok(read) if read == u64::from(size) => answered += 1,
            _ => break,
        }
    }
    answered
}

/// Reads a little, for ever.
async fn read_slowly<E: Env>(
    env: &E,
    reader: &mut ReaderOf<E>,
    bytes_per_second: u32,
) -> io::Result<()> {
    let mut some = vec![0; bytes_per_second as usize];
    loop {
        env.clock().sleep(Duration::from_secs(1)).await;
        if bytes_per_second > 0 && reader.read(&mut some).await? == 0 {
            return Ok(());
        }
    }
}

fn fetch_everything(workload: &Workload) -> io::Result<Bytes> {
    fetch_frame(workload, &FETCH_EVERYTHING)
}

/// A fetch of all partitions from their start, framed.
fn fetch_frame(workload: &Workload, options: &FetchOptions) -> io::Result<Bytes> {
    let mut wanted = vec![];
    for topic in &workload.plan.topics {
        for partition in 0..topic.partitions {
            let (name, topic_id) = (topic.name.clone(), ottla_base::types::TopicId::ZERO);
            wanted.push(FetchTarget {
                name,
                topic_id,
                partition,
                fetch_offset: workload.plan.first_values.offset(&topic.name),
                leader_epoch: LeaderEpoch(-1),
                last_fetched_epoch: None,
            });
        }
    }
    let request = request_without_session(&wanted, options);
    frame(&request, FETCH_VERSION).map_err(io::Error::other)
}

fn frame<R: Request>(request: &R, version: i16) -> Result<Bytes, CallError> {
    let mut writer = Writer::new();
    let client_id = Some(Text::new("hostile"));
    Ok(encode_request(&mut writer, version, 0, client_id, request)?.to_bytes())
}
