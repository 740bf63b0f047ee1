//! gRPC status code names and their HTTP equivalents.
//!
//! See the gRPC docs, "Status codes and their use in gRPC", and the inverse of "HTTP to gRPC status code mapping".

/// Names of the gRPC status codes, indexed by code.
pub const NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Parses a gRPC error code from its name, such as `UNAVAILABLE`, or its number. Returns `None` for `OK` and for
/// unknown codes.
#[must_use]
pub fn grpc_error(text: &str) -> Option<u8> {
    let named = NAMES
        .iter()
        .position(|name| name.eq_ignore_ascii_case(text));
    let code = named.and_then(|code| u8::try_from(code).ok());
    let code = code.or_else(|| text.parse().ok())?;
    (1..=16).contains(&code).then_some(code)
}

/// Returns the HTTP status that corresponds to a gRPC status code, as defined in `google.rpc.Code`.
#[must_use]
pub const fn http_status(code: u8) -> u16 {
    match code {
        0 => 200,
        1 => 499,
        3 | 9 | 11 => 400,
        4 => 504,
        5 => 404,
        6 | 10 => 409,
        7 => 403,
        8 => 429,
        12 => 501,
        14 => 503,
        16 => 401,
        _ => 500,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_error_is_parsed_from_name_or_number() {
        for (text, code) in [
            ("UNAVAILABLE", Some(14)),
            ("not_found", Some(5)),
            ("16", Some(16)),
            ("OK", None),
            ("0", None),
            ("17", None),
            ("GONE", None),
            ("", None),
        ] {
            assert_eq!(grpc_error(text), code, "{text}");
        }
    }
}
