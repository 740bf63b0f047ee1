//! Parses cloud auto-join entries in `retry_join`, such as `provider=aws tag_key=consul tag_value=server`.
//!
//! Defines the syntax and the parameters of each provider. The provider APIs are called by `weft_discovery`.
//!
//! See "Automatically join clusters to a cloud provider" in the Consul docs, and the README of hashicorp/go-discover.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use weft_proto::duration;

use ParameterKind::{Boolean, OneOf, Pattern, Period, Secret, Text};

/// A provider that can be queried for the addresses of machines to join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloudProvider {
    Aws,
    Azure,
    DigitalOcean,
    Gce,
    Kubernetes,
    Mdns,
}

#[derive(Clone, Copy)]
enum ParameterKind {
    Text,
    /// A value that is redacted in logs and API responses.
    Secret,
    Boolean,
    Period,
    /// A regular expression.
    Pattern,
    OneOf(&'static [&'static str]),
}

type CloudParameter = (&'static str, ParameterKind);

const AWS: &[CloudParameter] = &[
    ("region", Text),
    ("tag_key", Text),
    ("tag_value", Text),
    (
        "addr_type",
        OneOf(&["private_v4", "public_v4", "public_v6"]),
    ),
    ("access_key_id", Text),
    ("secret_access_key", Secret),
    ("session_token", Secret),
    ("service", OneOf(&["ec2"])),
    ("endpoint", Text),
];
const AZURE: &[CloudParameter] = &[
    ("tenant_id", Text),
    ("client_id", Text),
    ("subscription_id", Text),
    ("secret_access_key", Secret),
    // Accepted for compatibility. It configures Microsoft's SDK, which weft does not use.
    ("msft_telemetry_opt_in", Boolean),
    ("tag_name", Text),
    ("tag_value", Text),
    ("resource_group", Text),
    ("vm_scale_set", Text),
];
const DIGITALOCEAN: &[CloudParameter] =
    &[("region", Text), ("tag_name", Text), ("api_token", Secret)];
const GCE: &[CloudParameter] = &[
    ("project_name", Text),
    ("tag_value", Text),
    ("label_key", Text),
    ("label_value", Text),
    ("zone_pattern", Pattern),
    ("credentials_file", Text),
];
const KUBERNETES: &[CloudParameter] = &[
    ("kubeconfig", Text),
    ("namespace", Text),
    ("label_selector", Text),
    ("field_selector", Text),
    ("host_network", Boolean),
];
const MDNS: &[CloudParameter] = &[
    ("service", Text),
    ("domain", Text),
    ("timeout", Period),
    ("v4", Boolean),
    ("v6", Boolean),
];

impl CloudProvider {
    const ALL: [Self; 6] = [
        Self::Aws,
        Self::Azure,
        Self::DigitalOcean,
        Self::Gce,
        Self::Kubernetes,
        Self::Mdns,
    ];

    /// Returns the provider's name, as used in `provider=<name>`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Aws => "aws",
            Self::Azure => "azure",
            Self::DigitalOcean => "digitalocean",
            Self::Gce => "gce",
            Self::Kubernetes => "k8s",
            Self::Mdns => "mdns",
        }
    }

    const fn parameters(self) -> &'static [CloudParameter] {
        match self {
            Self::Aws => AWS,
            Self::Azure => AZURE,
            Self::DigitalOcean => DIGITALOCEAN,
            Self::Gce => GCE,
            Self::Kubernetes => KUBERNETES,
            Self::Mdns => MDNS,
        }
    }

    fn parameter(self, name: &str) -> Option<ParameterKind> {
        let mut all = self.parameters().iter();
        all.find(|(other, _)| *other == name).map(|(_, kind)| *kind)
    }
}

