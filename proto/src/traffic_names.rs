//! Placeholder names for traffic sources and destinations that are not services.

/// Source name for a gateway's clients outside the mesh.
pub const CLIENTS: &str = "(clients)";
/// Destination name used when no service was selected, for example because a gateway has no route for the request.
pub const UNKNOWN_DESTINATION: &str = "(nobody)";
/// Destination name for hosts outside the mesh.
pub const OUTSIDE: &str = "(outside)";
/// Source name for callers without a client certificate. No service can have this name.
pub const UNPROVEN: &str = "(unproven)";

/// Returns `true` unless `name` is empty, `CLIENTS`, `UNKNOWN_DESTINATION` or `OUTSIDE`. `UNPROVEN` counts as a
/// service.
#[must_use]
pub fn is_service(name: &str) -> bool {
    !["", CLIENTS, UNKNOWN_DESTINATION, OUTSIDE].contains(&name)
}
