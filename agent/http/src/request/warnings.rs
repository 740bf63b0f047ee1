//! Adds warnings to responses in the `X-Weft-Warnings` header.

use http::header::{HeaderName, HeaderValue};

use super::reply::ApiReply;

/// Response header that carries one warning. Repeated for each field or setting that has no effect.
const WARNINGS: HeaderName = HeaderName::from_static("x-weft-warnings");
/// Maximum number of warnings added per call. One additional header reports how many warnings were omitted.
const WARNINGS_MAX: usize = 24;
/// Maximum length of a warning.
const WARNING_CHARS_MAX: usize = 400;

/// Adds a header for each warning. Skips duplicates, because a response forwarded from another datacenter may already
/// contain the same warning.
pub(crate) fn with_warnings(mut reply: ApiReply, warnings: Vec<String>) -> ApiReply {
    let more = warnings.len().saturating_sub(WARNINGS_MAX);
    let last = (more > 0).then(|| format!("and {more} more"));
    for warning in warnings.into_iter().take(WARNINGS_MAX).chain(last) {
        // Escape non-ASCII characters, which may occur in names but are not allowed in headers.
        let letters = warning.chars().flat_map(printable);
        let text: String = letters.take(WARNING_CHARS_MAX).collect();
        let is_new = !reply
            .headers
            .get_all(WARNINGS)
            .iter()
            .any(|known| *known == text);
        if is_new && let Ok(value) = HeaderValue::from_str(&text) {
            reply.headers.append(WARNINGS, value);
        }
    }
    reply
}

fn printable(letter: char) -> Vec<char> {
    match letter {
        ' '..='~' => vec![letter],
        other => other.escape_default().collect(),
    }
}
