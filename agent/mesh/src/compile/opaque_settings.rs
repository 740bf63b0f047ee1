//! Reads the opaque `Config` objects of registrations. Keys and value types in these objects are not validated.

use std::time::Duration;

use serde_json::{Map, Value};
use weft_catalog::config_entry::form::same_name;
use weft_proto::v1;

use crate::problem::ProxyProblem;

/// Upper bound for duration settings (7 days).
const TIME_MAX_MILLIS: u64 = 7 * 24 * 3_600 * 1_000;

/// Returns the `Config` object of a proxy's or gateway's registration.
pub(crate) fn proxy_config(service: &v1::Service) -> Map<String, Value> {
    let proxy: Value = serde_json::from_str(&service.proxy_json).unwrap_or_default();
    proxy["Config"].as_object().cloned().unwrap_or_default()
}

/// Free-form settings of a registration. A value of the wrong type is treated as absent.
#[derive(Clone, Copy)]
pub(crate) struct OpaqueSettings<'a>(pub(crate) &'a Map<String, Value>);

impl<'a> OpaqueSettings<'a> {
    /// Looks up a setting in any naming style. Config entries use `MaxFailures`, while registrations use
    /// `max_failures`.
    pub(crate) fn find(self, name: &str) -> Option<&'a Value> {
        let any_spelling = || self.0.iter().find(|(key, _)| same_name(key, name));
        let exact = self.0.get(name);
        exact.or_else(|| any_spelling().map(|(_, value)| value))
    }

    pub(crate) fn member(self, name: &str) -> Option<&'a Map<String, Value>> {
        self.find(name)?.as_object()
    }

    pub(crate) fn text(self, name: &str) -> Option<&'a str> {
        self.find(name)?.as_str()
    }

    /// Reads a number. Also accepts numeric strings, which HCL sometimes produces.
    pub(super) fn number(self, name: &str) -> Option<u64> {
        match self.find(name)? {
            Value::String(text) => text.parse().ok(),
            Value::Number(number) => number
                .as_u64()
                .or_else(|| number.as_f64().filter(|n| *n >= 0.0).map(|n| n as u64)),
            _ => None,
        }
    }

    pub(super) fn port(self, name: &str) -> Option<u16> {
        self.number(name)
            .and_then(|number| u16::try_from(number).ok())
    }

    pub(crate) fn time(self, name: &str) -> Option<Duration> {
        let millis = self.number(name)?;
        Some(Duration::from_millis(millis.min(TIME_MAX_MILLIS)))
    }

    /// Reads `outage_timeout_ms`. Returns zero if the default should be used.
    pub(crate) fn outage_timeout(self, problems: &mut Vec<ProxyProblem>) -> Duration {
        const NAME: &str = "outage_timeout_ms";
        let time = self
            .time(NAME)
            .filter(|time| *time >= Duration::from_secs(1));
        if time.is_none() && self.find(NAME).is_some() {
            problems.push(ProxyProblem::unusable_setting(format!(
                "{NAME} must be a number of milliseconds, at least 1000; the default is used"
            )));
        }
        time.unwrap_or_default()
    }

    /// Reads `local_keep_alive_timeout_ms`. Returns `None` if the default should be used.
    pub(super) fn keep_alive_timeout(self, problems: &mut Vec<ProxyProblem>) -> Option<Duration> {
        const NAME: &str = "local_keep_alive_timeout_ms";
        let time = self.time(NAME);
        if time.is_none() && self.find(NAME).is_some() {
            problems.push(ProxyProblem::unusable_setting(format!(
                "{NAME} must be a number of milliseconds, at least 0; the default is used"
            )));
        }
        time
    }

    /// Reads a duration given in nanoseconds or in Go's duration format.
    pub(super) fn time_or_duration(self, name: &str) -> Option<Duration> {
        match self.text(name) {
            Some(text) => weft_proto::duration::parse(text).ok(),
            None => self.number(name).map(Duration::from_nanos),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_keep_alive_timeout_is_reported() {
        for (value, expected_millis) in [
            (json!(0), Some(0)),
            (json!("700"), Some(700)),
            (json!("1s"), None),
            (json!(-1), None),
        ] {
            let config = Map::from_iter([("local_keep_alive_timeout_ms".to_owned(), value)]);
            let mut problems = Vec::new();
            let timeout = OpaqueSettings(&config).keep_alive_timeout(&mut problems);
            assert_eq!(timeout, expected_millis.map(Duration::from_millis));
            assert_eq!(problems.len(), usize::from(timeout.is_none()));
        }
    }
}
