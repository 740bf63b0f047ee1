//! Reads single values: applies defaults, checks ranges and collects the problems.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::MachineFacts;
use crate::merge::MergedConfig;
use crate::problem::{AgentConfigProblem, ProblemCode};

/// State for building the configuration: the merged settings with their source positions, and the problems found so
/// far.
pub(super) struct ConfigBuilder<'a> {
    pub(super) merged: &'a MergedConfig,
    pub(super) machine: &'a MachineFacts,
    pub(super) problems: Vec<AgentConfigProblem>,
    pub(super) dev: bool,
}

impl ConfigBuilder<'_> {
    /// Records a problem at the source position of `key`, if the key is set.
    pub(super) fn problem(
        &mut self,
        code: ProblemCode,
        key: &str,
        message: impl Into<String>,
        hint: Option<&str>,
    ) {
        let mut problem = AgentConfigProblem::new(code, message);
        problem.span = self.merged.span(key).cloned();
        problem.hint = hint.map(str::to_owned);
        self.problems.push(problem);
    }

    /// Returns `given` if it is within `range`, and `default` otherwise. Records a problem for an out-of-range value.
    pub(super) fn count(
        &mut self,
        key: &str,
        given: Option<i64>,
        default: i64,
        range: RangeInclusive<i64>,
    ) -> i64 {
        match given {
            None => default,
            Some(value) if range.contains(&value) => value,
            Some(value) => {
                self.out_of_range(key, value, &range);
                default
            }
        }
    }

    fn out_of_range(&mut self, key: &str, value: impl Display, range: &RangeInclusive<i64>) {
        let message = match *range.end() {
            i64::MAX => format!("{key} is {value}; it must be at least {}", range.start()),
            end => format!(
                "{key} is {value}; it must be between {} and {end}",
                range.start()
            ),
        };
        self.problem(ProblemCode::BadValue, key, message, None);
    }

    /// Like [`Self::count`], but returns a `u64` and has no upper limit.
    pub(super) fn count_u64(
        &mut self,
        key: &str,
        given: Option<i64>,
        default: i64,
        least: i64,
    ) -> u64 {
        let count = self.count(key, given, default, least..=i64::MAX);
        u64::try_from(count).unwrap_or_default()
    }

    /// Like [`Self::count`], but returns a `usize` and has no upper limit.
    pub(super) fn count_usize(
        &mut self,
        key: &str,
        given: Option<i64>,
        default: i64,
        least: i64,
    ) -> usize {
        usize::try_from(self.count_u64(key, given, default, least)).unwrap_or(usize::MAX)
    }

    /// Like [`Self::count`], but returns a `u32`.
    pub(super) fn count_u32(
        &mut self,
        key: &str,
        given: Option<i64>,
        default: i64,
        range: RangeInclusive<i64>,
    ) -> u32 {
        u32::try_from(self.count(key, given, default, range)).unwrap_or_default()
    }

    /// Parses a duration, falling back to `default` if it is unset. Invalid strings were already rejected during the
    /// merge.
    pub(super) fn duration(&mut self, key: &str, given: Option<&str>, default: &str) -> Duration {
        let text = given.filter(|text| !text.is_empty()).unwrap_or(default);
        weft_proto::duration::parse(text).unwrap_or_else(|error| {
            self.problem(ProblemCode::BadValue, key, format!("{key}: {error}"), None);
            Duration::ZERO
        })
    }

    /// Parses a duration with a minimum of `least`. Shorter values are raised to the minimum with a warning rather than
    /// rejected, because Consul accepts them.
    pub(super) fn duration_at_least(
        &mut self,
        key: &str,
        given: Option<&str>,
        default: &str,
        least: &str,
    ) -> Duration {
        let value = self.duration(key, given, default);
        let floor = weft_proto::duration::parse(least).unwrap_or_default();
        if value < floor {
            let shown = weft_proto::duration::format(value);
            self.problem(
                ProblemCode::Advice,
                key,
                format!("{key} is {shown}; weft uses its minimum, {least}"),
                None,
            );
        }
        value.max(floor)
    }

    /// Parses a timeout. Returns `None` if it is unset or zero, which disables the timeout.
    pub(super) fn timeout(&mut self, key: &str, given: Option<&str>) -> Option<Duration> {
        Some(self.duration(key, given, "0s")).filter(|d| !d.is_zero())
    }

    /// Returns the rate per second, or `None` (unlimited) if it is negative.
    pub(super) fn rate(given: Option<f64>) -> Option<f64> {
        given.filter(|rate| *rate >= 0.0)
    }

    /// Looks up `given` in `words`, ignoring case. Returns `default` if it is unset or invalid.
    pub(super) fn choice<T: Copy>(
        &mut self,
        key: &str,
        given: Option<&str>,
        words: &[(&str, T)],
        default: T,
    ) -> T {
        let Some(text) = given.filter(|text| !text.is_empty()) else {
            return default;
        };
        if let Some((_, value)) = words
            .iter()
            .find(|(word, _)| word.eq_ignore_ascii_case(text))
        {
            return *value;
        }
        let known = words
            .iter()
            .map(|(word, _)| *word)
            .collect::<Vec<_>>()
            .join(", ");
        self.problem(
            ProblemCode::BadValue,
            key,
            format!("{key} {text:?} is not one of: {known}"),
            None,
        );
        default
    }

    /// Parses octal permission bits. Returns `None` if the value is empty or invalid.
    pub(super) fn file_mode(&mut self, key: &str, given: Option<String>) -> Option<u32> {
        let text = given.filter(|mode| !mode.is_empty())?;
        let mode = u32::from_str_radix(&text, 8)
            .ok()
            .filter(|mode| *mode <= 0o777);
        if mode.is_none() {
            let message = format!("{key} {text:?} is not an octal mode");
            self.problem(ProblemCode::BadValue, key, message, Some("write \"0660\""));
        }
        mode
    }

    /// Converts a string to a path. Returns `None` if it is empty.
    pub(super) fn path(given: Option<String>) -> Option<PathBuf> {
        given.filter(|path| !path.is_empty()).map(PathBuf::from)
    }
}
