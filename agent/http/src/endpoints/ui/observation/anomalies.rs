//! Handler for `/v1/internal/ui/anomalies`, which lists service pairs with traffic that deviates from the preceding
//! minutes.
//!
//! Anomalies are detected by [`weft_explain::traffic_anomalies`] and filtered by the caller's permissions.

use weft_explain::TrafficAnomaly;
use weft_proto::json::JsonWriter;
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
            write_anomalies(json, &anomalies);
            found.write_coverage(json, &call);
        });
    });
    Ok(call.mark_filtered(reply))
}

fn write_anomalies(json: &mut JsonWriter, anomalies: &[TrafficAnomaly]) {
    json.key("Anomalies").list(anomalies, |json, anomaly| {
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
}

#[cfg(test)]
mod tests {
    use weft_api::mesh::anomalies::AnomaliesResponse;
    use weft_explain::AnomalyKind;

    use super::*;
    use crate::tests::response_types::decode_written;

    #[test]
    fn anomalies_match_api_type() {
        let anomalies = [TrafficAnomaly {
            kind: AnomalyKind::Slow,
            source: "web".to_owned(),
            destination: "db".to_owned(),
            is_outage: true,
            detail: "detail".to_owned(),
            change: "change".to_owned(),
            remedy: "hint".to_owned(),
        }];
        let mut response: AnomaliesResponse =
            decode_written(|json| json.object(|json| write_anomalies(json, &anomalies)));
        let entry = response.anomalies.remove(0);
        assert!(entry.outage);
        assert_eq!(
            [entry.id, entry.source, entry.destination],
            ["calls.slow", "web", "db"]
        );
        assert_eq!(
            [entry.detail, entry.change, entry.hint],
            ["detail", "change", "hint"]
        );
    }
}
