//! A broker inside another program.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod cluster;
pub(crate) mod error;
pub(crate) mod node;
mod process;
mod resources;
mod settings;
#[cfg(test)]
mod tests;
