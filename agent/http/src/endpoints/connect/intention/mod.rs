//! Handlers for `/v1/connect/intentions*` and `/v1/agent/connect/authorize`. Intentions control which services may call
//! each other.
//!
//! The handlers use Consul's JSON format. Intentions are only stored in `service-intentions` config entries, so each
//! write is translated into a change to the destination's entry. Intentions are evaluated by
//! [`weft_catalog::intention`].
//!
//! See the Consul HTTP API docs, "Intentions - Connect".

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