/// Error returned for an invalid cloud auto-join entry. The messages never contain secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloudJoinError {
    #[error(
        "{0}; write key=value pairs, and put values with spaces, \"=\", quotes or backslashes in double quotes"
    )]
    Syntax(String),
    #[error("unknown provider {name:?}; supported providers: {known}")]
    UnknownProvider { name: String, known: String },
    #[error("provider={provider} has no parameter {name:?}; supported parameters: {known}")]
    UnknownParameter {
        provider: &'static str,
        name: String,
        known: String,
    },
    #[error("{name} {value:?} is not {expected}")]
    BadValue {
        name: String,
        value: String,
        expected: String,
    },
    #[error("provider={provider} needs {needed}")]
    Incomplete {
        provider: &'static str,
        needed: &'static str,
    },
}

/// A parsed cloud auto-join entry: a provider and the parameters that select the machines to join.
#[derive(Clone, PartialEq, Eq)]
pub struct CloudJoinQuery {
    provider: CloudProvider,
    parameters: BTreeMap<String, String>,
}

impl CloudJoinQuery {
    /// Returns `true` if a `retry_join` entry specifies a provider rather than an address.
    #[must_use]
    pub fn is_meant_by(text: &str) -> bool {
        text.split_whitespace()
            .any(|word| word.starts_with("provider="))
    }

    /// Parses an entry such as `provider=aws tag_key=consul tag_value=server`.
    ///
    /// Returns an error for any mistake that can be detected without calling the provider.
    pub fn parse(text: &str) -> Result<Self, CloudJoinError> {
        let mut parameters = parse_pairs(text)?;
        // Treat empty values as unset, as Consul does.
        parameters.retain(|_, value| !value.is_empty());
        let name = parameters.remove("provider").unwrap_or_default();
        let known = CloudProvider::ALL;
        let Some(provider) = known.into_iter().find(|one| one.name() == name) else {
            let known = known.map(CloudProvider::name).join(", ");
            return Err(CloudJoinError::UnknownProvider { name, known });
        };
        for (name, value) in &parameters {
            check_value(provider, name, value)?;
        }
        let query = Self {
            provider,
            parameters,
        };
        match query.missing() {
            Some(needed) => Err(CloudJoinError::Incomplete {
                provider: provider.name(),
                needed,
            }),
            None => Ok(query),
        }
    }

    #[must_use]
    pub const fn provider(&self) -> CloudProvider {
        self.provider
    }

    /// Returns the value of a parameter, or `None` if it is not set.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str)
    }

    /// Returns the value of a boolean parameter, or `default` if it is not set.
    #[must_use]
    pub fn is_on(&self, name: &str, default: bool) -> bool {
        self.get(name).and_then(parse_boolean).unwrap_or(default)
    }

    /// Returns the value of a duration parameter, or `default` if it is not set.
    #[must_use]
    pub fn period(&self, name: &str, default: Duration) -> Duration {
        let given = self.get(name).and_then(|text| duration::parse(text).ok());
        given.unwrap_or(default)
    }

    fn missing(&self) -> Option<&'static str> {
        let has = |name: &str| self.parameters.contains_key(name);
        match self.provider {
            CloudProvider::Aws if !has("tag_key") || !has("tag_value") => {
                Some("tag_key and tag_value")
            }
            CloudProvider::Aws if has("access_key_id") != has("secret_access_key") => {
                Some("both access_key_id and secret_access_key, or neither")
            }
            CloudProvider::Azure => {
                let tag = [has("tag_name"), has("tag_value")];
                let scale_set = [has("resource_group"), has("vm_scale_set")];
                let is_clear = (tag == [true; 2] && scale_set == [false; 2])
                    || (tag == [false; 2] && scale_set == [true; 2]);
                (!is_clear)
                    .then_some("either tag_name and tag_value, or resource_group and vm_scale_set")
            }
            CloudProvider::DigitalOcean if !has("tag_name") => Some("tag_name"),
            CloudProvider::Gce if has("label_key") != has("label_value") => {
                Some("both label_key and label_value, or neither")
            }
            CloudProvider::Gce if !has("tag_value") && !has("label_key") => {
                Some("tag_value, or label_key and label_value")
            }
            CloudProvider::Mdns if !has("service") => Some("service"),
            _ => None,
        }
    }
}

