//! Sources and destinations of observed traffic that are not services.

/// Source: the clients of a gateway, which are outside the mesh.
pub const CLIENTS: &str = "(clients)";
/// Destination: no service was chosen, for example because a gateway has no route for the request.
pub const UNKNOWN_DESTINATION: &str = "(nobody)";
/// Destination: hosts outside the mesh.
pub const OUTSIDE: &str = "(outside)";
/// Source: callers without a client certificate. No service can have this name.
pub const UNPROVEN: &str = "(unproven)";

/// Whether a source or destination names a service.
#[must_use]
pub fn is_service(name: &str) -> bool {
    !["", CLIENTS, UNKNOWN_DESTINATION, OUTSIDE].contains(&name)
}
