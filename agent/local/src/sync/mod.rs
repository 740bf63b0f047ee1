//! Anti-entropy keeps the catalog in sync with this agent's registrations.
//!
//! [`compare`] finds the differences, [`plan`] turns them into writes, [`driver`] sends the writes, and
//! [`denied_writes`] tracks writes that the servers deny. Local registrations are not added or removed, except that
//! services are deregistered after being critical for too long.
//!
//! See the Consul docs, "Anti-Entropy".

pub(crate) mod compare;
mod denied_writes;
mod driver;
pub(crate) mod plan;

pub use driver::LocalStateTasks;
