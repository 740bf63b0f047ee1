//! Handler for `/v1/agent/views`, which lists this agent's cached catalog views.
//!
//! Listing does not create views or extend their lifetime.

use weft_client::views::{ViewStatus, ViewUnavailable};
use weft_proto::duration;
use weft_proto::json::JsonWriter;

use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Lists the cached views. The list is empty on servers, which serve reads from their local state.
pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let views = call.api.deps.views.as_ref();
    let listed = views.map(|views| views.list()).unwrap_or_default();
    Ok(ApiReply::json_from(|json| json.list(&listed, write_view)))
}

fn write_view(json: &mut JsonWriter, view: &ViewStatus) {
    let topic = view.topic.to_wire();
    json.object(|json| {
        json.key("Kind").string(view.topic.kind());
        json.key("Of").string(&topic.of);
        json.key("Name").string(&topic.name);
        json.key("State").string(view.standing.name());
        let age = view.age.map(duration::format).unwrap_or_default();
        json.key("Age").string(&age);
        json.key("Index").number(view.index);
        json.key("Bytes").number(view.bytes as u64);
        json.key("Unused").string(&duration::format(view.unused));
        let refused = view.refused.as_ref().map(ViewUnavailable::to_string);
        json.key("Refused").string(&refused.unwrap_or_default());
    });
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use weft_api::agent::views::CachedViewEntry;
    use weft_catalog::view::ViewTopic;
    use weft_client::views::ViewFreshness;

    use super::*;
    use crate::tests::response_types::decode_written;

    #[test]
    fn view_matches_api_type() {
        let status = ViewStatus {
            topic: ViewTopic::service("db"),
            standing: ViewFreshness::Stale,
            age: Some(Duration::from_secs(3)),
            index: 7,
            bytes: 1,
            unused: Duration::ZERO,
            refused: Some(ViewUnavailable::NotYet),
        };
        let view: CachedViewEntry = decode_written(|json| write_view(json, &status));
        assert_eq!(
            [view.kind, view.name, view.state, view.age],
            ["service", "db", "stale", "3s"]
        );
        assert_eq!(view.refused, ViewUnavailable::NotYet.to_string());
    }
}
