//! Programs that were written against release 0.1, and must keep compiling. If one breaks, fix the library.
//!
//! Nothing calls the functions that are generic over the broker or the client, so the compiler checks their types
//! and generates no code for them.

#![allow(dead_code)]

mod client;
mod config;
mod env;
mod log;
mod node;
mod protocol;
