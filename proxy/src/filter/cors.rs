//! Cross-origin resource sharing (CORS).
//!
//! Decides which origins are allowed and generates the CORS response headers. Requests other than preflights are never
//! rejected: without the CORS headers, the browser itself hides the response from the page.
//!
//! See "CORS protocol" in the Fetch standard, and `HTTPCORSFilter` in the Kubernetes Gateway API.

use weft_catalog::config_entry::filters::CorsPolicy;

use super::headers::HeaderChanges;

/// Preflight header that contains the method of the actual request.
pub const REQUEST_METHOD: &str = "access-control-request-method";
/// Preflight header that lists the headers of the actual request.
pub const REQUEST_HEADERS: &str = "access-control-request-headers";
const ALLOW_ORIGIN: &str = "access-control-allow-origin";
const ALLOW_CREDENTIALS: &str = "access-control-allow-credentials";
const EXPOSE_HEADERS: &str = "access-control-expose-headers";
/// Default `MaxAge`: the number of seconds for which a preflight response may be cached.
const MAX_AGE: u32 = 5;

/// The CORS policy of a route.
#[derive(Debug)]
pub struct CorsFilter(CorsPolicy);

impl CorsFilter {
    #[must_use]
    pub fn new(policy: &CorsPolicy) -> Self {
        Self(policy.clone())
    }

    /// Returns `true` if pages from `origin` are allowed to read responses.
    #[must_use]
    pub fn allows(&self, origin: &str) -> bool {
        let origin = without_default_port(origin);
        self.0
            .allow_origins
            .iter()
            .any(|allowed| matches(without_default_port(allowed), origin))
    }

    /// Adds the CORS headers required on every response, and removes the corresponding headers set by the application.
    pub fn add_response_headers(&self, origin: Option<&str>, changes: &mut HeaderChanges) {
        changes
            .remove
            .extend([ALLOW_ORIGIN, ALLOW_CREDENTIALS, EXPOSE_HEADERS].map(str::to_owned));
        // `Vary: origin` prevents caches from serving one origin's response to a different origin.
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

    /// Returns the additional response headers for a preflight request with the given requested `method` and `headers`.
    #[must_use]
    pub fn preflight_headers(&self, method: &str, headers: &str) -> Vec<(String, String)> {
        // Echo the requested value instead of `*`, because browsers treat `*` as a literal name in requests with
        // credentials.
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

/// Returns `true` if `origin` matches the pattern `allowed`. A wildcard matches one or more hostname labels.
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
    fn origin_must_match_scheme_host_and_port() {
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
