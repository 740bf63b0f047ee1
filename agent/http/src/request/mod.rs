//! Request handling shared by all endpoints: parameters, consistency modes, blocking queries, forwarding, responses and
//! errors.

pub(crate) mod blocking;
pub(crate) mod body;
pub(crate) mod cache;
pub(crate) mod cached_reads;
pub(crate) mod call;
pub(crate) mod clean_path;
pub(crate) mod datacenters;
pub(crate) mod error;
pub(crate) mod error_excerpt;
mod json_body;
pub(crate) mod namespace;
pub(crate) mod narrowing_fields;
pub(crate) mod options;
pub(crate) mod origin;
pub(crate) mod parameters;
pub(crate) mod primary_datacenter;
pub(crate) mod primary_revocation;
pub(crate) mod query;
pub(crate) mod relay;
pub(crate) mod reply;
pub(crate) mod request_checks;
pub(crate) mod requested_namespace;
pub(crate) mod rows;
pub(crate) mod wan_addresses;
pub(crate) mod warnings;
