//! A whole node in this process, over real sockets and a real disk: what clients see of it, and
//! what it does when the input is bad or the machine is in trouble.

pub mod harness;
pub mod process;

mod connections;
mod damage;
mod descriptors;
mod directories;
mod fetch;
mod frames;
mod full_disk;
mod golden;
mod groups;
mod listeners;
mod many;
mod offsets;
mod produce;
mod restart;
mod retention;
mod segments;
mod topics;
mod transactions;
mod trouble;
