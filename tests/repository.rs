//! Checks of the repository itself: its rules, its pages and its planted bugs.

mod fault_model;
mod mutants;
mod options;
mod tidy;
