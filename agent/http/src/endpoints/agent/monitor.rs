//! `/v1/agent/monitor`: streams the log.
//!
//! Owns: the requested level, and the end of the stream when the agent stops.
//! Never: formats a line.
//! Source: Consul HTTP API, "Stream Logs".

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

/// Forwards the lines until the agent stops: an endless response would delay the shutdown.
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
            // A client that does not read must not delay the shutdown either.
            tokio::select! {
                biased;
                () = &mut stop => return,
                sent = sender.send(line) => if sent.is_err() { return },
            }
        }
    });
    receiver
}

/// Parses Consul's names of the levels, in any case.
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
    fn levels_are_consuls() {
        assert_eq!(level("ERR"), Some(LogStreamLevel::Error));
        assert_eq!(level("Debug"), Some(LogStreamLevel::Debug));
        assert_eq!(level("loud"), None);
    }

    #[tokio::test]
    async fn the_stream_ends_with_the_agent_and_with_the_reader() {
        let (sender, lines) = mpsc::channel(4);
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let mut seen = forward_until(lines, async move {
            // A value and a dropped sender both end the stream.
            let _ = stopped.await;
        });
        sender.send(Ok("one\n".into())).await.unwrap();
        assert_eq!(seen.recv().await.unwrap().unwrap(), "one\n");
        stop.send(()).unwrap();
        assert!(seen.recv().await.is_none());

        // The client does not read, and the buffer of the response is full.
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