/// Formats the entry in `retry_join` syntax, replacing secrets with `hidden`.
impl fmt::Display for CloudJoinQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "provider={}", self.provider.name())?;
        for (name, value) in &self.parameters {
            match self.provider.parameter(name) {
                Some(Secret) => write!(f, " {name}=hidden")?,
                _ if value.contains(needs_quotes) => write!(f, " {name}={}", quoted(value))?,
                _ => write!(f, " {name}={value}")?,
            }
        }
        Ok(())
    }
}

fn needs_quotes(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | '\\' | '=')
}

/// Wraps `value` in double quotes, using the escape sequences that [`take_quoted`] accepts.
fn quoted(value: &str) -> String {
    let mut text = String::from('"');
    for c in value.chars() {
        match c {
            '"' | '\\' => text.extend(['\\', c]),
            '\n' => text.push_str("\\n"),
            '\t' => text.push_str("\\t"),
            c => text.push(c),
        }
    }
    text.push('"');
    text
}

impl fmt::Debug for CloudJoinQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CloudJoinQuery({self})")
    }
}

fn check_value(provider: CloudProvider, name: &str, value: &str) -> Result<(), CloudJoinError> {
    let Some(kind) = provider.parameter(name) else {
        let known = provider.parameters().iter().map(|(name, _)| *name);
        return Err(CloudJoinError::UnknownParameter {
            provider: provider.name(),
            name: name.to_owned(),
            known: known.collect::<Vec<_>>().join(", "),
        });
    };
    let expected = match kind {
        Boolean if parse_boolean(value).is_none() => "true or false".to_owned(),
        Period if duration::parse(value).is_err() => "a duration such as 5s".to_owned(),
        Pattern if regex::Regex::new(value).is_err() => "a regular expression".to_owned(),
        OneOf(values) if !values.contains(&value) => format!("one of: {}", values.join(", ")),
        Text | Secret | Boolean | Period | Pattern | OneOf(_) => return Ok(()),
    };
    Err(CloudJoinError::BadValue {
        name: name.to_owned(),
        value: value.to_owned(),
        expected,
    })
}

/// Parses a boolean, accepting the same strings as Go's `strconv.ParseBool`.
fn parse_boolean(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

fn parse_pairs(text: &str) -> Result<BTreeMap<String, String>, CloudJoinError> {
    let mut pairs = BTreeMap::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (key, after) = take_token(rest, "a key")?;
        let Some(after) = after.trim_start().strip_prefix('=') else {
            return Err(CloudJoinError::Syntax(format!("{key:?} has no value")));
        };
        let (value, after) = take_token(after.trim_start(), &format!("the value of {key:?}"))?;
        if !after.is_empty() && !after.starts_with(char::is_whitespace) {
            let message = format!("the value of {key:?} is not followed by a space");
            return Err(CloudJoinError::Syntax(message));
        }
        if pairs.contains_key(&key) {
            return Err(CloudJoinError::Syntax(format!("{key:?} is set twice")));
        }
        pairs.insert(key, value);
        rest = after.trim_start();
    }
    Ok(pairs)
}

/// Parses one token, which is a double-quoted string or a word that ends at whitespace or `=`. Returns the token and
/// the remaining input.
fn take_token<'t>(text: &'t str, what: &str) -> Result<(String, &'t str), CloudJoinError> {
    if let Some(quoted) = text.strip_prefix('"') {
        return take_quoted(quoted)
            .ok_or_else(|| CloudJoinError::Syntax(format!("{what} has unbalanced quotes")));
    }
    let end = text.find(|c: char| c.is_whitespace() || c == '=');
    let (word, rest) = text.split_at(end.unwrap_or(text.len()));
    if word.is_empty() {
        return Err(CloudJoinError::Syntax(format!("{what} is missing")));
    }
    Ok((word.to_owned(), rest))
}

