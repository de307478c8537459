//! The place of this broker in its cluster: its registration, and what it does when it may have
//! lost that place.

pub(crate) mod epoch_check;
pub(crate) mod isolation;
pub(crate) mod recently_fenced;
pub mod registration;
pub(crate) mod unconfirmed_leaders;
