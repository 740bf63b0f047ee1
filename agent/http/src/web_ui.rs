//! Serves the web UI under its content path (`/ui/`).
//!
//! Files are built in or read from `ui_config.dir`. This module injects the settings into the index page, and sets
//! security headers against framing and script injection. The UI fetches its data through the same API as every other
//! client.
//!
//! See Content Security Policy Level 3 (W3C), RFC 9110 §8.8.3 and §13.1.2 (entity tags), and RFC 1952 §2.3.1.

use std::path::{Component, Path};

use bytes::Bytes;
use flate2::Crc;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, ETAG, HeaderMap, HeaderName, HeaderValue,
    IF_NONE_MATCH, LOCATION, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{Method, StatusCode};
use weft_proto::json::JsonWriter;

use super::api::HttpApi;
use super::config::{ListenAddress, UiSettings};
use super::router::ConnectionSource;
use crate::request::error::ApiError;
use crate::request::query::percent_decode;
use crate::request::reply::{ApiReply, unpack};
use crate::request::request_checks::HeadSummary;

/// A file of the built-in UI.
struct EmbeddedFile {
    /// Path relative to the content path.
    name: &'static str,
    gzip: &'static [u8],
}

static FILES: &[EmbeddedFile] = include!(concat!(env!("OUT_DIR"), "/web_ui.rs"));

/// File name of the index page. Paths that match no file are client-side routes, so they are also served this page.
const INDEX: &str = "index.html";
/// Prefix of asset URLs in the index page. The `/ui/` part is replaced with the configured content path.
const DEFAULT_PATH_MARK: &str = "=\"/ui/";
/// Placeholder for the settings in the index page.
const SETTINGS_MARK: &str = "__WEFT_SETTINGS__";
/// Maximum size of a file in `ui_config.dir`.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Content security policy that allows only same-origin scripts and connections, and forbids framing.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";
const SECURITY_HEADERS: [(HeaderName, &str); 4] = [
    (CONTENT_SECURITY_POLICY, POLICY),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "no-referrer"),
    (
        HeaderName::from_static("cross-origin-opener-policy"),
        "same-origin",
    ),
];

/// Content of a UI file.
enum UiContent {
    /// Compressed at build time.
    Packed(&'static [u8]),
    Plain(Bytes),
}

impl HttpApi {
    /// Handles a request for the web UI. Returns `None` if the path does not belong to the UI.
    pub(super) async fn web_ui(
        &self,
        head: &Parts,
        summary: HeadSummary,
        source: ConnectionSource,
    ) -> Result<Option<ApiReply>, ApiError> {
        let path = head.uri.path();
        let Some(ui) = &self.config.ui else {
            return if path == "/ui" || path.starts_with("/ui/") {
                Err(disabled())
            } else {
                Ok(None)
            };
        };
        let base = ui.content_path.as_str();
        // API paths take precedence even if the content path is `/`. This includes paths that start with `//`, which
        // some API clients send.
        let is_api = path == "/v1" || path.starts_with("/v1/") || path.starts_with("//");
        let Some(file) = path.strip_prefix(base).filter(|_| !is_api) else {
            let should_redirect = path == "/" || base.strip_suffix('/') == Some(path);
            let reads = matches!(head.method, Method::GET | Method::HEAD);
            return Ok((should_redirect && reads).then(|| redirect(base)).flatten());
        };
        self.check_web_page(head, summary, source)?;
        self.check_not_blocked(path)?;
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return Err(ApiError::method(&head.method, "GET,HEAD"));
        }
        let (name, content) = match &ui.dir {
            None => embedded(file),
            Some(dir) => from_directory(dir, file).await?,
        };
        let content = if name == INDEX {
            UiContent::Plain(self.fill_in_settings(ui, content))
        } else {
            content
        };
        Ok(Some(respond(&head.headers, &name, content)))
    }

    /// Returns the index page with this agent's settings filled in.
    fn fill_in_settings(&self, ui: &UiSettings, page: UiContent) -> Bytes {
        let page = match page {
            UiContent::Packed(gzip) => unpack(gzip),
            UiContent::Plain(page) => page,
        };
        let settings = attribute_text(&self.ui_settings(ui));
        // The content path needs no HTML escaping, because configuration validation rejects special characters.
        let own_path = format!("=\"{}", ui.content_path);
        String::from_utf8_lossy(&page)
            .replace(DEFAULT_PATH_MARK, &own_path)
            .replace(SETTINGS_MARK, &settings)
            .into()
    }

