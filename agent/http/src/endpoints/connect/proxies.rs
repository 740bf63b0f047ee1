//! Handlers for `/v1/agent/connect/proxies`. They report the status of this node's proxies, and let an external program
//! claim a proxy in order to run it.
//!
//! This module does not start or configure proxies itself.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http::{HeaderName, HeaderValue};
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::mesh::CONNECT_PROXY;
use weft_mesh::standalone::encode_plan_response;
use weft_mesh::{ExternalPlans, ProxyPermissions};
use weft_mesh::{ProxyProcess, ProxyStatus, UpstreamStatus};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::json::{JsonObject, JsonWriter, records};
use weft_proto::locality::of_node;

use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::options;
use crate::request::reply::ApiReply;

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let deps = &call.api.deps;
    deps.mesh.refresh_telemetry().await;
    let status = deps.mesh.status();
    let process = deps.mesh.process();
    let now = i64::try_from(deps.clock.monotonic().as_millis()).unwrap_or(i64::MAX);
    Ok(ApiReply::json_from(|json| {
        let rows = status.iter();
        let rows = rows.filter(|row| call.lists_unless_other(&row.service));
        json.list(rows, |json, row| {
            let rejected_handshakes = deps.mesh.refused_handshakes(&row.service);
            let process = process.as_deref().filter(|_| row.run_by.is_empty());
            proxy(json, row, process, now, &rejected_handshakes);
        });
    }))
}

/// Handles `GET /v1/agent/connect/proxies/config/:id`, which returns a proxy's current and previous configuration.
pub(crate) async fn config(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.required_name("Missing proxy ID")?;
    let Some((now, before)) = call.api.deps.mesh.plan(&id) else {
        let text = format!("this agent runs no proxy {id:?}");
        return Err(ApiError::not_found("proxy.unknown", text));
    };
    let answer = serde_json::json!({"Config": now, "Before": before});
    Ok(ApiReply::json(answer.to_string()))
}

/// Timeout for the first plan of a newly claimed proxy.
const PLAN_TIMEOUT: Duration = Duration::from_secs(2);

/// Handles `GET /v1/agent/connect/proxies/plan/:id`. Returns the plan (configuration) of a claimed proxy, filtered by
/// the token's permissions.
pub(crate) async fn plan(call: ApiCall) -> Result<ApiReply, ApiError> {
    let known = call.query.get("hash").unwrap_or_default();
    let id = claimable_proxy_id(&call)?;
    let _slot = call.api.blocking_queries.enter(&call.api.limits(), None)?;
    let mut plans = call.api.deps.mesh.follow_plan(&id);
    let current = |plans: &ExternalPlans| {
        // If the proxy already has a plan, only send a server-confirmed replacement. A freshly restarted agent may have
        // less complete data than before the restart.
        let plan = plans
            .get(&id)
            .filter(|plan| plan.is_confirmed || known.is_empty())?;
        let allows = |name: &str, access| {
            call.guard
                .allows(AclResource::Service, name.as_bytes(), access)
        };
        let permissions = ProxyPermissions {
            may_read: &|name| allows(name, AclAccess::Read),
            may_write: &|name| allows(name, AclAccess::Write),
        };
        Some(encode_plan_response(&plan.snapshot, &permissions))
    };
    let is_new = |plans: &Arc<ExternalPlans>| current(plans).is_some_and(|(_, hash)| hash != known);
    let wait = if known.is_empty() {
        PLAN_TIMEOUT
    } else {
        call.api.wait_time(options::wait(&call.query)?)
    };
    tokio::select! {
        // Resubscribe periodically, because the claim may have been lost or the agent restarted since the plan was
        // requested.
        () = async { loop { tokio::time::sleep(PLAN_TIMEOUT / 8).await; drop(call.api.deps.mesh.follow_plan(&id)); } } => {}
        () = async { drop(plans.wait_for(is_new).await) } => {}
        () = tokio::time::sleep(wait) => {}
        () = call.api.stopping.cancelled() => {}
    }
    call.renew_permissions().await?;
    claimable_proxy_id(&call)?;
    let Some((answer, hash)) = current(&plans.borrow()) else {
        let text = format!(
            "proxy {id:?} has no plan now: it is not claimed, or no server has confirmed this agent's data"
        );
        return Err(ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "proxy.no_plan",
            text,
        ));
    };
    let hash = HeaderValue::from_str(&hash).unwrap_or(HeaderValue::from_static(""));
    Ok(ApiReply::json(answer).with(HeaderName::from_static("x-consul-contenthash"), hash))
}

