//! Invokes watch handlers, which are either commands or HTTP requests.
//!
//! For commands, this module sets up stdin and the environment, enforces a timeout and captures the output. The caller
//! decides whether the watched data has changed.
//!
//! See the Consul docs, "Watches", section "Handlers".

use std::time::Duration;

use weft_config::definition::{CheckStatus, HttpCheck};
use weft_config::watch::WatchHandler;
use weft_config::watch::WatchUpdate;
use weft_local::{CheckConnector, ProcessOutcome, ProcessSpec, http_exchange, run_process};

/// Maximum bytes of a handler's output to keep for the log.
const OUTPUT_MAX_BYTES: usize = 4_096;
/// Timeout for a handler command, after which the command is assumed to be stuck and is killed.
pub(super) const SCRIPT_LIMIT: Duration = Duration::from_secs(60 * 60);

/// Returns the handler's type as a metric label.
pub(super) const fn kind(handler: &WatchHandler) -> &'static str {
    match handler {
        WatchHandler::Script(_) => "script",
        WatchHandler::Http(_) => "http",
    }
}

/// Invokes the handler and returns its output.
///
/// If the handler fails, the error contains the reason and the handler's output.
pub(super) async fn call(handler: &WatchHandler, update: &WatchUpdate) -> Result<String, String> {
    match handler {
        WatchHandler::Script(args) => script(args, update).await,
        WatchHandler::Http(request) => post(request, update).await,
    }
}

async fn script(args: &[String], update: &WatchUpdate) -> Result<String, String> {
    let index = update.index.to_string();
    let job = ProcessSpec {
        args,
        stdin: Some(format!("{}\n", update.json).into()),
        env: &[("CONSUL_INDEX", &index), ("WEFT_INDEX", &index)],
        limit: SCRIPT_LIMIT,
        output_max: OUTPUT_MAX_BYTES,
    };
    match run_process(job, ()).await {
        ProcessOutcome::Exited(Some(0), output) => Ok(output.text()),
        ProcessOutcome::Exited(Some(code), output) => {
            Err(format!("exit code {code}: {}", output.text()))
        }
        ProcessOutcome::Exited(None, output) => Err(output.text()),
        ProcessOutcome::TimedOut(output) => {
            let limit = weft_proto::duration::format(SCRIPT_LIMIT);
            Err(format!("killed after {limit}: {}", output.text()))
        }
        ProcessOutcome::TooMuchOutput(output) => Err(format!(
            "killed, it wrote too much output: {}",
            output.text()
        )),
        ProcessOutcome::NotStarted(error) => Err(format!("cannot run {:?}: {error}", args[0])),
    }
}

async fn post(request: &HttpCheck, update: &WatchUpdate) -> Result<String, String> {
    let mut request = request.clone();
    for (name, value) in [
        ("Content-Type", "application/json"),
        ("User-Agent", "Consul Watch"),
        ("X-Consul-Index", &update.index.to_string()),
    ] {
        let given = request
            .header
            .keys()
            .any(|key| key.eq_ignore_ascii_case(name));
        if !given {
            request
                .header
                .insert(name.to_owned(), vec![value.to_owned()]);
        }
    }
    request.body = update.json.to_string();
    // The address is trusted, because it is from the agent's configuration file.
    let reach = CheckConnector {
        link_local: true,
        ..CheckConnector::default()
    };
    let limit = request.schedule.timeout;
    let sending = http_exchange(&request, OUTPUT_MAX_BYTES, &reach);
    match tokio::time::timeout(limit, sending).await {
        Ok((CheckStatus::Passing, text)) => Ok(text),
        Ok((_, text)) => Err(text),
        Err(_) => Err(format!(
            "no response within {}",
            weft_proto::duration::format(limit)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update() -> WatchUpdate {
        WatchUpdate {
            index: 7,
            json: r#"[{"Node":"a"}]"#.into(),
        }
    }

    fn shell(line: &str) -> WatchHandler {
        WatchHandler::Script(["/bin/sh", "-c", line].map(str::to_owned).to_vec())
    }

    #[tokio::test]
    async fn script_handler_receives_data_and_index() {
        let printed = call(&shell("cat; echo $CONSUL_INDEX"), &update()).await;
        assert_eq!(printed.as_deref(), Ok("[{\"Node\":\"a\"}]\n7\n"));
        // A command that ignores stdin must not fail, regardless of the input size.
        let large = WatchUpdate {
            json: "x".repeat(1 << 20).into(),
            ..update()
        };
        assert_eq!(call(&shell("true"), &large).await.as_deref(), Ok(""));
        let failed = call(&shell("echo no; exit 3"), &update()).await;
        assert_eq!(failed.unwrap_err(), "exit code 3: no\n");
        let missing = WatchHandler::Script(vec!["/does/not/exist".into()]);
        let missing = call(&missing, &update()).await;
        assert!(missing.unwrap_err().starts_with("cannot run"));
    }

    #[tokio::test]
    async fn long_handler_output_is_truncated() {
        let printed = call(&shell("yes | head -c 100000"), &update())
            .await
            .unwrap();
        assert!(
            printed.len() < OUTPUT_MAX_BYTES + 100
                && printed.starts_with("Captured 4096 of 100000")
        );
    }

    #[tokio::test]
    async fn http_handler_receives_data_and_index() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let serving = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut seen = Vec::new();
            while !seen.ends_with(b"]") {
                stream.read_buf(&mut seen).await.unwrap();
            }
            let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\nfine";
            stream.write_all(answer).await.unwrap();
            String::from_utf8(seen).unwrap().to_ascii_lowercase()
        });
        let config = serde_json::json!({
            "type": "nodes", "handler_type": "http",
            "http_handler_config": {"path": format!("http://{address}/hook")}
        });
        let definition = weft_config::watch::WatchDefinition::parse(&config).unwrap();
        assert!(
            call(&definition.handler, &update())
                .await
                .unwrap()
                .ends_with("fine")
        );
        let seen = serving.await.unwrap();
        assert!(seen.starts_with("post /hook http/1.1\r\n"), "{seen}");
        for expected in [
            "x-consul-index: 7\r\n",
            "content-type: application/json\r\n",
            "[{\"node\":\"a\"}]",
        ] {
            assert!(seen.contains(expected), "{expected} in {seen}");
        }
    }
}
