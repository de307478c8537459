//! Addresses for nodes that must know them before they start, and so cannot take port 0.

use std::net::TcpListener;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU8, Ordering};

/// A loopback address that no other test has, in this process or another one.
pub fn new_host() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let pid = std::process::id();
    format!("127.{}.{}.{}", 1 + pid / 250 % 250, pid % 250, NEXT.fetch_add(1, Ordering::Relaxed))
}

/// The first of three ports that are free on each `new_host`. Another broker may have 9092 on all addresses.
pub fn first_port() -> u16 {
    static PORT: LazyLock<u16> = LazyLock::new(|| {
        let host = new_host();
        let is_free = |port| TcpListener::bind((host.as_str(), port)).is_ok();
        // Below the ports that the kernel hands out.
        let found = (10_000..20_000).find(|&first| (first..first + 3).all(is_free));
        found.expect("three ports are free")
    });
    *PORT
}
