//! Messages between the agent and the proxy process, generated from `proto/control.proto`.
//!
//! Each conversion is defined next to the type it converts and lists every field explicitly, so that the compiler
//! catches a forgotten field. Invalid data is never repaired. It is rejected with an error that names the value.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use weft_catalog::config_entry::filters::RouteFilters;
use weft_catalog::config_entry::routing::HttpMatch;
use weft_identity::ca::SpiffeId;
use weft_proto::service_name::ServiceName;

pub(crate) use self::generated::control_message::Kind as ControlMessageKind;
pub(crate) use self::generated::control_request::Kind as ControlRequestKind;
pub(crate) use self::generated::*;

#[expect(unreachable_pub, clippy::large_enum_variant, reason = "generated code")]
pub(crate) mod generated {
    include!(concat!(env!("OUT_DIR"), "/weft.proxy.rs"));
}

pub(crate) fn socket(text: &str) -> io::Result<SocketAddr> {
    text.parse().map_err(|why| invalid_value(text, &why))
}

pub(crate) fn spiffe(text: &str) -> io::Result<SpiffeId> {
    SpiffeId::parse(text).map_err(|why| invalid_value(text, &why))
}

/// Returns `true` if `id` can be parsed by older versions without namespace support.
pub(crate) fn is_in_default(id: &SpiffeId) -> bool {
    id.service_name()
        .is_none_or(|key| ServiceName::parse(key).is_in_default())
}

pub(crate) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

pub(crate) fn condition(json: &str) -> io::Result<HttpMatch> {
    HttpMatch::from_json(json).map_err(|why| invalid_value("conditions on requests", &why))
}

pub(crate) fn invalid_value(what: &str, why: &dyn Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what}: {why}"))
}

/// Encodes `filters` as JSON. Returns an empty string if there are no filters.
pub(crate) fn filters_json(filters: &RouteFilters) -> String {
    if *filters == RouteFilters::default() {
        String::new()
    } else {
        filters.json()
    }
}

pub(crate) fn filters(json: &str) -> io::Result<RouteFilters> {
    match json {
        "" => Ok(RouteFilters::default()),
        json => RouteFilters::from_json(json).map_err(|why| invalid_value("filters", &why)),
    }
}
