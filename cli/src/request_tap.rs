//! Reads requests that the proxies of the mesh record for a tap.
//!
//! Each read renews the tap. Without a renewal, the proxies stop recording after 20 seconds.

use std::time::Duration;

use serde_json::Value;
use weft_api::tap::{TapPageResponse, TappedRequestEntry};
use weft_proto::ids;

use super::client::{AgentHttpClient, decode};
use super::failure::CliFailure;
use super::observation;

const TAP: &str = "/v1/internal/ui/tap";
/// Time for proxies to receive a tap from an agent that reports already.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// A request that a proxy has recorded.
pub(crate) struct TapRecord {
    pub(crate) request: TappedRequestEntry,
    /// The record with all of its fields, for structured output.
    pub(crate) json: Value,
}

impl TapRecord {
    /// The records in a response of [`RequestTapReader`].
    pub(crate) fn all_in(page: &Value) -> Result<Vec<Self>, CliFailure> {
        let requests = decode::<TapPageResponse>(page)?.requests;
        let originals = page["Requests"].as_array().into_iter().flatten().cloned();
        let records = requests.into_iter().zip(originals);
        Ok(records
            .map(|(request, json)| Self { request, json })
            .collect())
    }
}

/// A tap: the requests that proxies are to record.
pub(crate) struct RequestTapReader<'a> {
    client: &'a AgentHttpClient,
    id: String,
    /// Query parameters that select requests.
    filter: Vec<(&'static str, String)>,
    /// Time of the previous response by the server's clock; `None` before the first one.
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

    /// The id, which is also the value of the header that marks a request.
    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// Starts the tap and waits until the proxies have it, at most some seconds. Returns all requests
    /// until then, and the nodes that have not reported.
    pub(crate) async fn start(&mut self) -> Result<Value, CliFailure> {
        let mut page = self.read().await?;
        let begin = self.read_until.clone();
        for _ in 1..observation::READS_MAX {
            if observation::is_complete(&page) {
                break;
            }
            tokio::time::sleep(observation::READ_INTERVAL).await;
            // The last response has to contain the requests of the earlier ones too.
            self.read_until.clone_from(&begin);
            page = self.read().await?;
        }
        tokio::time::sleep(SETTLE_TIME).await;
        Ok(page)
    }

    /// Renews the tap and returns the requests since the previous response.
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
