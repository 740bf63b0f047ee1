//! Operations on the whole process: reload and leave.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use tokio::sync::{Mutex, mpsc};
use weft_http::{LogLines, LogStreamLevel, ProcessControl};

use super::LoadConfig;
use super::agent::RunningAgent;
use super::service_manager::ServiceManager;

/// A request from the API to the process.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StopRequest {
    /// Stops the process after it has attempted to leave the cluster.
    Stop {
        /// True if the agent left the cluster successfully.
        left: bool,
    },
}

/// Handle through which the HTTP API controls the process.
pub(crate) struct AgentProcess {
    load_config: LoadConfig,
    manager: Arc<ServiceManager>,
    parts: OnceLock<Arc<RunningAgent>>,
    stop_requests: mpsc::Sender<StopRequest>,
    /// Serializes reloads, because concurrent reloads could mix their settings.
    reloading: Mutex<()>,
}

impl AgentProcess {
    pub(crate) fn new(
        load: LoadConfig,
        manager: Arc<ServiceManager>,
    ) -> (Arc<Self>, mpsc::Receiver<StopRequest>) {
        let (stop_requests, receiver) = mpsc::channel(1);
        (
            Arc::new(Self {
                load_config: load,
                manager,
                parts: OnceLock::new(),
                stop_requests,
                reloading: Mutex::new(()),
            }),
            receiver,
        )
    }

    /// Attaches the running agent. Must be called only once.
    pub(crate) fn attach(&self, parts: Arc<RunningAgent>) {
        // This method is called only once after startup, so `set` cannot fail.
        let _ = self.parts.set(parts);
    }

    fn parts(&self) -> Result<&Arc<RunningAgent>, String> {
        self.parts
            .get()
            .ok_or_else(|| "the agent is still starting".to_owned())
    }
}

#[async_trait]
impl ProcessControl for AgentProcess {
    async fn reload(&self) -> Result<(), String> {
        let _one = self.reloading.lock().await;
        let parts = self.parts()?;
        self.manager.reloading().await;
        let load = self.load_config.clone();
        let reloaded = async {
            let config = tokio::task::spawn_blocking(move || load())
                .await
                .map_err(|cause| cause.to_string())??;
            crate::config_warnings::log(&config);
            parts.reload(config).await
        };
        let reloaded = reloaded.await;
        self.manager.reloaded(parts.summary()).await;
        reloaded
    }

    async fn leave(&self) -> Result<(), String> {
        let left = self.parts()?.leave().await;
        // If the channel is full, an earlier request is already in progress.
        let _ = self
            .stop_requests
            .try_send(StopRequest::Stop { left: left.is_ok() });
        left
    }

    fn duplicate_config_keys(&self) -> Vec<String> {
        let config = self.parts.get().map(|parts| parts.config());
        let duplicates = config.iter().flat_map(|config| config.duplicate_keys());
        duplicates
            .map(weft_config::AgentConfigProblem::summary)
            .collect()
    }

    fn monitor(&self, level: LogStreamLevel, json: bool) -> Result<LogLines, String> {
        let level = match level {
            LogStreamLevel::Trace => tracing::Level::TRACE,
            LogStreamLevel::Debug => tracing::Level::DEBUG,
            LogStreamLevel::Info => tracing::Level::INFO,
            LogStreamLevel::Warn => tracing::Level::WARN,
            LogStreamLevel::Error => tracing::Level::ERROR,
        };
        super::logging::monitor(level, json)
    }
}
