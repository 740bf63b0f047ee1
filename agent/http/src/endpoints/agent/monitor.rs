//! Handler for `/v1/agent/monitor`, which streams the agent's log.
//!
//! It parses the requested level and closes the stream on shutdown. Log lines arrive already formatted.
//!
//! See the Consul HTTP API docs, "Stream Logs".

use tokio::sync::mpsc;

use crate::LogStreamLevel;
use crate::config::LogLines;
use crate::request::call::{ApiCall, parse_bool};
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(crate) async fn stream(call: ApiCall) -> Result<ApiReply, ApiError> {
    let requested = call.query.get("loglevel").filter(|text| !text.is_empty());
    let level = level(requested.unwrap_or("info")).ok_or_else(|| {
        let text = format!("Unknown log level: {}", requested.unwrap_or_default());
        ApiError::bad_request("agent.monitor.level", text)
    })?;
    let json = match call.query.get("logjson") {
        None => false,
        Some("") => true,
        Some(text) => parse_bool(text).ok_or_else(|| {
            ApiError::bad_request("agent.monitor.json", "Invalid value for ?logjson")
        })?,
    };
    let lines = call
        .api
        .deps
        .control
        .monitor(level, json)
        .map_err(|text| ApiError::too_many("agent.monitor.too_many", text))?;
    let stopping = call.api.stopping.clone();
    Ok(call.stream(
        "text/plain; charset=utf-8",
        forward_until(lines, stopping.cancelled_owned()),
    ))
}

/// Forwards log lines until `stop` completes, so that an open stream does not delay shutdown.
fn forward_until(mut lines: LogLines, stop: impl Future<Output = ()> + Send + 'static) -> LogLines {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut stop = std::pin::pin!(stop);
        loop {
            let line = tokio::select! {
                biased;
                () = &mut stop => return,
                () = sender.closed() => return,
                line = lines.recv() => line,
            };
            let Some(line) = line else { return };
            // Also watch for shutdown while sending, because the client may have stopped reading.
            tokio::select! {
                biased;
                () = &mut stop => return,
                sent = sender.send(line) => if sent.is_err() { return },
            }
        }
    });
    receiver
}

/// Parses a Consul log level name, ignoring case.
fn level(text: &str) -> Option<LogStreamLevel> {
    Some(match text.to_ascii_lowercase().as_str() {
        "trace" => LogStreamLevel::Trace,
        "debug" => LogStreamLevel::Debug,
        "info" => LogStreamLevel::Info,
        "warn" => LogStreamLevel::Warn,
        "err" | "error" => LogStreamLevel::Error,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consul_log_levels_are_parsed_case_insensitively() {
        assert_eq!(level("ERR"), Some(LogStreamLevel::Error));
        assert_eq!(level("Debug"), Some(LogStreamLevel::Debug));
        assert_eq!(level("loud"), None);
    }

    #[tokio::test]
    async fn log_stream_closes_on_shutdown_or_client_disconnect() {
        let (sender, lines) = mpsc::channel(4);
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let mut seen = forward_until(lines, async move {
            // Ignore the result: the stream should close whether the sender fires or is dropped.
            let _ = stopped.await;
        });
        sender.send(Ok("one\n".into())).await.unwrap();
        assert_eq!(seen.recv().await.unwrap().unwrap(), "one\n");
        stop.send(()).unwrap();
        assert!(seen.recv().await.is_none());

        // Shutdown must also close the stream when the client is not reading and the response buffer is full.
        let (sender, lines) = mpsc::channel(4);
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let _unread = forward_until(lines, async move {
            let _ = stopped.await;
        });
        for _ in 0..6 {
            sender.send(Ok("line\n".into())).await.unwrap();
        }
        stop.send(()).unwrap();
        sender.closed().await;

        let (sender, lines) = mpsc::channel(4);
        drop(forward_until(lines, std::future::pending()));
        sender.closed().await;
    }
}
