//! Passwords, keys and tokens in memory. Pure.

use std::fmt;

use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// Bytes that no log may show. It has no `==`, because that stops at the first difference and so tells by its
/// duration how much of a guess was right. Its memory is overwritten when it is dropped.
///
/// ```compile_fail,E0369
/// # mod ottla { pub use ottla_security as security; }
/// use ottla_security::secret::Secret;
/// let _ = Secret::new("a") == Secret::new("b");
/// ```
#[derive(Clone, Default)]
pub struct Secret(Zeroizing<Vec<u8>>);

impl Secret {
    pub fn new(bytes: impl Into<Vec<u8>>) -> Secret {
        Secret(Zeroizing::new(bytes.into()))
    }

    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Empty if the secret is not UTF-8.
    pub fn expose_text(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn matches(&self, guess: &[u8]) -> bool {
        is_same(&self.0, guess)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// Compares in constant time. Digests are compared, so that the time does not tell whether the lengths agree.
pub fn is_same(one: &[u8], other: &[u8]) -> bool {
    digest(&SHA256, one).as_ref().ct_eq(digest(&SHA256, other).as_ref()).into()
}
