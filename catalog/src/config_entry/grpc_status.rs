//! Status codes of gRPC by name.
//!
//! Source: gRPC docs, "Status codes and their use in gRPC"; "HTTP to gRPC status code mapping", in reverse.

/// Names of the codes; the index is the code.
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

/// The code of an error by its name, such as `UNAVAILABLE`, or by its number. `None`: there is no such error.
#[must_use]
pub fn grpc_error(text: &str) -> Option<u8> {
    let named = NAMES
        .iter()
        .position(|name| name.eq_ignore_ascii_case(text));
    let code = named.and_then(|code| u8::try_from(code).ok());
    let code = code.or_else(|| text.parse().ok())?;
    (1..=16).contains(&code).then_some(code)
}

/// The HTTP status that corresponds to a code, as in `google.rpc.Code`.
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
    fn errors_have_names_and_numbers() {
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
