//! Drives the pure `proxy`: a listener for each node, and for each connection a second one to that node.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use ottla_admin::Admin;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::net::DynListener;
use ottla_base::env::erased::{DynEnv, DynTask};
use ottla_base::env::net::{Conn, Listener, Net};
use ottla_base::env::{ConnOf, Env, ReaderOf, Task, WriterOf};
use ottla_base::types::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Notify, mpsc};

use super::history::{ProcessNumber, Step};
use super::proxy::{ConnectionId, Effect, Proxy, Side, Strike};
use super::schemas::look_up;

/// The default of `socket.request.max.bytes`.
const FRAME_BYTES_MAX: u32 = 100 << 20;
/// With this many frames under way on a connection, no further request is read.
const FRAMES_MAX: usize = 128;
/// What the driver has not taken by then is dropped, and counted.
const STEPS_MAX: usize = 1 << 20;
const PAUSE: Duration = Duration::from_millis(5);

/// Finds the process of a client by its address.
pub type FindProcess = Box<dyn Fn(SocketAddr) -> Option<ProcessNumber> + Send + Sync>;

pub struct Route {
    pub listener: DynListener,
    pub node: NodeId,
    pub to: SocketAddr,
}

/// Dropping it closes the listeners and all connections.
pub struct Relay {
    shared: Arc<Shared>,
    tasks: Vec<DynTask>,
}

/// What has happened since the last call.
#[derive(Default)]
pub struct News {
    pub steps: Vec<Step>,
    pub strikes: Vec<Strike>,
    pub steps_dropped: usize,
}

struct Shared {
    env: DynEnv,
    find_process: FindProcess,
    /// The way to the schemas of the records that clients write.
    registry: OnceLock<Admin>,
    state: Mutex<State>,
    /// The deadline of the proxy has changed.
    timer: Notify,
}

struct State {
    proxy: Proxy,
    /// Dropping one closes its socket, after the frames that wait in it.
    outboxes: BTreeMap<(ConnectionId, Side), mpsc::Sender<Bytes>>,
    connections_made: u64,
    news: News,
}

impl Relay {
    pub fn start(
        env: &DynEnv,
        proxy: Proxy,
        routes: Vec<Route>,
        find_process: FindProcess,
    ) -> Relay {
        let outboxes = BTreeMap::new();
        let state =
            Mutex::new(State { proxy, outboxes, connections_made: 0, news: News::default() });
        let shared = Arc::new(Shared {
            env: env.clone(),
            find_process,
            registry: OnceLock::new(),
            state,
            timer: Notify::new(),
        });

        let mut tasks = vec![env.spawn("chaos timer", keep_time(shared.clone()))];
        for route in routes {
            tasks.push(env.spawn("chaos listener", accept(shared.clone(), route)));
        }
        Relay { shared, tasks }
    }

    /// Calls the proxy, and executes its effects.
    pub fn with<R>(&self, call: impl FnOnce(&mut Proxy) -> R) -> R {
        self.shared.with(call)
    }

    /// From now on a write waits until the schemas of its records are known.
    pub fn use_registry(&self, admin: &Admin) {
        self.shared.registry.get_or_init(|| admin.clone());
    }

    pub fn take_news(&self) -> News {
        std::mem::take(&mut self.shared.state().news)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.tasks.iter().for_each(Task::abort);
        self.shared.state().outboxes.clear();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the proxy does not panic")
    }

    fn with<R>(&self, call: impl FnOnce(&mut Proxy) -> R) -> R {
        let mut state = self.state();
        let deadline = state.proxy.deadline();
        state.proxy.on_time(self.env.clock().now());
        let result = call(&mut state.proxy);

        state.execute_effects();
        if state.proxy.deadline() != deadline {
            self.timer.notify_one();
        }
        result
    }
}

impl State {
    fn execute_effects(&mut self) {
        for effect in self.proxy.take_effects() {
            match effect {
                Effect::Send { connection, to, frame } => {
                    let outbox = self.outboxes.get(&(connection, to));
                    if outbox.is_some_and(|outbox| outbox.try_send(frame).is_err()) {
                        self.outboxes.remove(&(connection, to));
                    }
                }
                Effect::Close { connection, side } => {
                    drop(self.outboxes.remove(&(connection, side)))
                }
                Effect::Strike(strike) => self.news.strikes.push(strike),
                Effect::Record(step) if self.news.steps.len() < STEPS_MAX => {
                    self.news.steps.push(step)
                }
                Effect::Record(_) => self.news.steps_dropped += 1,
            }
        }
    }

