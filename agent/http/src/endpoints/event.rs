//! Handlers for `/v1/event/*`, which fire user events and list received events. Listing supports blocking queries.
//!
//! Events are distributed by the gossip pool and filtered by [`weft_local::events`].
//!
//! See the Consul HTTP API docs, "Event".

use http::header::HeaderValue;
use rand::RngExt as _;
use weft_catalog::acl::AclResource;
use weft_local::events::{AgentUserEvent, EventAudience, encode};
use weft_proto::json::JsonWriter;
use weft_proto::service_name::is_default;
use weft_proto::v1;

use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::namespace;
use crate::request::reply::{ApiReply, INDEX};

/// Version of the user event format, as used by Consul agents.
const FORMAT: u64 = 1;

pub(crate) async fn fire(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let name = call.required_name("Missing name")?;
    let text = |key: &str| call.query.get(key).unwrap_or_default().to_owned();
    let mut content = v1::UserEvent {
        name,
        node_filter: text("node"),
        service_filter: text("service"),
        tag_filter: text("tag"),
        ..Default::default()
    };
    EventAudience::of(&content)?;
    // Reject a namespace parameter, because receiving agents match the service filter against services in all
    // namespaces.
    if !content.service_filter.is_empty() && !is_default(call.namespace()) {
        return Err(namespace::invalid(&format!(
            "the parameter service applies to all namespaces: remove ns, and write the namespace in the filter, as in ^{}/db$",
            call.namespace()
        )));
    }
    let max = call.api.limits().max_body_bytes;
    content.payload = call.body(max, "limits.http_max_request_body_size").await?;
    let random: [u8; 16] = call.api.rng.lock().random();
    let event = AgentUserEvent {
        id: uuid::Builder::from_random_bytes(random).into_uuid(),
        // The Lamport time is not available until the event is received. Consul also returns 0 here.
        time: 0,
        content,
    };
    let pool = &call.api.deps.membership;
    pool.send_user_event(event.id.into_bytes(), encode(&event.content))
        .await?;
    Ok(ApiReply::json_from(|json| write(json, &event)))
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let options = call.options()?;
    let name = call.query.get("name").unwrap_or_default().to_owned();
    let api = &call.api;
    let mut changed = api.deps.events.changed();
    if options.index == 0 {
        return Ok(list_events(&call, &name).1);
    }
    let _slot = api.blocking_queries.enter(&api.limits(), None)?;
    let deadline = tokio::time::sleep(api.wait_time(options.wait));
    tokio::pin!(deadline);
    loop {
        changed.mark_unchanged();
        let (index, reply) = list_events(&call, &name);
        // Event indexes are not ordered, so any different index counts as a change.
        if index != options.index {
            return Ok(reply);
        }
        let is_over = tokio::select! {
            biased;
            notified = changed.changed() => notified.is_err(),
            () = &mut deadline => true,
            () = api.stopping.cancelled() => true,
        };
        call.renew_permissions().await?;
        if is_over {
            return Ok(list_events(&call, &name).1);
        }
    }
}

/// Returns the index and response for the event list, filtered by `name` unless it is empty. As in Consul, the `node`,
/// `service` and `tag` parameters are accepted but ignored.
fn list_events(call: &ApiCall, name: &str) -> (u64, ApiReply) {
    call.guard.restart_count();
    let mut events = call.api.deps.events.list();
    events.retain(|event| {
        let content = &event.content;
        (name.is_empty() || content.name == name)
            && call
                .guard
                .may_read(AclResource::Event, content.name.as_bytes())
    });
    let index = events.last().map_or(1, AgentUserEvent::index);
    let reply = ApiReply::json_from(|json| json.list(&events, write));
    let reply = call.mark_filtered(reply);
    (index, reply.with(INDEX, HeaderValue::from(index)))
}

fn write(json: &mut JsonWriter, event: &AgentUserEvent) {
    let AgentUserEvent { id, time, content } = event;
    json.object(|json| {
        json.key("ID").string(&id.to_string());
        json.key("Name").string(&content.name);
        if content.payload.is_empty() {
            json.key("Payload").null();
        } else {
            json.key("Payload").base64(&content.payload);
        }
        json.key("NodeFilter").string(&content.node_filter);
        json.key("ServiceFilter").string(&content.service_filter);
        json.key("TagFilter").string(&content.tag_filter);
        json.key("Version").number(FORMAT);
        json.key("LTime").number(*time);
    });
}
