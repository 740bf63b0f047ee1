//! Detects credentials that authenticate a whole connection rather than a single request.
//!
//! After such a login, the server attributes every request on the connection to that user, including requests without
//! credentials. See RFC 4559 §6 and Microsoft's MS-NTHT.

/// Reason ID for a request with connection-based authentication that cannot be isolated from other clients' requests.
/// The ID itself names the fix, because some clients see nothing but the ID.
pub const LOGIN_NEEDS_TCP: &str = "http.login_needs_tcp";
/// Headers that carry credentials.
pub const CREDENTIAL_HEADERS: [&str; 2] = ["authorization", "proxy-authorization"];
/// Authentication schemes that may be connection-based. For Kerberos, this depends on the server.
pub const LOGIN_SCHEMES: [&str; 4] = ["ntlm", "negotiate", "nego2", "kerberos"];

/// Returns the error message for a request rejected with [`LOGIN_NEEDS_TCP`].
#[must_use]
pub fn refusal_detail(obstacle: &str) -> String {
    format!(
        "NTLM, Negotiate and Kerberos authenticate a connection, but {obstacle}: set Protocol in the service-defaults of the service to tcp"
    )
}

/// Returns `true` if `name` is in [`CREDENTIAL_HEADERS`].
#[must_use]
pub fn is_credential_header(name: &[u8]) -> bool {
    CREDENTIAL_HEADERS
        .iter()
        .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// Returns `true` if a credential header value uses one of the [`LOGIN_SCHEMES`]. Checks each comma-separated item,
/// because an earlier hop may have joined several values.
#[must_use]
pub fn is_login(value: &[u8]) -> bool {
    let starts = std::iter::once(0).chain(memchr::memchr_iter(b',', value).map(|at| at + 1));
    starts.map(|at| value[at..].trim_ascii_start()).any(|rest| {
        LOGIN_SCHEMES.iter().any(|scheme| {
            rest.split_at_checked(scheme.len())
                .is_some_and(|(word, after)| {
                    word.eq_ignore_ascii_case(scheme.as_bytes())
                        && matches!(after.first(), None | Some(b' ' | b'\t' | b','))
                })
        })
    })
}

/// Returns the values of all headers that use connection-based authentication. `head` must be a request head serialized
/// by this proxy.
pub fn logins_in(head: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = head.split(|byte| *byte == b'\n').skip(1);
    lines.filter_map(|line| {
        let (name, value) = line.split_at(memchr::memchr(b':', line)?);
        let value = value[1..].trim_ascii();
        (is_credential_header(name) && is_login(value)).then_some(value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_login_is_detected_only_by_auth_scheme() {
        for value in [
            "NTLM TlRMTVNTUAAB",
            "ntlm\tx",
            "NeGoTiAtE YII=",
            "Negotiate",
            "Nego2 x",
            "Kerberos x",
            "Basic YQ==, NTLM x",
            ",Negotiate,",
        ] {
            assert!(is_login(value.as_bytes()), "{value}");
        }
        for value in [
            "",
            "NTL",
            "Bearer NTLM",
            "NTLMish x",
            "Digest realm=\"a\", ntlm=1",
        ] {
            assert!(!is_login(value.as_bytes()), "{value}");
        }
    }

    #[test]
    fn logins_are_found_in_all_credential_headers() {
        let head = "GET /a:b HTTP/1.1\r\nAuthorization: Basic x\r\nAUTHORIZATION: NTLM a\r\n\
            x-authorization: NTLM b\r\nProxy-Authorization: Negotiate c\r\n\r\n";
        let found: Vec<_> = logins_in(head.as_bytes()).collect();
        assert_eq!(found, [&b"NTLM a"[..], b"Negotiate c"]);
    }
}