    fn is_congested(&self, connection: ConnectionId) -> bool {
        let outboxes = self.outboxes.range((connection, Side::Client)..=(connection, Side::Broker));
        let queued: usize =
            outboxes.map(|(_, outbox)| outbox.max_capacity() - outbox.capacity()).sum();
        queued + self.proxy.pending(connection) >= FRAMES_MAX
    }
}

async fn keep_time(shared: Arc<Shared>) {
    loop {
        let deadline = shared.with(|proxy| proxy.deadline());
        let expiry = async {
            match deadline {
                Some(deadline) => shared.env.clock().sleep_until(deadline).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = shared.timer.notified() => {}
            () = expiry => {}
        }
    }
}

async fn accept(shared: Arc<Shared>, route: Route) {
    loop {
        match route.listener.accept().await {
            Ok(client) => {
                let serving = serve(shared.clone(), client, route.node, route.to);
                shared.env.spawn("chaos connection", serving);
            }
            Err(_) => shared.env.clock().sleep(PAUSE).await,
        }
    }
}

async fn serve(shared: Arc<Shared>, client: ConnOf<DynEnv>, node: NodeId, to: SocketAddr) {
    let process = (shared.find_process)(client.peer());
    let Ok(broker) = shared.env.net().connect(to).await else { return };

    let (to_client, for_client) = mpsc::channel(FRAMES_MAX + 1);
    let (to_broker, for_broker) = mpsc::channel(FRAMES_MAX + 1);
    let connection = {
        let mut state = shared.state();
        state.connections_made += 1;
        let connection = ConnectionId(state.connections_made);
        state.outboxes.insert((connection, Side::Client), to_client);
        state.outboxes.insert((connection, Side::Broker), to_broker);
        state.proxy.on_connected(connection, node, process);
        connection
    };

    let of_client = Socket { shared: &shared, connection, side: Side::Client };
    let of_broker = Socket { shared: &shared, connection, side: Side::Broker };
    tokio::join!(biased; of_client.serve(client, for_client), of_broker.serve(broker, for_broker));
}

/// One of the two sides of a connection.
struct Socket<'a> {
    shared: &'a Shared,
    connection: ConnectionId,
    side: Side,
}

impl Socket<'_> {
    async fn serve(&self, socket: ConnOf<DynEnv>, outbox: mpsc::Receiver<Bytes>) {
        let (reader, writer) = socket.split();
        tokio::select! {
            biased;
            _ = write_frames(writer, outbox) => {}
            _ = self.read_frames(reader) => {}
        }
        self.shared.with(|proxy| proxy.on_closed(self.connection, self.side));
    }

    async fn read_frames(&self, mut reader: ReaderOf<DynEnv>) -> io::Result<()> {
        loop {
            while self.side == Side::Client && self.shared.state().is_congested(self.connection) {
                self.shared.env.clock().sleep(PAUSE).await;
            }

            let len = reader.read_u32().await?;
            if len > FRAME_BYTES_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }

            // It grows with what arrives, not with what is announced.
            let mut frame = Vec::new();
            if (&mut reader).take(len.into()).read_to_end(&mut frame).await? < len as usize {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }

            let frame = Bytes::from(frame);
            if let (Side::Client, Some(admin)) = (self.side, self.shared.registry.get()) {
                self.add_schemas(admin, &frame).await?;
            }
            self.shared.with(|proxy| proxy.on_frame(self.connection, self.side, frame));
        }
    }

    /// An error ends the connection, because the records would get wrong ids.
    async fn add_schemas(&self, admin: &Admin, request: &Bytes) -> io::Result<()> {
        let missing = self.shared.with(|proxy| proxy.missing_schemas(request));
        let found =
            look_up(admin, missing).await.map_err(|error| io::Error::other(error.to_string()))?;

        for schema in found {
            self.shared.with(|proxy| proxy.add_schema(schema.key, schema.source));
        }
        Ok(())
    }
}

async fn write_frames(
    mut writer: WriterOf<DynEnv>,
    mut outbox: mpsc::Receiver<Bytes>,
) -> io::Result<()> {
    while let Some(frame) = outbox.recv().await {
        let len = (frame.len() as u32).to_be_bytes();
        writer.write_all(&[&len[..], &frame].concat()).await?;
        writer.flush().await?;
    }
    Ok(())
}
