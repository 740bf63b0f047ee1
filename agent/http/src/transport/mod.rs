//! Listeners and connections of the API, with their timeouts.

pub(crate) mod body_timeout;
pub(crate) mod client_certificate;
pub(crate) mod head_timeout;
pub(crate) mod listener;
pub(crate) mod serve;
