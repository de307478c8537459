//! Reads options from files, variables and flags. `builder` joins them into the configuration of a
//! node.

pub(crate) mod bitnami_users;
pub mod builder;
pub mod encoding;
pub mod environment;
pub(crate) mod format;
pub(crate) mod images;
pub mod properties;
pub(crate) mod redact;
pub(crate) mod single_node;
pub(crate) mod spelling;
pub mod toml_text;
pub mod variable;
