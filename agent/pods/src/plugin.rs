//! The agent's interface to the CNI plugin: the request socket, and the files in which the plugin records sandboxes.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::{mpsc, oneshot};
use weft_base::platform::async_unix::{UnixListener, UnixStream};
use weft_pod_records::node_files::{AGENT_SOCKET, PodSandbox, SANDBOXES};

const REQUEST_BYTES_MAX: u64 = 256;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A request from the CNI plugin for permission to start a pod.
pub(crate) struct PluginRequest {
    /// UID of the pod. When the plugin reports a deleted sandbox, this is empty or contains the network namespace path.
    pub(crate) uid: String,
    /// Channel for the response. Closed when the plugin stops waiting.
    pub(crate) answer: oneshot::Sender<String>,
}

/// Listens on the agent's socket in `dir` and forwards plugin requests to `requests`. Returns only if the socket cannot
/// be opened.
pub(crate) async fn serve(dir: &Path, requests: mpsc::Sender<PluginRequest>) -> io::Result<()> {
    let listener = weft_base::platform::listen_privately(&dir.join(AGENT_SOCKET))?;
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    loop {
        match listener.accept().await {
            // Errors can be ignored, because without a response the plugin decides based on the pod's namespace.
            Ok((stream, _)) => _ = tokio::spawn(answer(stream, requests.clone())),
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn answer(mut stream: UnixStream, requests: mpsc::Sender<PluginRequest>) -> Option<()> {
    let mut uid = String::new();
    tokio::time::timeout(
        REQUEST_TIMEOUT,
        BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).read_line(&mut uid),
    )
    .await
    .ok()?
    .ok()?;
    let (answer, answered) = oneshot::channel();
    let uid = uid.trim().to_owned();
    requests.send(PluginRequest { uid, answer }).await.ok()?;
    tokio::select! {
        answer = answered => stream.write_all(answer.ok()?.as_bytes()).await.ok(),
        // The plugin sends no further data, so a completed read means that it closed the connection.
        _ = stream.read_u8() => None,
    }
}

/// Reads the sandboxes recorded by the CNI plugin, keyed by pod UID.
pub(crate) fn sandboxes(dir: &Path) -> BTreeMap<String, PodSandbox> {
    let files = std::fs::read_dir(dir.join(SANDBOXES))
        .into_iter()
        .flatten()
        .flatten();
    files
        .filter_map(|file| {
            Some((
                file.file_name().into_string().ok()?,
                serde_json::from_slice(&std::fs::read(file.path()).ok()?).ok()?,
            ))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn request_is_closed_when_plugin_disconnects() {
        let (mut plugin, agent) = UnixStream::pair().unwrap();
        let (requested, mut requests) = mpsc::channel(1);
        let answering = tokio::spawn(answer(agent, requested));
        plugin.write_all(b"u-1\n").await.unwrap();
        let request = requests.recv().await.unwrap();
        assert!(request.uid == "u-1" && !request.answer.is_closed());
        drop(plugin);
        answering.await.unwrap();
        assert!(request.answer.is_closed());
    }
}