/// Parses a quoted string. `text` starts after the opening quote. Returns `None` if the closing quote is missing or an
/// escape sequence is unknown.
fn take_quoted(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut chars = text.chars();
    loop {
        match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => value.push(match chars.next()? {
                escaped @ ('"' | '\\') => escaped,
                'n' => '\n',
                't' => '\t',
                _ => return None,
            }),
            other => value.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_values_like_go_discover() {
        for (text, name, value) in [
            ("provider=aws tag_key=a tag_value=b", "tag_key", "a"),
            ("  provider = aws  tag_key=a tag_value=b ", "tag_value", "b"),
            (
                r#"provider=aws tag_key="a \"b\\ = c" tag_value=b"#,
                "tag_key",
                r#"a "b\ = c"#,
            ),
            (
                r#""provider"="mdns" service=_weft._tcp domain="""#,
                "service",
                "_weft._tcp",
            ),
            (
                "provider=k8s label_selector=\"app=consul,component=server\"",
                "label_selector",
                "app=consul,component=server",
            ),
        ] {
            let query = CloudJoinQuery::parse(text).unwrap();
            assert_eq!(query.get(name), Some(value), "{text}");
            // The `Display` output round-trips, as long as the entry contains no secrets.
            assert_eq!(CloudJoinQuery::parse(&query.to_string()), Ok(query));
        }
    }

    #[test]
    fn errors_list_supported_providers_and_parameters() {
        for (text, expected) in [
            (
                "provider=awz a=b",
                "unknown provider \"awz\"; supported providers: aws, azure, digitalocean, gce, k8s, mdns",
            ),
            ("tag_key=a", "unknown provider \"\""),
            (
                "provider=digitalocean tag=a",
                "provider=digitalocean has no parameter \"tag\"; supported parameters: region, tag_name, api_token",
            ),
            (
                "provider=aws tag_key=a",
                "provider=aws needs tag_key and tag_value",
            ),
            (
                "provider=aws tag_key=a tag_value=b access_key_id=c",
                "needs both access_key_id and",
            ),
            (
                "provider=aws tag_key=a tag_value=b service=ecs",
                "service \"ecs\" is not one of: ec2",
            ),
            ("provider=azure tag_name=a", "needs either tag_name and"),
            (
                "provider=azure tag_name=a tag_value=b vm_scale_set=c",
                "needs either tag_name and",
            ),
            ("provider=gce", "needs tag_value, or label_key"),
            (
                "provider=gce tag_value=a zone_pattern=(",
                "is not a regular expression",
            ),
            (
                "provider=k8s host_network=maybe",
                "host_network \"maybe\" is not true or false",
            ),
            (
                "provider=mdns service=a timeout=soon",
                "timeout \"soon\" is not a duration",
            ),
            ("provider=aws tag_key", "\"tag_key\" has no value"),
            (
                "provider=aws tag_key=",
                "the value of \"tag_key\" is missing",
            ),
            ("provider=aws tag_key=a=b", "put values with spaces, \"=\""),
            ("provider=aws tag_key=\"a", "unbalanced quotes"),
            ("provider=aws provider=gce", "\"provider\" is set twice"),
        ] {
            let error = CloudJoinQuery::parse(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn secrets_are_redacted_in_output_and_errors() {
        let text = "provider=digitalocean tag_name=weft api_token=hunter2";
        let query = CloudJoinQuery::parse(text).unwrap();
        let shown = "provider=digitalocean api_token=hidden tag_name=weft";
        assert_eq!(query.to_string(), shown);
        assert!(!format!("{query:?}").contains("hunter2"));
        // An unquoted secret that contains "=" is a syntax error, and the error must not reveal the secret.
        let error =
            CloudJoinQuery::parse("provider=azure secret_access_key=hunter2==").unwrap_err();
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }
}
