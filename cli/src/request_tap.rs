//! Fetches the requests that mesh proxies record while a tap is active.
//!
//! Each fetch renews the tap. Proxies stop recording 20 seconds after the last renewal.

use std::time::Duration;

use serde_json::Value;
use weft_api::mesh::tap::{TapPageResponse, TappedRequestEntry};
use weft_proto::ids;

use super::client::{AgentHttpClient, decode};
use super::failure::CliFailure;
use super::observation;

const TAP: &str = "/v1/internal/ui/tap";
/// Time allowed for a tap to propagate from an agent that is already reporting to its proxies.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// A request that a proxy has recorded.
pub(crate) struct TapRecord {
    pub(crate) request: TappedRequestEntry,
    /// The raw JSON record, used for JSON and YAML output.
    pub(crate) json: Value,
}

impl TapRecord {
    /// Parses the records in a response returned by [`RequestTapReader`].
    pub(crate) fn all_in(page: &Value) -> Result<Vec<Self>, CliFailure> {
        let requests = decode::<TapPageResponse>(page)?.requests;
        let originals = page["Requests"].as_array().into_iter().flatten().cloned();
        let records = requests.into_iter().zip(originals);
        Ok(records
            .map(|(request, json)| Self { request, json })
            .collect())
    }
}

/// Client for a tap, which instructs proxies to record the requests that match a filter.
pub(crate) struct RequestTapReader<'a> {
    client: &'a AgentHttpClient,
    id: String,
    /// Query parameters that select requests.
    filter: Vec<(&'static str, String)>,
    /// Server timestamp of the previous response, or `None` before the first response.
    read_until: Option<String>,
}

impl<'a> RequestTapReader<'a> {
    pub(crate) fn new(client: &'a AgentHttpClient, filter: Vec<(&'static str, String)>) -> Self {
        Self {
            client,
            id: ids::new_uuid(),
            filter,
            read_until: None,
        }
    }

    /// Returns the tap ID. The ID is also used as the value of the header that marks a request for this tap.
    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// Starts the tap and waits up to a few seconds for it to reach the proxies. Returns the requests recorded so far
    /// and the nodes that have not reported.
    pub(crate) async fn start(&mut self) -> Result<Value, CliFailure> {
        let mut page = self.read().await?;
        let begin = self.read_until.clone();
        for _ in 1..observation::READS_MAX {
            if observation::is_complete(&page) {
                break;
            }
            tokio::time::sleep(observation::READ_INTERVAL).await;
            // Reset the cursor, so that the final response also includes the requests from earlier responses.
            self.read_until.clone_from(&begin);
            page = self.read().await?;
        }
        tokio::time::sleep(SETTLE_TIME).await;
        Ok(page)
    }

    /// Renews the tap and returns the requests recorded since the previous response.
    pub(crate) async fn read(&mut self) -> Result<Value, CliFailure> {
        let filter = self.filter.iter();
        let mut query: Vec<(&str, &str)> = vec![("id", self.id.as_str())];
        query.extend(filter.map(|(name, value)| (*name, value.as_str())));
        query.extend(self.read_until.as_deref().map(|until| ("after", until)));
        let page = self.client.get(TAP, &query).await?;
        if let Some(now) = decode::<TapPageResponse>(&page)?.now_millis {
            self.read_until = Some(now.to_string());
        }
        Ok(page)
    }
}