/// Default TTL of a proxy claim.
const DEFAULT_CLAIM_TTL: Duration = Duration::from_secs(15);

/// Handles `PUT /v1/agent/connect/proxies/hold/:id`, which claims a proxy for an external program. The program must
/// renew the claim before its TTL expires.
pub(crate) async fn claim(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = claimable_proxy_id(&call)?;
    let body = call.optional_json(&schemas::mesh::PROXY_CLAIM).await?;
    let body = JsonObject::root(&body)?;
    let holder = body.text("Holder")?;
    let holder = match holder.as_str() {
        "" => "another program",
        name => name,
    };
    let ttl = match body.text("TTL")?.as_str() {
        "" => DEFAULT_CLAIM_TTL,
        text => weft_proto::duration::parse(text).map_err(|why| {
            ApiError::bad_request("proxy.hold.ttl", format!("TTL {text:?}: {why}"))
        })?,
    };
    let renews = body.flag("Renew")?;
    let claimed = call
        .api
        .deps
        .mesh
        .claim_proxy(&id, holder, ttl, renews)
        .await;
    let ttl = claimed.map_err(|other| {
        let text = format!("proxy {id:?} is claimed by {other}");
        ApiError::new(StatusCode::CONFLICT, "proxy.held", text)
    })?;
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("TTL").string(&weft_proto::duration::format(ttl));
            let bind = call.api.deps.mesh.bind();
            json.key("BindAddress")
                .string(&bind.map(|ip| ip.to_string()).unwrap_or_default());
            let node = call.api.deps.local.node();
            records::locality(json, "Locality", of_node(&node).as_ref());
        });
    }))
}

/// Handles `DELETE /v1/agent/connect/proxies/hold/:id`, which releases a claim so that this agent resumes running the
/// proxy.
pub(crate) async fn release(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = claimable_proxy_id(&call)?;
    let holder = call.query.get("holder");
    let was_claimed = call.api.deps.mesh.release_proxy(&id, holder);
    Ok(ApiReply::json_from(|json| json.boolean(was_claimed)))
}

/// Returns the proxy ID from the URL path. Requires write access to the proxy's destination service, the same
/// permission that is needed to obtain the service's private key.
fn claimable_proxy_id(call: &ApiCall) -> Result<String, ApiError> {
    let id = call.required_name("Missing proxy ID")?;
    let found = call.api.deps.local.service(&id);
    let found = found.filter(|(local, _)| local.service.kind == CONNECT_PROXY);
    let Some((proxy, _)) = found else {
        let text = format!("no proxy {id:?} is registered with this agent");
        return Err(ApiError::not_found("proxy.unknown", text));
    };
    let name = weft_catalog::mesh::destination(&proxy.service).unwrap_or_default();
    call.guard
        .require(AclResource::Service, name.as_bytes(), AclAccess::Write)?;
    Ok(id)
}

