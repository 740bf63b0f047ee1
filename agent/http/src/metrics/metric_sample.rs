//! Parses lines of the registry's text output into [`MetricSample`]s, for conversion to other formats.
//!
//! See the OpenMetrics specification, "Text Format".

/// A sample line: name, labels, value.
#[derive(Debug, PartialEq)]
pub struct MetricSample<'a> {
    pub name: &'a str,
    pub labels: Vec<(&'a str, String)>,
    pub value: &'a str,
}

impl<'a> MetricSample<'a> {
    /// Parses a sample line. Returns `None` for comments and invalid lines.
    #[must_use]
    pub fn parse(line: &'a str) -> Option<Self> {
        if line.starts_with('#') {
            return None;
        }
        let (head, value) = line.rsplit_once(' ')?;
        // Skip values that JSON cannot represent (NaN, +Inf).
        value
            .parse::<f64>()
            .ok()
            .filter(|value| value.is_finite())?;
        let (name, labels) = match head.split_once('{') {
            None => (head, Vec::new()),
            Some((name, rest)) => (name, labels(rest.strip_suffix('}')?)),
        };
        Some(Self {
            name,
            labels,
            value,
        })
    }
}

fn labels(mut text: &str) -> Vec<(&str, String)> {
    let mut out = Vec::new();
    while let Some((name, rest)) = text.split_once("=\"") {
        let mut value = String::new();
        let mut escaped = false;
        let mut end = rest.len();
        for (at, c) in rest.char_indices() {
            match c {
                '\\' if !escaped => escaped = true,
                '"' if !escaped => {
                    end = at;
                    break;
                }
                c => {
                    value.push(if escaped && c == 'n' { '\n' } else { c });
                    escaped = false;
                }
            }
        }
        out.push((name.trim_start_matches(','), value));
        text = rest.get(end + 1..).unwrap_or_default();
    }
    out
}
