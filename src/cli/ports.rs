//! The file with the addresses of a running broker, for other programs.

use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::{fs, io, process};

use ottla_os::private;
use ottla_server::monitor::{HttpAddress, WebAddresses};
use ottla_server::node::Ready;
use serde::Serialize;

#[derive(Serialize)]
struct Ports<'a> {
    pid: u32,
    cluster_id: &'a str,
    /// The first address, for a client to begin with.
    bootstrap: Option<SocketAddr>,
    listeners: Vec<Listener<'a>>,
    /// The HTTP listener. It is not among `listeners`, which all speak Kafka's protocol.
    http: Option<SocketAddr>,
    http_url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_registry_url: Option<String>,
}

#[derive(Serialize)]
struct Listener<'a> {
    name: &'a str,
    address: SocketAddr,
}

/// Replaces the file in one step: a program that finds it can connect.
pub fn write(path: &Path, ready: &Ready, web: WebAddresses) -> io::Result<()> {
    let listeners = ready.bound.iter().map(|(name, address)| Listener { name, address: *address });
    let ports = Ports {
        pid: process::id(),
        cluster_id: &ready.cluster_id,
        bootstrap: ready.bound.first().map(|(_, address)| *address),
        listeners: listeners.collect(),
        http: web.http.map(|http| http.bound),
        http_url: web.http.as_ref().map(HttpAddress::url),
        schema_registry_url: web.schema_registry.as_ref().map(HttpAddress::url),
    };
    let mut text = serde_json::to_vec(&ports)?;
    text.push(b'\n');
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".tmp");
    let mut file = private::create(&unfinished)?;
    file.write_all(&text)?;
    file.sync_all()?;
    fs::rename(&unfinished, path)
}

/// Unless another process has written the file since.
pub fn remove(path: &Path) {
    let own = format!("{{\"pid\":{},", process::id());
    if fs::read(path).is_ok_and(|text| text.starts_with(own.as_bytes())) {
        // It is only a stale file then.
        let _ = fs::remove_file(path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_names_every_address() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ports.json");
        let at: SocketAddr = "127.0.0.1:41234".parse().unwrap();
        let ready = Ready {
            cluster_id: "c".to_owned(),
            is_fresh: false,
            bound: vec![("PLAINTEXT".to_owned(), at)],
            advertised: vec![],
        };
        let http = HttpAddress { bound: "0.0.0.0:8092".parse().unwrap(), is_tls: false };
        write(&path, &ready, WebAddresses { http: Some(http), schema_registry: None }).unwrap();
        let read: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        assert_eq!(read["bootstrap"], "127.0.0.1:41234");
        assert_eq!(read["listeners"][0]["name"], "PLAINTEXT");
        assert_eq!(read["http"], "0.0.0.0:8092");
        assert_eq!(read["http_url"], "http://127.0.0.1:8092");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing unfinished is left");
    }
}