fn proxy(
    json: &mut JsonWriter,
    row: &ProxyStatus,
    process: Option<&ProxyProcess>,
    now: i64,
    rejected_handshakes: &[(&'static str, u64)],
) {
    json.object(|json| {
        json.key("ID").string(&row.id);
        json.key("Service").string(&row.service);
        json.key("CarriedBy").string(&row.run_by);
        json.key("Listen").string(&row.listen);
        if !row.gateway_addresses.is_empty() {
            json.key("GatewayAddresses")
                .list(&row.gateway_addresses, |json, at| json.string(at));
        }
        json.key("Index").number(row.index);
        json.key("AppliedIndex")
            .number(process.map_or(row.index, |process| process.index));
        if let Some(process) = process {
            let up = now.saturating_sub(process.began_millis).max(0) / 1_000;
            json.key("Process").object(|json| {
                json.key("PID").number(u64::from(process.pid));
                json.key("Version").string(&process.version);
                json.key("UptimeSeconds").number(up.unsigned_abs());
            });
        }
        json.key("IntentionsKnown")
            .boolean(row.intentions_index.is_some());
        json.key("IntentionsIndex")
            .number(row.intentions_index.unwrap_or_default());
        json.key("LeafSerial").string(&row.leaf_serial);
        let expires = u64::try_from(row.leaf_not_after).unwrap_or_default();
        let expires = match expires {
            0 => String::new(),
            seconds => rfc3339(UnixMillis(seconds.saturating_mul(1_000))),
        };
        if !row.is_passthrough {
            json.key("LeafExpires").string(&expires);
        }
        write_certificates(json, &row.certificates);
        json.key("Upstreams").list(&row.upstreams, upstream);
        json.key("TurnedAway")
            .list(rejected_handshakes, |json, (reason, count)| {
                json.object(|json| {
                    json.key("Reason").string(reason);
                    json.key("Count").number(*count);
                });
            });
        json.key("Problems").list(&row.problems, |json, problem| {
            json.object(|json| {
                json.key("Reason").string(problem.reason);
                json.key("Detail").string(&problem.detail);
                json.key("Severity").string(problem.severity.as_str());
            });
        });
    });
}

/// Writes a gateway's `Certificates` field.
pub(crate) fn write_certificates(
    json: &mut JsonWriter,
    certificates: &[weft_proto::v1::ServedCertificate],
) {
    let millis = |seconds: i64| {
        u64::try_from(seconds)
            .unwrap_or_default()
            .saturating_mul(1_000)
    };
    json.key("Certificates")
        .list(certificates, |json, certificate| {
            json.object(|json| {
                json.key("Source").string(&certificate.source);
                json.key("BeginsMillis")
                    .number(millis(certificate.not_before));
                json.key("ExpiresMillis")
                    .number(millis(certificate.not_after));
            });
        });
}

fn upstream(json: &mut JsonWriter, row: &UpstreamStatus) {
    json.object(|json| {
        json.key("Name").string(&row.name);
        json.key("Bind").string(&row.bind);
        json.key("Endpoints")
            .list(&row.endpoint_addresses(), |json, endpoint| {
                json.string(endpoint)
            });
    });
}

#[cfg(test)]
mod tests {
    use weft_api::mesh::proxies::AgentProxyEntry;
    use weft_mesh::{ProblemSeverity, ProxyProblem};
    use weft_proto::v1;

    use super::*;
    use crate::tests::response_types::decode_written;

    #[test]
    fn proxy_status_matches_api_type() {
        let mut upstream = UpstreamStatus::default();
        upstream.name = "db".to_owned();
        let status = ProxyStatus {
            id: "p".to_owned(),
            service: "web".to_owned(),
            run_by: "envoy".to_owned(),
            listen: "10.0.0.2:80".to_owned(),
            gateway_addresses: vec!["10.0.0.2:443".to_owned()],
            index: 9,
            leaf_not_after: 60,
            upstreams: vec![upstream],
            certificates: vec![v1::ServedCertificate {
                source: "file".to_owned(),
                not_before: 1,
                not_after: 2,
            }],
            problems: vec![ProxyProblem {
                reason: "proxy.listen",
                detail: "in use".to_owned(),
                severity: ProblemSeverity::Critical,
            }],
            ..ProxyStatus::default()
        };
        let process = ProxyProcess {
            pid: 1,
            version: "0.3.0".to_owned(),
            began_millis: 0,
            index: 8,
        };
        let entry: AgentProxyEntry =
            decode_written(|json| proxy(json, &status, Some(&process), 5_000, &[]));
        assert_eq!(
            [entry.id, entry.service, entry.carried_by, entry.listen],
            ["p", "web", "envoy", "10.0.0.2:80"]
        );
        assert_eq!(entry.gateway_addresses, ["10.0.0.2:443"]);
        assert_eq!((entry.index, entry.applied_index), (9, Some(8)));
        assert_eq!(entry.intentions_known, Some(false));
        assert_eq!(entry.leaf_expires, Some(rfc3339(UnixMillis(60_000))));
        assert_eq!(entry.upstreams[0].name, "db");
        let process = entry.process.unwrap();
        assert_eq!((&*process.version, process.uptime_seconds), ("0.3.0", 5));
        let certificate = &entry.certificates[0];
        assert_eq!(certificate.source, "file");
        assert_eq!(
            [certificate.begins_millis, certificate.expires_millis],
            [1_000, 2_000]
        );
        let problem = &entry.problems[0];
        assert_eq!(
            [&problem.reason, &problem.detail, &problem.severity],
            ["proxy.listen", "in use", "critical"]
        );
    }
}
