//! The main job and the refusals of each feature, as a user meets them: the binary, real sockets, a real disk.

mod cluster_guide;
pub mod command_line;
pub mod dev_cluster;
mod harness;

mod backup;
mod checks;
mod commands;
mod console;
mod first_start;
mod kafka_tools;
mod metrics;
mod named_topics;
pub mod private_files;
mod queues;
mod quotas;
mod redrives;
mod safeguards;
mod schemas;
mod security;
mod security_init;
mod tiers;
mod voters;
