//! What a login by GSSAPI needs from a Kerberos library. Every call may block: it reads a keytab, or asks the KDC.

use std::io;

/// Who this process is to Kerberos. What is `None` is the library's default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    pub principal: Option<String>,
    pub keytab: Option<String>,
    pub ticket_cache: Option<String>,
}

/// A named type, because the compiler cannot show that a future which holds the bare reference is `Send`.
#[derive(Clone, Copy)]
pub struct Library(pub &'static dyn Kerberos);

impl Library {
    pub fn accept(self, own: &Identity) -> io::Result<Box<dyn Context>> {
        self.0.accept(own)
    }

    pub fn initiate(
        self,
        own: &Identity,
        service: &str,
        host: &str,
    ) -> io::Result<Box<dyn Context>> {
        self.0.initiate(own, service, host)
    }
}

pub trait Kerberos: Send + Sync {
    /// The server's side of a login.
    fn accept(&self, own: &Identity) -> io::Result<Box<dyn Context>>;

    /// The client's side of a login to the principal `service/host`.
    fn initiate(&self, own: &Identity, service: &str, host: &str) -> io::Result<Box<dyn Context>>;
}

/// A security context of GSS-API (RFC 2743).
pub trait Context: Send {
    /// Takes the peer's token. Returns the next one, which may be empty, and whether the context is established.
    fn step(&mut self, token: &[u8]) -> io::Result<(Vec<u8>, bool)>;

    /// Signs a message.
    fn wrap(&mut self, message: &[u8]) -> io::Result<Vec<u8>>;

    /// Verifies a signed message, and returns its content.
    fn unwrap_message(&mut self, wrapped: &[u8]) -> io::Result<Vec<u8>>;

    /// The client's principal, with its realm. Only for a server, once the context is established.
    fn peer(&self) -> io::Result<String>;

    /// Empty if the library knows none.
    fn default_realm(&self) -> String;
}
