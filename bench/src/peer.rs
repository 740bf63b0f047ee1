//! The systems under comparison, and request builders for their APIs. The `cluster` module starts their processes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::http;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SystemKind {
    Weft,
    Consul,
    Etcd,
}

/// Consistency mode of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadMode {
    Default,
    Stale,
    Consistent,
}

impl ReadMode {
    pub(crate) const ALL: [Self; 3] = [Self::Default, Self::Stale, Self::Consistent];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Stale => "stale",
            Self::Consistent => "consistent",
        }
    }
}

impl SystemKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Weft => "weft",
            Self::Consul => "consul",
            Self::Etcd => "etcd",
        }
    }

    /// Returns whether the system implements Consul's catalog API, as weft and Consul do.
    pub(crate) fn has_catalog(self) -> bool {
        self != Self::Etcd
    }

    pub(crate) fn client_port(self) -> u16 {
        if self == Self::Etcd { 2379 } else { 8500 }
    }

    /// Builds a request that writes a value.
    pub(crate) fn put(self, out: &mut Vec<u8>, key: &str, value: &str) {
        match self {
            Self::Etcd => {
                let body = format!(
                    r#"{{"key":"{}","value":"{}"}}"#,
                    STANDARD.encode(key),
                    STANDARD.encode(value)
                );
                http::request(out, "POST", "/v3/kv/put", body.as_bytes());
            }
            Self::Weft | Self::Consul => {
                http::request(out, "PUT", &format!("/v1/kv/{key}"), value.as_bytes())
            }
        }
    }

    /// Builds a request that reads a key. etcd has only two modes, and its default mode is consistent.
    pub(crate) fn get(self, out: &mut Vec<u8>, key: &str, mode: ReadMode) {
        match self {
            Self::Etcd => {
                let body = format!(
                    r#"{{"key":"{}","serializable":{}}}"#,
                    STANDARD.encode(key),
                    mode == ReadMode::Stale
                );
                http::request(out, "POST", "/v3/kv/range", body.as_bytes());
            }
            Self::Weft | Self::Consul => {
                let flag = match mode {
                    ReadMode::Default => "",
                    ReadMode::Stale => "?stale",
                    ReadMode::Consistent => "?consistent",
                };
                http::request(out, "GET", &format!("/v1/kv/{key}{flag}"), b"");
            }
        }
    }

    /// Whether the response to [`SystemKind::get`] contains the value. The status is not enough: etcd returns 200 for a
    /// missing key.
    pub(crate) fn contains_value(self, status: u16, body: &[u8], value: &str) -> bool {
        let encoded = STANDARD.encode(value);
        status == 200 && body.windows(encoded.len()).any(|w| w == encoded.as_bytes())
    }
}
