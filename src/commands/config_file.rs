//! Reads a file of options, and the variables and files that its values refer to.

use std::io::{self, Read};
use std::path::Path;
use std::{env, fs};

use ottla_config::sources::encoding::Comments;
use ottla_config::sources::variable::Variable;
use ottla_config::sources::{encoding, properties};

const FILE_BYTES_MAX: u64 = 4 << 20;

pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    Ok(bytes)
}

pub fn lookup(reference: Variable<'_>) -> Result<String, String> {
    match reference {
        Variable::Env(name) => env::var(name).map_err(|error| error.to_string()),
        Variable::File { path, key } => {
            let bytes = read(Path::new(path)).map_err(|error| error.to_string())?;
            let comments = if key.is_empty() { Comments::None } else { Comments::Properties };
            let text = encoding::decode(&bytes, comments).map_err(|error| error.to_string())?;
            if key.is_empty() {
                return Ok(text);
            }
            let found = properties::parse(&text).map_err(|error| error.to_string())?;
            let property = found.into_iter().rfind(|property| property.key == key);
            property.map(|property| property.value).ok_or_else(|| "no such key there".to_owned())
        }
    }
}
