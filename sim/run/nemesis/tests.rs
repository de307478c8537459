//! Several nodes under every fault: a number that a majority keeps on its disks.
//!
//! What runs on the nodes is as small as it can be and still needs all that a cluster needs: syncs,
//! restarts, a network that heals. A writer raises the number, a reader must find what was
//! confirmed, and when the faults are over a majority must be enough for both.

use std::io::{self, IoSlice};
use std::path::Path;

use madsim::runtime::Runtime;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::net::{Conn, Listener, Net};
use ottla_base::env::{Env, Task};
use ottla_sim_world::env::SimEnv;
use ottla_sim_world::net::address_of;
use ottla_sim_world::world::{Hardware, Program, Running};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::*;

const PORT: u16 = 9092;
const FILE: &str = "/number";
const CALL_MAX: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(200);

/// What the clients know of the number.
#[derive(Default)]
struct Known {
    /// The largest that a majority has confirmed to the writer.
    confirmed: u64,
    /// The largest that the writer has sent.
    sent: u64,
    /// Writes and reads that a majority has answered.
    done: u64,
    /// A read that went wrong.
    broken: Option<String>,
}

/// Reads the number of a node, and makes sure that its file keeps its name.
async fn load(env: &SimEnv) -> io::Result<u64> {
    let file = env.disk().open(Path::new(FILE), Open::OrCreate)?;
    let bytes = file.read_at(0, 8).await?;
    env.disk().sync_dir(Path::new("/")).await?;
    Ok(bytes[..].try_into().map_or(0, u64::from_be_bytes))
}

/// Replaces the file, so that it always has a number that was synced.
async fn store(env: &SimEnv, number: u64, syncs: bool) -> io::Result<()> {
    let (disk, new) = (env.disk(), Path::new("/number.tmp"));
    let file = disk.open(new, Open::OrCreate)?;
    file.write_at(0, &[IoSlice::new(&number.to_be_bytes())])?;
    if syncs {
        file.sync().await?;
    }
    disk.rename(new, Path::new(FILE))?;
    if syncs { disk.sync_dir(Path::new("/")).await } else { Ok(()) }
}

/// Answers each number with the largest that it has stored.
async fn serve(env: SimEnv, syncs: bool) -> io::Result<()> {
    let mut stored = load(&env).await?;
    let listener = env.net().listen(([0, 0, 0, 0], PORT).into()).await?;
    loop {
        let (mut reader, mut writer) = listener.accept().await?.split();
        let late = env.clock().sleep(CALL_MAX);
        let asked = tokio::select! {
            biased;
            asked = reader.read_u64() => asked.ok(),
            () = late => None,
        };
        let Some(number) = asked else { continue };
        if number > stored {
            store(&env, number, syncs).await?;
            stored = number;
        }
        // Whoever asked may be gone.
        let _ = writer.write_u64(stored).await;
    }
}

fn replica(syncs: bool) -> Program {
    Arc::new(move |env: SimEnv| -> Running {
        Box::pin(async move {
            let stop = env.stop_requested();
            tokio::select! {
                biased;
                () = stop => Ok(()),
                ended = serve(env, syncs) => ended.map_err(|error| error.to_string()),
            }
        })
    })
}

/// Tells a number to all nodes, and gives the largest that a majority has, if one answers.
async fn majority(env: &SimEnv, nodes: usize, number: u64) -> Option<u64> {
    let (sender, mut answers) = mpsc::channel(nodes);
    let call = |node: usize| {
        let (env, sender) = (env.clone(), sender.clone());
        async move {
            let called = async {
                let conn = env.net().connect((address_of(node), PORT).into()).await?;
                let (mut reader, mut writer) = conn.split();
                writer.write_u64(number).await?;
                reader.read_u64().await
            };
            if let Ok(answer) = called.await {
                let _ = sender.send(answer).await;
            }
        }
    };
    let calls: Vec<_> = (0..nodes).map(|node| env.spawn("call", call(node))).collect();
    let (mut count, mut largest) = (0, 0);
    let late = env.clock().sleep(CALL_MAX);
    tokio::pin!(late);
    while count <= nodes / 2 {
        tokio::select! {
            biased;
            Some(answer) = answers.recv() => (count, largest) = (count + 1, largest.max(answer)),
            () = &mut late => break,
        }
    }
    calls.iter().for_each(Task::abort);
    (count > nodes / 2).then_some(largest)
}

