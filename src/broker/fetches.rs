//! What a broker keeps between and during the fetches of its clients and followers.

pub(crate) mod empty_responses;
pub mod fetch_sessions;
pub mod suspended_fetches;