    /// Returns the settings that the UI needs before its first request, as JSON.
    fn ui_settings(&self, ui: &UiSettings) -> String {
        let info = &self.deps.info;
        let access = &self.deps.access;
        let is_open = !access.is_enabled() || access.defaults().allow;
        let mut json = JsonWriter::with_capacity(256);
        json.object(|json| {
            json.key("contentPath").string(&ui.content_path);
            json.key("datacenter").string(&info.datacenter);
            json.key("node").string(&info.node_name);
            json.key("version").string(env!("CARGO_PKG_VERSION"));
            json.key("aclsEnabled").boolean(access.is_enabled());
            // `openHttp` is true if anyone on the network has unauthenticated write access.
            json.key("openHttp")
                .boolean(is_open && self.config.addresses.iter().any(is_in_clear_text));
            json.key("dashboards")
                .string_map(&ui.dashboard_url_templates);
        });
        String::from_utf8(json.into_bytes()).unwrap_or_default()
    }
}

/// Returns `true` if other machines can connect to the listener without TLS.
fn is_in_clear_text(listener: &ListenAddress) -> bool {
    let address = match listener {
        ListenAddress::Tcp(address) => Some(*address),
        ListenAddress::InheritedTcp { socket, tls: None } => socket.local_addr().ok(),
        _ => None,
    };
    address.is_some_and(|address| !address.ip().to_canonical().is_loopback())
}

fn disabled() -> ApiError {
    let text = "The web UI of this agent is disabled. To enable it, start the agent with -ui, or set ui_config.enabled = true in its configuration";
    ApiError::not_found("ui.disabled", text)
}

/// Redirects to the content path. The redirect is temporary so that browsers do not cache it, because the content path
/// may change.
fn redirect(base: &str) -> Option<ApiReply> {
    let target = HeaderValue::from_str(base).ok()?;
    let reply = ApiReply::empty().status(StatusCode::TEMPORARY_REDIRECT);
    Some(reply.with(LOCATION, target))
}

/// Returns the built-in file with this name, falling back to the index page.
fn embedded(file: &str) -> (String, UiContent) {
    let find = |name: &str| FILES.iter().find(|known| known.name == name);
    let found = find(file).or_else(|| find(INDEX));
    let found = found.expect("the build script refuses a UI without a page");
    (found.name.to_owned(), UiContent::Packed(found.gzip))
}

/// Reads `file` from `dir`, falling back to the index page. `file` is still percent-encoded.
async fn from_directory(dir: &Path, file: &str) -> Result<(String, UiContent), ApiError> {
    let name = percent_decode(file.as_bytes()).unwrap_or_default();
    let name = String::from_utf8(name.into_owned()).unwrap_or_default();
    let dir = dir.to_owned();
    let shown = dir.display().to_string();
    let read = move || match read_below(&dir, &name)? {
        Some(content) => Ok(Some((name, content))),
        None => read_below(&dir, INDEX).map(|page| page.map(|page| (INDEX.to_owned(), page))),
    };
    // Read on a blocking thread, because the files may be on a slow disk.
    let found = tokio::task::spawn_blocking(read).await;
    let found = found.unwrap_or_else(|error| Err(std::io::Error::other(error)));
    match found {
        Ok(Some((name, content))) => Ok((name, UiContent::Plain(content.into()))),
        Ok(None) => {
            let text = format!("ui_config.dir {shown} has no {INDEX}");
            Err(ApiError::not_found("ui.dir", text))
        }
        Err(error) => {
            let text = format!("cannot read from ui_config.dir {shown}: {error}");
            Err(ApiError::internal("ui.dir", text))
        }
    }
}

/// Reads a file from `dir`. Returns `None` if the file does not exist or resolves to a path outside `dir`.
fn read_below(dir: &Path, name: &str) -> std::io::Result<Option<Vec<u8>>> {
    let root = dir.canonicalize()?;
    let mut parts = Path::new(name).components();
    if !parts.all(|part| matches!(part, Component::Normal(_))) {
        return Ok(None);
    }
    // Canonicalize the path, because a symbolic link may point outside the directory.
    let path = root.join(name).canonicalize();
    let Some(path) = path.ok().filter(|path| path.starts_with(&root)) else {
        return Ok(None);
    };
    let file = path.metadata()?;
    if !file.is_file() {
        return Ok(None);
    }
    if file.len() > FILE_BYTES_MAX {
        let text = format!("{name} has more than {FILE_BYTES_MAX} bytes");
        return Err(std::io::Error::other(text));
    }
    std::fs::read(path).map(Some)
}

