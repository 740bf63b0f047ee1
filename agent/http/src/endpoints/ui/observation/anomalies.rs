//! Handler for `/v1/internal/ui/anomalies`, which lists service pairs with traffic that deviates from the preceding
//! minutes.
//!
//! Anomalies are detected by [`weft_explain::traffic_anomalies`] and filtered by the caller's permissions.

use weft_proto::v1;

use super::traffic_counts::{STEPS_MAX, TrafficWindow};
use super::visibility::is_call_listed;
use super::{ExpectedNodes, changes, may_read_service, observe};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let window = TrafficWindow::before(call.api.deps.clock.wall().get(), STEPS_MAX);
    let request = v1::ObserveRequest {
        traffic: Some(window.query("")),
        proxies: true,
        refusals: true,
        ..v1::ObserveRequest::default()
    };
    let found = observe(&call, request, ExpectedNodes::WithProxies).await?;
    let changes = changes::visible_since(&call, window.begin_millis(0))?;
    let mut anomalies = weft_explain::traffic_anomalies(&found.reply, &changes, &|name| {
        may_read_service(&call, name)
    });
    anomalies.retain(|one| is_call_listed(&call, [&one.source, &one.destination]));
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Anomalies").list(&anomalies, |json, anomaly| {
                json.object(|json| {
                    json.key("ID").string(anomaly.kind.check_id());
                    json.key("Source").string(&anomaly.source);
                    json.key("Destination").string(&anomaly.destination);
                    json.key("Outage").boolean(anomaly.is_outage);
                    json.key("Detail").string(&anomaly.detail);
                    json.key("Change").string(&anomaly.change);
                    json.key("Hint").string(&anomaly.remedy);
                });
            });
            found.write_coverage(json, &call);
        });
    });
    Ok(call.mark_filtered(reply))
}
