//! Reads a directory of trusted certificates, such as `/etc/ssl/certs`, as one PEM file.

use std::io;
use std::path::Path;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_security::tls::FILE_BYTES_MAX;

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// The result is longer than `FILE_BYTES_MAX` if the files are.
pub(super) async fn read_directory<E: Env>(env: &E, directory: &Path) -> io::Result<Bytes> {
    let mut entries = env.disk().list(directory)?;

    // OpenSSL trusts only the files that `openssl rehash` has linked. Where those links exist, the
    // other files may be certificates that nobody meant to trust.
    if entries.iter().any(|entry| is_hashed(&entry.name)) {
        entries.retain(|entry| is_hashed(&entry.name));
    }

    let mut pem = String::new();
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        // Such a directory often has dangling links, and keys that only their owner may read.
        let path = directory.join(&entry.name);
        let Ok(bytes) = env.disk().read_foreign(&path, FILE_BYTES_MAX).await else { continue };

        for rest in String::from_utf8_lossy(&bytes).split(BEGIN).skip(1) {
            if let Some((body, _)) = rest.split_once(END) {
                pem += &format!("{BEGIN}{body}{END}\n");
            }
        }
        if pem.len() > FILE_BYTES_MAX as usize {
            break;
        }
    }

    if pem.is_empty() {
        return Err(io::Error::other("the directory has no certificate in PEM format"));
    }
    Ok(pem.into())
}

/// Whether the name is like `5ed36f99.0`.
fn is_hashed(name: &str) -> bool {
    name.split_once('.').is_some_and(|(hash, number)| {
        let is_hash = hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_hash && number.parse::<u32>().is_ok()
    })
}
