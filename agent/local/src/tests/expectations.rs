//! Tests HTTP checks with an expected status and body against servers on loopback.

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use weft_config::definition::CheckStatus::{Critical, Passing};

use super::checks::{answer, run_http, target};

#[tokio::test]
async fn output_names_the_failed_condition() {
    let cut_off = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nUP".to_owned();
    let long = format!("{}UP{}", "x".repeat(5_000), "x".repeat(200_000));
    let cases = [
        (
            json!({"ExpectStatus": [401]}),
            answer("401 Unauthorized", "", ""),
            (Passing, "401 Unauthorized Output: "),
        ),
        (
            json!({"ExpectStatus": [401]}),
            answer("200 OK", "", ""),
            (
                Critical,
                "200 OK (status is not in ExpectStatus 401) Output: ",
            ),
        ),
        (
            json!({"RejectBody": "DOWN"}),
            answer("200 OK", "", "DOWN"),
            (
                Critical,
                "200 OK (body matches RejectBody \"DOWN\") Output: DOWN",
            ),
        ),
        // The match lies beyond the part of the body that is kept as output.
        (
            json!({"ExpectBody": "UP"}),
            answer("200 OK", "", &long),
            (Passing, "200 OK Output: xxxxxxxx ... (captured 8 of"),
        ),
        (
            json!({"ExpectBody": "UP"}),
            cut_off.clone(),
            (Critical, "200 OK (body ended early) Output: "),
        ),
        (
            json!({"ExpectStatus": [200]}),
            cut_off,
            (Passing, "200 OK Output: "),
        ),
    ];
    for (mut check, response, (expected, text)) in cases {
        let (address, _requests) = target(vec![response]).await;
        check["HTTP"] = json!(format!("http://{address}/"));
        let (status, output) = run_http(check, 8).await;
        assert_eq!(status, expected, "{output}");
        let start = format!("HTTP GET http://{address}/: {text}");
        assert!(output.starts_with(&start), "{output}");
    }
}

#[tokio::test]
async fn redirect_is_followed_unless_its_status_class_is_listed() {
    for (listed, line) in [("302", "302 Found"), ("204", "204 No Content")] {
        let redirect = answer("302 Found", "Location: /next\r\n", "");
        let (address, _requests) = target(vec![redirect, answer("204 No Content", "", "")]).await;
        let check = json!({"HTTP": format!("http://{address}/"), "ExpectStatus": [listed]});
        let (status, output) = run_http(check, 8).await;
        assert!(status == Passing && output.contains(line), "{output}");
    }
}

#[tokio::test]
async fn body_that_never_ends_is_critical() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert_ne!(stream.read(&mut [0; 1_024]).await.unwrap(), 0);
        stream
            .write_all(b"HTTP/1.1 200 OK\r\n\r\nUP")
            .await
            .unwrap();
        stream
    };
    let check = json!({"HTTP": url, "ExpectBody": "UP", "Timeout": "200ms"});
    let (_still_open, (status, output)) = tokio::join!(serve, run_http(check, 8));
    assert_eq!(status, Critical);
    assert!(
        output.contains("(body did not end within the timeout)"),
        "{output}"
    );
}
