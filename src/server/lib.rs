//! A whole node: its listeners and connections, its web console, and its start and stop.
//!
//! # Invariants
//!
//! - Memory is reserved before it is used, and responses leave in the order of the requests.
//! - The HTTP listeners share no limit with Kafka's listeners.
//! - No handler of the console runs before `console/guard` and `http/gate` have passed its request.
//!   All its work runs on at most `console.threads` cores.
//! - An embedded node changes nothing global in its process.
//!
//! # The ways through the files
//!
//! **`node`** starts and stops everything in order. **`listener`** accepts clients, brokers and
//! controllers. Each passes **`login`**, and then **`connection`** hands its frames to the broker.
//! **`restore`** writes the directories of a new node from a restore point.
//!
//! **`http`** runs hyper over `Env`, and **`monitor`** gives it its paths.
//!
//! **`console`** is the JSON API of the web console, with its built pages; `monitor/console`
//! connects it to its node. Each handler sends Kafka's requests in the name of its user.
//! `api/console` serves them on this broker or on another one, and `api/console/scan` is one step
//! of a search.
//!
//! **`embed`** has [`Node`] and [`Cluster`]. `embed/process` is one run of a node, and
//! `embed/resources` has its ports and its directory.
//!
//! ## A restart
//!
//! 1. `server/node` binds the listeners; those for clients do not listen yet. `directory/startup`
//!    locks the log directories, and checks whose they are.
//! 2. `quorum/driver/open` opens the metadata log. `controller/driver` replays it, until this node
//!    knows what is committed.
//! 3. `membership/registration` registers a new incarnation of the broker, which is fenced.
//! 4. `replicas/open` opens the logs that the image assigns to this node. `log/recovery` reads what
//!    a crash may have left after the recovery point.
//! 5. The listeners for clients open, and the broker is unfenced.
//! 6. `partition/replica/confirmation` lets each replica serve once it has compared its log with a
//!    peer.
//!
//! # Example
//!
//! ```
//! let node = ottla_server::Node::builder().option("num.partitions", "3").start()?;
//! assert!(std::net::TcpStream::connect(node.bootstrap_servers()).is_ok());
//! node.stop()?;
//! # Ok::<(), ottla_server::Error>(())
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

mod connection;
mod console;
#[deny(missing_docs)]
mod embed;
pub mod http;
pub mod listener;
mod login;
pub mod monitor;
pub mod node;
pub mod restore;

pub use embed::{
    cluster::{Cluster, ClusterBuilder},
    error::Error,
    node::{Node, NodeBuilder},
};
