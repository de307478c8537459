//! Reads and writes values as people see them. Pure, with its submodules.

pub mod address;
pub mod csv_field;
pub mod date;
pub mod shell;
