//! Runs a Docker check.
//!
//! Executes a command in a container with three requests to the engine's Unix socket, and decodes the output stream. It
//! never connects to an engine over the network, and never starts, stops or modifies a container.
//!
//! See the Docker Engine API, "Exec".

use std::path::{Path, PathBuf};

use http::header::{CONTENT_TYPE, HOST, HeaderValue};
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Bytes, Incoming};
use serde_json::{Value, json};
use weft_base::platform::async_unix::UnixStream;
use weft_config::definition::CheckStatus;
use weft_config::definition::DockerCheck;

use super::output_tail::OutputTail;
use super::script::{status_of_exit_code, too_much_output_message};

/// The engine's socket if `DOCKER_HOST` is not set.
const SOCKET_DEFAULT: &str = "/var/run/docker.sock";
/// Maximum size of a JSON response from the engine.
const RESPONSE_MAX_BYTES: usize = 1024 * 1024;

/// Executes the command in the container. `docker_host` is the value of `DOCKER_HOST`, or empty if unset.
///
/// The caller cancels this future when the check times out. The engine cannot kill a command, so a stuck command keeps
/// running in its container.
pub(crate) async fn run(
    check: &DockerCheck,
    docker_host: &str,
    output_max: usize,
) -> (CheckStatus, String) {
    match execute(check, docker_host, output_max).await {
        Ok(result) => result,
        Err(error) => (
            CheckStatus::Critical,
            format!("docker exec in {}: {error}", check.container),
        ),
    }
}

async fn execute(
    check: &DockerCheck,
    docker_host: &str,
    output_max: usize,
) -> Result<(CheckStatus, String), String> {
    let socket = socket(docker_host)?;
    let command = json!({
        "AttachStdin": false, "AttachStdout": true, "AttachStderr": true, "Tty": false,
        "Cmd": check.args,
    });
    let path = format!("/containers/{}/exec", check.container);
    let created = answer(send(&socket, Method::POST, &path, &command).await?).await?;
    let id = created["Id"].as_str().unwrap_or_default();
    if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err("the engine returned no exec id".to_owned());
    }
    let start = json!({"Detach": false, "Tty": false});
    let path = format!("/exec/{id}/start");
    let mut output = OutputTail::new(output_max);
    let response = send(&socket, Method::POST, &path, &start).await?;
    if !read_output(response, &mut output).await? {
        return Ok((CheckStatus::Critical, too_much_output_message(&output)));
    }
    let path = format!("/exec/{id}/json");
    let ended = answer(send(&socket, Method::GET, &path, &Value::Null).await?).await?;
    let code = ended["ExitCode"].as_i64();
    Ok((
        status_of_exit_code(code.and_then(|code| i32::try_from(code).ok())),
        output.text(),
    ))
}

fn socket(docker_host: &str) -> Result<PathBuf, String> {
    match docker_host.split_once("://") {
        None if docker_host.is_empty() => Ok(SOCKET_DEFAULT.into()),
        Some(("unix", path)) if path.starts_with('/') => Ok(path.into()),
        _ => Err(format!(
            "DOCKER_HOST {docker_host:?} is not supported; it must be unix:///path/to/the.sock"
        )),
    }
}

async fn send(
    socket: &Path,
    method: Method,
    path: &str,
    body: &Value,
) -> Result<Response<Incoming>, String> {
    let stream = UnixStream::connect(socket)
        .await
        .map_err(|error| format!("cannot reach the engine at {}: {error}", socket.display()))?;
    let body = if body.is_null() {
        Bytes::new()
    } else {
        Bytes::from(body.to_string())
    };
    let mut request = Request::new(Full::new(body));
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().map_err(|_| format!("invalid path {path:?}"))?;
    let headers = request.headers_mut();
    headers.insert(HOST, HeaderValue::from_static("docker"));
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    weft_outbound::exchange(Box::new(stream), request).await
}

/// Returns the JSON body of a 2xx response, or the engine's error message for any other status.
async fn answer(response: Response<Incoming>) -> Result<Value, String> {
    let status = response.status();
    let body = Limited::new(response.into_body(), RESPONSE_MAX_BYTES);
    let body = body.collect().await.map_err(|error| error.to_string())?;
    let value: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
    if status.is_success() {
        return Ok(value);
    }
    let message: String = value["message"]
        .as_str()
        .unwrap_or_default()
        .chars()
        .take(512)
        .collect();
    Err(format!("the engine returned {status}: {message}"))
}

/// Reads the output until EOF. Returns `false` if the output exceeds the size limit.
async fn read_output(
    response: Response<Incoming>,
    output: &mut OutputTail,
) -> Result<bool, String> {
    if !response.status().is_success() {
        return Err(answer(response).await.err().unwrap_or_default());
    }
    let mut body = response.into_body();
    let mut frames = DockerStreamDecoder::default();
    while !body.is_end_stream() {
        let Some(frame) = body.frame().await else {
            break;
        };
        let frame = frame.map_err(|error| format!("the output was interrupted: {error}"))?;
        frames.feed(frame.data_ref().map_or(&[][..], |data| data), output);
        if output.exceeds_limit() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Decodes the engine's output stream. Each frame has a header of 8 bytes (1 byte stdout or stderr, 3 bytes zero, 4
/// bytes length, big-endian), followed by the payload.
#[derive(Default)]
struct DockerStreamDecoder {
    head: [u8; 8],
    head_read: usize,
    body_left: usize,
}

impl DockerStreamDecoder {
    fn feed(&mut self, mut bytes: &[u8], output: &mut OutputTail) {
        while !bytes.is_empty() {
            if self.body_left == 0 {
                let take = bytes.len().min(8 - self.head_read);
                self.head[self.head_read..self.head_read + take].copy_from_slice(&bytes[..take]);
                self.head_read += take;
                bytes = &bytes[take..];
                if self.head_read == 8 {
                    let [_, _, _, _, a, b, c, d] = self.head;
                    let length = u32::from_be_bytes([a, b, c, d]);
                    self.body_left = usize::try_from(length).unwrap_or(usize::MAX);
                    self.head_read = 0;
                }
            } else {
                let (payload, rest) = bytes.split_at(bytes.len().min(self.body_left));
                output.push(payload);
                self.body_left -= payload.len();
                bytes = rest;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{DockerStreamDecoder, OutputTail, socket};

    #[test]
    fn frames_are_decoded_for_any_chunk_size() {
        let stream = b"\x01\0\0\0\0\0\0\x03one\x02\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\x03two";
        for chunk in 1..=stream.len() {
            let mut frames = DockerStreamDecoder::default();
            let mut output = OutputTail::new(64);
            for bytes in stream.chunks(chunk) {
                frames.feed(bytes, &mut output);
            }
            assert_eq!(output.text(), "onetwo", "in chunks of {chunk}");
        }
    }

    #[test]
    fn docker_host_must_be_unix_socket() {
        assert_eq!(socket("").unwrap().to_str(), Some("/var/run/docker.sock"));
        assert_eq!(
            socket("unix:///run/x.sock").unwrap().to_str(),
            Some("/run/x.sock")
        );
        for refused in ["tcp://10.0.0.1:2375", "unix://x", "/run/x.sock"] {
            assert!(
                socket(refused).unwrap_err().contains("DOCKER_HOST"),
                "{refused}"
            );
        }
    }
}
