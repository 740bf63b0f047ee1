//! Cross-origin requests of browsers.
//!
//! Owns: which origins are allowed, and the headers that say so.
//! Never: refuses a request that is no preflight. Without these headers, the browser keeps the response from the page.
//! Source: the Fetch standard, "CORS protocol"; Kubernetes Gateway API, `HTTPCORSFilter`.

use weft_catalog::config_entry::filters::CorsPolicy;

use super::headers::HeaderChanges;

/// Header with the method that a preflight request asks about.
pub const REQUEST_METHOD: &str = "access-control-request-method";
/// Header with the headers that a preflight request asks about.
pub const REQUEST_HEADERS: &str = "access-control-request-headers";
const ALLOW_ORIGIN: &str = "access-control-allow-origin";
const ALLOW_CREDENTIALS: &str = "access-control-allow-credentials";
const EXPOSE_HEADERS: &str = "access-control-expose-headers";
/// Default of `MaxAge`: seconds for which the response to a preflight request may be cached.
const MAX_AGE: u32 = 5;

/// The CORS policy of a route.
#[derive(Debug)]
pub struct CorsFilter(CorsPolicy);

impl CorsFilter {
    #[must_use]
    pub fn new(policy: &CorsPolicy) -> Self {
        Self(policy.clone())
    }

    /// Whether pages of `origin` may read responses.
    #[must_use]
    pub fn allows(&self, origin: &str) -> bool {
        let origin = without_default_port(origin);
        self.0
            .allow_origins
            .iter()
            .any(|allowed| matches(without_default_port(allowed), origin))
    }

    /// Adds what each response needs. The application's own headers of this kind never pass.
    pub fn add_response_headers(&self, origin: Option<&str>, changes: &mut HeaderChanges) {
        changes
            .remove
            .extend([ALLOW_ORIGIN, ALLOW_CREDENTIALS, EXPOSE_HEADERS].map(str::to_owned));
        // Otherwise a cache would serve one origin's response to another.
        changes.add.push(header("vary", "origin"));
        let Some(origin) = origin.filter(|origin| self.allows(origin)) else {
            return;
        };
        changes.set.retain(|(name, _)| name != ALLOW_ORIGIN);
        changes.set.push(header(ALLOW_ORIGIN, origin));
        if self.0.allow_credentials {
            changes.set.push(header(ALLOW_CREDENTIALS, "true"));
        }
        if !self.0.expose_headers.is_empty() {
            changes
                .set
                .push(header(EXPOSE_HEADERS, &self.0.expose_headers.join(", ")));
        }
    }

    /// The further headers of the answer to a preflight request that asks about this method and these headers.
    #[must_use]
    pub fn preflight_headers(&self, method: &str, headers: &str) -> Vec<(String, String)> {
        // With credentials, browsers take `*` for a name.
        let list = |allowed: &[String], requested: &str| {
            if allowed.iter().any(|one| one == "*") {
                requested.to_owned()
            } else {
                allowed.join(", ")
            }
        };
        let mut all = vec![
            header(
                "access-control-allow-methods",
                &list(&self.0.allow_methods, method),
            ),
            header(
                "access-control-allow-headers",
                &list(&self.0.allow_headers, headers),
            ),
            header(
                "access-control-max-age",
                &self.0.max_age.unwrap_or(MAX_AGE).to_string(),
            ),
            header("vary", &format!("{REQUEST_METHOD}, {REQUEST_HEADERS}")),
        ];
        all.retain(|(_, value)| !value.is_empty());
        all
    }
}

/// A wildcard stands for one or more labels of the host.
fn matches(allowed: &str, origin: &str) -> bool {
    if allowed == "*" {
        return true;
    }
    let allowed = allowed.to_ascii_lowercase();
    let origin = origin.to_ascii_lowercase();
    let Some((before, after)) = allowed.split_once('*') else {
        return allowed == origin;
    };
    let labels = origin
        .strip_prefix(before)
        .and_then(|rest| rest.strip_suffix(after));
    labels.is_some_and(|labels| {
        !labels.is_empty()
            && labels
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
    })
}

fn without_default_port(origin: &str) -> &str {
    let port = if origin.starts_with("https:") {
        ":443"
    } else {
        ":80"
    };
    origin.strip_suffix(port).unwrap_or(origin)
}

fn header(name: &str, value: &str) -> (String, String) {
    (name.to_owned(), value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_needs_the_same_scheme_host_and_port() {
        let cors = CorsFilter::new(&CorsPolicy {
            allow_origins: ["https://shop.example:443", "https://*.cdn.example"]
                .map(str::to_owned)
                .into(),
            ..CorsPolicy::default()
        });
        for (origin, expected) in [
            ("https://shop.example", true),
            ("https://SHOP.example", true),
            ("https://a.b.cdn.example", true),
            ("http://shop.example", false),
            ("https://shop.example:8443", false),
            ("https://shop.example.other.example", false),
            ("https://cdn.example", false),
            ("https://othercdn.example", false),
            ("https://other.example/.cdn.example", false),
            ("null", false),
        ] {
            assert_eq!(cors.allows(origin), expected, "{origin}");
        }
    }
}
