//! Kafka's command-line tools: called by one of their names, the binary takes their flags and prints their output.
//!
//! Scripts read that output, so its wording and layout are Kafka's. As there, the exit code of any error is 1.

use std::io::{self, Write};

use clap::{ArgMatches, FromArgMatches};

use self::error::Error;
use super::escape::visible as plain;

pub mod acls;
pub mod api_versions;
pub mod cluster;
pub mod configs;
pub mod connection;
pub mod consumer;
pub mod error;
pub mod groups;
pub mod java;
pub mod offsets;
pub mod producer;
mod properties;
pub mod reassign;
pub mod topics;

pub fn arguments<T: FromArgMatches>(matches: &ArgMatches) -> T {
    T::from_arg_matches(matches).expect("the matches are those of this tool")
}

pub fn print(bytes: &[u8]) -> Result<(), Error> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Error::OutputClosed,
        _ => Error::Other(format!("standard output cannot be written: {error}")),
    })
}

pub fn print_line(line: &str) -> Result<(), Error> {
    print(format!("{line}\n").as_bytes())
}

/// For progress reports. A reader that has left must not stop the remaining changes.
fn report(line: &str) -> Result<(), Error> {
    match print_line(line) {
        Err(Error::OutputClosed) => Ok(()),
        printed => printed,
    }
}

pub fn join<T: ToString>(items: impl IntoIterator<Item = T>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}