async fn write(env: SimEnv, nodes: usize, known: Arc<Mutex<Known>>) {
    for number in 1..u64::MAX {
        known.lock().unwrap().sent = number;
        while majority(&env, nodes, number).await.is_none() {}
        {
            let mut known = known.lock().unwrap();
            known.confirmed = number;
            known.done += 1;
        }
        env.clock().sleep(PAUSE).await;
    }
}

async fn read(env: SimEnv, nodes: usize, known: Arc<Mutex<Known>>) {
    loop {
        let confirmed = known.lock().unwrap().confirmed;
        if let Some(number) = majority(&env, nodes, 0).await {
            let mut seen = known.lock().unwrap();
            if !(confirmed..=seen.sent).contains(&number) {
                let sent = seen.sent;
                let broken = format!("read {number}; {confirmed} was confirmed, {sent} sent");
                seen.broken.get_or_insert(broken);
            }
            seen.done += 1;
        }
        env.clock().sleep(PAUSE).await;
    }
}

/// What was broken, and how much was done while the core alone was healed.
fn run(seed: u64, nodes: usize, syncs: bool) -> (Option<String>, u64) {
    let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
    runtime.block_on(async {
        let mut plan = Plan::draw_without_story(seed, 20_000, nodes);
        plan.faults.retain(|planned| planned.fault.class() != Class::Damage);
        // Each node has a copy here, whatever its roles are.
        plan.core = (0..=nodes / 2).map(|at| (at + seed as usize) % nodes).collect();
        let (plan, world) = (Arc::new(plan), World::new(seed));
        world.network.with_links(|links| links.set_usual(plan.link.clone()));
        let operator = Arc::new(Operator::default());
        let restarting = operator.clone();
        world.set_exit_hook(Arc::new(move |world, node, exit| {
            restarting.on_exit(world, seed, node, exit, &Default::default());
        }));
        for (node, planned) in plan.nodes.iter().enumerate() {
            world.add_node(&format!("node-{node}"), &planned.hardware, replica(syncs));
            world.disk(node).set_latency(planned.latency.clone());
            world.start(node);
        }
        let known: Arc<Mutex<Known>> = Arc::default();
        let hardware = Hardware { drift_ppm: 0, wall_offset_ms: 0, disk_bytes: 1 << 20 };
        let writing = known.clone();
        let writer = move |env| -> Running {
            let write = write(env, nodes, writing.clone());
            Box::pin(async move {
                write.await;
                Ok(())
            })
        };
        let reading = known.clone();
        let reader = move |env| -> Running {
            let read = read(env, nodes, reading.clone());
            Box::pin(async move {
                read.await;
                Ok(())
            })
        };
        let clients: [(&str, Program); 2] =
            [("writer", Arc::new(writer)), ("reader", Arc::new(reader))];
        for (name, program) in clients {
            world.start(world.add_node(name, &hardware, program));
        }
        let (budget, checker) = (Budget::of(&plan), Arc::default());
        let nemesis = Nemesis::new(world.clone(), plan, operator.clone(), budget, checker);
        nemesis.run().await;
        nemesis.heal(&nemesis.core());
        let before = known.lock().unwrap().done;
        world.sleep(Duration::from_secs(30)).await;
        assert_eq!(operator.unexpected_stop(), None);
        // What runs is dropped while there is a world around it.
        (0..nodes + 2).for_each(|host| world.kill(host, Kill::Process));
        world.sleep(CALL_MAX).await;
        let known = known.lock().unwrap();
        (known.broken.clone(), known.done - before)
    })
}

#[test]
fn a_majority_keeps_what_it_confirmed_and_is_enough_once_healed() {
    for seed in 0..20 {
        let nodes = if seed % 3 == 0 { 5 } else { 3 };
        let (broken, done) = run(seed, nodes, true);
        assert_eq!(broken, None, "seed {seed}");
        assert!(done > 50, "seed {seed}: {done} calls in half a minute");
    }
}

#[test]
fn a_cluster_that_confirms_before_it_syncs_is_caught() {
    assert!((0..50).any(|seed| run(seed, 3, false).0.is_some()));
}
