//! Prints the warnings that the agent sends in the `X-Weft-Warnings` header.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use http::{HeaderMap, Method};

use crate::output::note;

const WARNINGS_HEADER: &str = "x-weft-warnings";
/// Maximum number of warnings stored for deduplication. Additional warnings are printed every time they occur.
const DEDUPLICATED_MAX: usize = 256;

/// Warnings that were already printed. Prevents duplicates in commands that repeat their requests, such as `weft run`.
static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Prints the warnings of a response to standard error, each only once per process.
pub(crate) fn print_warning_headers(headers: &HeaderMap) {
    let mut printed = PRINTED.lock().unwrap_or_else(PoisonError::into_inner);
    for warning in new_warnings(headers, &mut printed) {
        note!("warning: {warning}");
    }
}

/// Returns `true` if the warnings in the response concern stored config entries rather than the request. Many commands
/// read entries internally, so these warnings are printed only by commands that display an entry.
pub(super) fn describes_stored_entries(method: &Method, path: &str) -> bool {
    method == Method::GET
        && (path.starts_with("/v1/config/") || path.starts_with("/v1/discovery-chain/"))
}

fn new_warnings(headers: &HeaderMap, printed: &mut BTreeSet<String>) -> Vec<String> {
    let mut new = Vec::new();
    for value in headers.get_all(WARNINGS_HEADER) {
        let warning = String::from_utf8_lossy(value.as_bytes()).into_owned();
        if printed.contains(&warning) {
            continue;
        }
        if printed.len() < DEDUPLICATED_MAX {
            printed.insert(warning.clone());
        }
        new.push(warning);
    }
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_warnings_are_printed_once() {
        let mut headers = HeaderMap::new();
        let mut printed = BTreeSet::new();
        headers.append(WARNINGS_HEADER, "first".parse().unwrap());
        assert_eq!(new_warnings(&headers, &mut printed), ["first"]);
        headers.append(WARNINGS_HEADER, "second".parse().unwrap());
        assert_eq!(new_warnings(&headers, &mut printed), ["second"]);
    }
}
