//! `/v1/connect/intentions*` and `/v1/agent/connect/authorize`: which services may call which.
//!
//! Owns: Consul's JSON of intentions, and the conversion of each change of one to a change of its destination's
//! `service-intentions` entry.
//! Never: decides ([`weft_catalog::intention`] does), or stores intentions outside of those entries.
//! Source: Consul HTTP API, "Intentions - Connect".

mod body;
mod change;
mod decide;
mod read;
mod row;
mod service_name;
mod write;

pub(crate) use decide::{authorize, check};
pub(crate) use read::{get, get_exact, list, matching, of_gateway};
pub(crate) use write::{create, delete, delete_exact, put_exact, update};
