//! Tests for serving the web UI.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::world::{Answer, World};
use crate::UiSettings;

/// Starts the API with the UI at `content_path`.
async fn with_ui(content_path: &str, dir: Option<PathBuf>) -> World {
    World::with(|config| {
        config.ui = Some(UiSettings {
            content_path: content_path.to_owned(),
            dir,
            dashboard_url_templates: BTreeMap::from([(
                "service".to_owned(),
                "https://graphs.example/?a='\"<b>&s={{Service.Name}}".to_owned(),
            )]),
        });
        config.allowed_hosts.push("weft.example".to_owned());
        let header = ("x-frame-options", "DENY");
        let header = (header.0.parse().unwrap(), header.1.parse().unwrap());
        config.response_headers.push(header);
    })
    .await
}

/// Extracts the settings JSON that is embedded in a page.
fn settings(page: &Answer) -> Value {
    let text = page.text();
    let (_, rest) = text.split_once(r#"<meta name="weft" content=""#).unwrap();
    let (escaped, _) = rest.split_once('"').unwrap();
    let mut plain = escaped.to_owned();
    for (entity, letter) in [
        ("&quot;", "\""),
        ("&#39;", "'"),
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&amp;", "&"),
    ] {
        plain = plain.replace(entity, letter);
    }
    serde_json::from_str(&plain).unwrap()
}

#[tokio::test]
async fn index_page_is_served_for_any_path_under_content_path() {
    let world = with_ui("/ui/", None).await;
    for path in ["/", "/ui"] {
        let answer = world.get(path).await;
        assert_eq!((answer.status, answer.header("Location")), (307, "/ui/"));
    }
    let page = world.get("/ui/").await;
    assert_eq!(page.header("Content-Type"), "text/html; charset=utf-8");
    let policy = page.header("Content-Security-Policy");
    assert!(policy.starts_with("default-src 'none'; script-src 'self';"));
    for (name, value) in [
        ("X-Content-Type-Options", "nosniff"),
        ("Referrer-Policy", "no-referrer"),
        ("Cross-Origin-Opener-Policy", "same-origin"),
        ("X-Frame-Options", "DENY"),
    ] {
        assert_eq!(page.header(name), value);
    }
    assert_eq!(
        settings(&page),
        json!({
            "contentPath": "/ui/", "datacenter": "dc1", "node": "n1", "version": env!("CARGO_PKG_VERSION"),
            "aclsEnabled": false, "openHttp": false,
            "dashboards": {"service": "https://graphs.example/?a='\"<b>&s={{Service.Name}}"}
        })
    );
    for path in [
        "/ui/dc1/services/web?filter=a",
        "/ui/dc1/kv/a//b/edit",
        "/ui/none.js",
    ] {
        assert_eq!(world.get(path).await.text(), page.text(), "{path}");
    }
    let refused = world.ask("POST /ui/", "").await;
    assert_eq!((refused.status, refused.header("Allow")), (405, "GET,HEAD"));
    assert_eq!(world.ask("HEAD /ui/", "").await.status, 200);
    assert_eq!(world.get("/v1/nothing").await.status, 404);
    world.stop().await;
}

#[tokio::test]
async fn ui_files_support_gzip_and_etag_revalidation() {
    let world = with_ui("/console/", None).await;
    let page = world.get("/console/").await;
    let plain = world.get("/console/app.js").await;
    assert_eq!(
        plain.header("Content-Type"),
        "text/javascript; charset=utf-8"
    );
    let gzip = "Accept-Encoding: gzip\r\n";
    let packed = world.send("GET /console/app.js", b"", gzip).await;
    assert_eq!(packed.header("Content-Encoding"), "gzip");
    assert!(packed.body.len() < plain.body.len());
    let mut content = Vec::new();
    let mut decoder = flate2::read::GzDecoder::new(&packed.body[..]);
    decoder.read_to_end(&mut content).unwrap();
    assert_eq!(content, plain.body);
    for (path, tag) in [
        ("/console/", page.header("Etag")),
        ("/console/app.js", plain.header("Etag")),
    ] {
        let known = format!("If-None-Match: \"other\", {tag}\r\n");
        let answer = world.send(&format!("GET {path}"), b"", &known).await;
        assert_eq!((answer.status, answer.body.len()), (304, 0), "{path}");
        assert_eq!(answer.header("Etag"), tag);
        let other = "If-None-Match: \"other\"\r\n";
        let answer = world.send(&format!("GET {path}"), b"", other).await;
        assert_eq!(answer.status, 200);
    }
    world.stop().await;
}

#[tokio::test]
async fn other_sites_can_link_to_ui_but_not_embed_it() {
    let world = with_ui("/ui/", None).await;
    let link =
        "Sec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: navigate\r\nSec-Fetch-Dest: document\r\n";
    let script =
        "Sec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: no-cors\r\nSec-Fetch-Dest: script\r\n";
    let frame = link.replace("document", "iframe");
    let own = "Sec-Fetch-Site: same-origin\r\n";
    for (request, headers, status) in [
        ("GET /ui/", link, 200),
        ("GET /ui/", frame.as_str(), 403),
        ("GET /ui/app.js", script, 403),
        ("GET /ui/app.js", own, 200),
        ("GET http://weft.example/ui/app.js", own, 200),
        ("GET http://evil.example/ui/", "", 403),
    ] {
        let answer = world.send(request, b"", headers).await;
        assert_eq!(answer.status, status, "{request} {headers}");
    }
    // API requests from the UI page itself are same-origin, so they are allowed.
    let page = format!("{own}Origin: http://weft.example\r\n");
    let written = world.send("PUT http://weft.example/v1/kv/a", b"1", &page);
    assert_eq!(written.await.text(), "true");
    world.stop().await;
}

#[tokio::test]
async fn custom_ui_directory_replaces_built_in_files() {
    let place = tempfile::tempdir().unwrap();
    let dir = place.path().join("pages");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(place.path().join("secret.txt"), "secret").unwrap();
    let world = with_ui("/", Some(dir.clone())).await;
    let missing = world.get("/").await;
    assert_eq!(
        (missing.status, missing.header("X-Weft-Reason")),
        (404, "ui.dir")
    );
    std::fs::write(
        dir.join("index.html"),
        r#"<meta name="weft" content="__WEFT_SETTINGS__">"#,
    )
    .unwrap();
    std::fs::write(dir.join("own.css"), "a{}").unwrap();
    let page = world.get("/").await;
    assert_eq!(settings(&page)["contentPath"], "/");
    let file = world.get("/own.css").await;
    assert_eq!(
        (file.text().as_str(), file.header("Content-Type")),
        ("a{}", "text/css; charset=utf-8")
    );
    for path in ["/../secret.txt", "/%2e%2e/secret.txt", "/..%2Fsecret.txt"] {
        assert_eq!(world.get(path).await.text(), page.text(), "{path}");
    }
    // The API is still reachable when the UI is served at `/`.
    assert_eq!(world.get("/v1/status/leader").await.status, 200);
    assert_eq!(world.get("/v1/nothing").await.status, 404);
    assert_eq!(world.get("//v1/status/leader").await.status, 301);
    world.stop().await;
}

#[tokio::test]
async fn disabled_ui_error_names_setting_to_enable() {
    let world = World::start().await;
    let answer = world.get("/ui/dc1/services").await;
    assert_eq!(
        (answer.status, answer.header("X-Weft-Reason")),
        (404, "ui.disabled")
    );
    assert!(answer.text().contains("ui_config.enabled = true"));
    assert_eq!(world.get("/").await.text(), "Weft Agent");
    world.stop().await;
}