/// Builds the response for a file, or a 304 response if the client's cached copy is current.
fn respond(headers: &HeaderMap, name: &str, content: UiContent) -> ApiReply {
    let tag = entity_tag(&content);
    let reply = match content {
        _ if matches_if_none_match(headers, &tag) => {
            ApiReply::empty().status(StatusCode::NOT_MODIFIED)
        }
        UiContent::Packed(gzip) => ApiReply::packed(content_type(name), gzip),
        UiContent::Plain(body) => ApiReply::bytes(content_type(name), body),
    };
    let reply = SECURITY_HEADERS
        .into_iter()
        .fold(reply, |reply, (name, value)| {
            reply.with(name, HeaderValue::from_static(value))
        });
    // Require revalidation, because file names do not change between versions.
    let reply = reply.with(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    match HeaderValue::from_str(&tag) {
        Ok(tag) => reply.with(ETAG, tag),
        Err(_) => reply,
    }
}

/// Builds an entity tag from the checksum and size of the content. The tag is weak, because it is the same with and
/// without compression.
fn entity_tag(content: &UiContent) -> String {
    let (sum, size) = match content {
        // The gzip trailer contains the CRC-32 and the size of the uncompressed content.
        UiContent::Packed(gzip) => match gzip.last_chunk::<8>() {
            Some([a, b, c, d, e, f, g, h]) => (
                u32::from_le_bytes([*a, *b, *c, *d]),
                u32::from_le_bytes([*e, *f, *g, *h]),
            ),
            None => (0, 0),
        },
        UiContent::Plain(body) => {
            let mut crc = Crc::new();
            crc.update(body);
            (crc.sum(), crc.amount())
        }
    };
    format!("W/\"{sum:08x}-{size:x}\"")
}

/// Returns `true` if the `If-None-Match` header matches `tag`.
fn matches_if_none_match(headers: &HeaderMap, tag: &str) -> bool {
    let known = headers.get_all(IF_NONE_MATCH).iter();
    let known = known.filter_map(|value| value.to_str().ok());
    let strong = |tag: &str| tag.trim().trim_start_matches("W/").to_owned();
    known
        .flat_map(|tags| tags.split(','))
        .any(|known| known.trim() == "*" || strong(known) == strong(tag))
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map(|(_, extension)| extension) {
        Some("html") => "text/html; charset=utf-8",
        Some("js" | "mjs") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        Some("ico") => "image/x-icon",
        Some("json" | "map") => "application/json",
        Some("woff2") => "font/woff2",
        Some("txt") | None => "text/plain; charset=utf-8",
        Some(_) => "application/octet-stream",
    }
}

/// Escapes a string for use in a quoted HTML attribute.
fn attribute_text(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len() + text.len() / 2);
    for letter in text.chars() {
        match letter {
            '&' => escaped.push_str("&amp;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            other => escaped.push(other),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_outside_ui_directory_are_not_read() {
        let place = tempfile::tempdir().unwrap();
        let dir = place.path().join("pages");
        std::fs::create_dir_all(dir.join("img")).unwrap();
        std::fs::write(dir.join("img/a b.png"), "picture").unwrap();
        std::fs::write(place.path().join("secret"), "secret").unwrap();
        weft_base::platform::create_symlink(&place.path().join("secret"), &dir.join("link"))
            .unwrap();
        weft_base::platform::create_symlink("img/a b.png".as_ref(), &dir.join("inside")).unwrap();
        let read = |name: &str| {
            let found = read_below(&dir, name).unwrap();
            found.map(|content| String::from_utf8(content).unwrap())
        };
        for name in ["img/a b.png", "inside"] {
            assert_eq!(read(name).as_deref(), Some("picture"), "{name}");
        }
        let absolute = place.path().join("secret").display().to_string();
        for name in [
            "../secret",
            "img/../../secret",
            "/secret",
            absolute.as_str(),
            "link",
            "img",
            "none",
            "a\0b",
            "",
        ] {
            assert_eq!(read(name), None, "{name}");
        }
        assert!(read_below(&place.path().join("none"), "a").is_err());
    }

    #[test]
    fn etag_is_identical_for_compressed_and_uncompressed_file() {
        for file in FILES {
            let plain = UiContent::Plain(unpack(file.gzip));
            let packed = UiContent::Packed(file.gzip);
            assert_eq!(entity_tag(&plain), entity_tag(&packed), "{}", file.name);
        }
    }

    #[test]
    fn index_page_contains_settings_placeholder() {
        let (_, UiContent::Packed(page)) = embedded(INDEX) else {
            panic!("built-in files are compressed");
        };
        let page = String::from_utf8(unpack(page).to_vec()).unwrap();
        let place = format!(r#"<meta name="weft" content="{SETTINGS_MARK}""#);
        assert!(page.contains(&place), "{page}");
    }

    #[test]
    fn attribute_text_escapes_html_special_characters() {
        assert_eq!(
            attribute_text(r#"{"a":"<b> & 'c'"}"#),
            "{&quot;a&quot;:&quot;&lt;b&gt; &amp; &#39;c&#39;&quot;}"
        );
    }
}
