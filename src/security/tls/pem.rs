//! Finds the blocks in PEM text. Line breaks do not count: a value in a properties file has lost them, and one in a
//! variable may have `\n` in their place.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use super::store::StoreError;

pub(super) const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

pub(super) struct Block<'a> {
    pub label: &'a str,
    pub der: Zeroizing<Vec<u8>>,
}

/// Text between blocks is skipped.
pub(super) fn blocks(mut text: &str) -> Result<Vec<Block<'_>>, StoreError> {
    let mut found = Vec::new();
    while let Some((_, rest)) = text.split_once(BEGIN) {
        let (label, rest) = rest.split_once(DASHES).ok_or(StoreError::Corrupt("PEM"))?;
        let (body, rest) = rest.split_once(END).ok_or(StoreError::Corrupt("PEM"))?;
        if body.contains("Proc-Type:") {
            return Err(StoreError::OldEncryption);
        }
        let mut digits = Zeroizing::new(body.replace("\\r", "").replace("\\n", ""));
        digits.retain(|c| !c.is_whitespace() && c != '\\');
        let der = STANDARD.decode(digits.as_bytes()).map_err(|_| StoreError::Corrupt("PEM"))?;
        found.push(Block { label, der: Zeroizing::new(der) });
        text = rest;
    }
    Ok(found)
}
