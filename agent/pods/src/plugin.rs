//! The agent's side of the CNI plugin: its socket, and the files in which it notes sandboxes.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use weft_pod_records::node_files::{AGENT_SOCKET, PodSandbox, SANDBOXES};

const REQUEST_BYTES_MAX: u64 = 256;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The uid of a pod that waits, and where the answer goes.
pub(crate) type PluginRequest = (String, oneshot::Sender<String>);

pub(crate) async fn serve(dir: &Path, requests: mpsc::Sender<PluginRequest>) -> io::Result<()> {
    let listener = weft_capture::listen_privately(&dir.join(AGENT_SOCKET))?;
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    loop {
        match listener.accept().await {
            // A plugin without an answer knows what to do.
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
    requests.send((uid.trim().to_owned(), answer)).await.ok()?;
    stream.write_all(answered.await.ok()?.as_bytes()).await.ok()
}

/// By the uid of the pod.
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
