//! Handlers for `/v1/query`, which manage and execute prepared queries.
//!
//! A query that has a stored token is executed with that token's permissions. The catalog validates queries and selects
//! instances.
//!
//! See the Consul HTTP API docs, "Prepared queries".

mod failover;
mod merge;
mod service_name;

use std::sync::Arc;

use http::HeaderValue;
use rand::seq::SliceRandom;
use weft_catalog::acl::{AclAccess, AclResource, Authorizer};
use weft_catalog::prepared_query::{self, QUERY_RENAMED_REASON, REDACTED, render, select};
use weft_catalog::{CatalogState, InstanceHealth, ReadTrace, StateReader};
use weft_cluster::ReadConsistency;
use weft_cluster::distance::nearest_first;
use weft_proto::json::{JsonObject, JsonWriter, records};
use weft_proto::v1::{self, PreparedQuery, PreparedQueryVerb as Verb, stamped::Command};
use weft_proto::{duration, ids};

use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::body::schemas;
use crate::request::call::{ApiCall, parse_bool};
use crate::request::error::{ApiError, WEFT_REASON};
use crate::request::narrowing_fields::{refuse_conflicting, refuse_field};
use crate::request::reply::ApiReply;

/// Length of a hyphenated UUID string.
const ID_BYTES: usize = 36;
/// Maximum number of times to retry a write that failed because the query was concurrently renamed.
const RENAMES_MAX: usize = 4;
/// Maximum number of retries when a query's stored token changes during execution.
const TOKEN_CHANGES_MAX: usize = 3;

pub(crate) async fn create(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let body = call.json(&schemas::catalog::QUERY).await?;
    let body = JsonObject::root(&body)?;
    let mut query = parse(&call, &body)?;
    if query.id.is_empty() {
        query.id = ids::new_uuid();
    } else if call.query.has("import") && query.id.len() == ID_BYTES {
        // Choosing an ID requires `acl:write`, because clients may still be using the ID of a deleted query.
        call.guard
            .require(AclResource::Acl, b"", AclAccess::Write)?;
    } else {
        let text = "ID must be empty when creating a new prepared query";
        return Err(ApiError::internal("query.id.given", text));
    }
    let id = query.id.clone();
    may_write(&call, &query)?;
    valid(&query)?;
    service_name::require_namespace(&call, &body, &query).await?;
    write(&call, Verb::Create, query, None).await?;
    Ok(ApiReply::json_from(|json| {
        json.object(|json| json.key("ID").string(&id))
    }))
}

pub(crate) async fn update(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = id(&call)?;
    let body = call.json(&schemas::catalog::QUERY).await?;
    let body = JsonObject::root(&body)?;
    let query = PreparedQuery {
        id,
        ..parse(&call, &body)?
    };
    may_write(&call, &query)?;
    valid(&query)?;
    service_name::require_namespace(&call, &body, &query).await?;
    change(&call, Verb::Update, query).await
}

pub(crate) async fn delete(call: ApiCall) -> Result<ApiReply, ApiError> {
    let query = PreparedQuery {
        id: id(&call)?,
        ..PreparedQuery::default()
    };
    change(&call, Verb::Delete, query).await
}

/// Returns `true` if `query` ACL rules apply to this query. An unnamed query belongs to a session and can only be
/// looked up by ID. As in Consul, knowing the ID is sufficient to use it.
fn has_permissions(query: &PreparedQuery) -> bool {
    !query.name.is_empty() || prepared_query::is_template(query)
}

fn may_write(call: &ApiCall, query: &PreparedQuery) -> Result<(), ApiError> {
    call.note_service(&service_name::split(query, &call.api.deps.backend.state()).to_string());
    if !has_permissions(query) {
        return Ok(());
    }
    call.guard
        .require(AclResource::Query, query.name.as_bytes(), AclAccess::Write)
}

/// Updates or deletes an existing query if the caller has write access to it.
///
/// The permission depends on the query's name, so the command includes the name that was authorized. If the query is
/// renamed concurrently, the write fails and is retried with a new permission check.
async fn change(call: &ApiCall, verb: Verb, query: PreparedQuery) -> Result<ApiReply, ApiError> {
    let mut tries = RENAMES_MAX;
    loop {
        call.barrier(ReadConsistency::Default).await?;
        let authorized = current(call, &query.id);
        if let Some(authorized) = &authorized {
            may_write(call, authorized)?;
        }
        let authorized = authorized
            .map(|authorized| authorized.name.clone())
            .unwrap_or_default();
        let written = write(call, verb, query.clone(), Some(authorized)).await;
        match written {
            Err(failure) if failure.reason == QUERY_RENAMED_REASON && tries > 0 => tries -= 1,
            written => return written.map(|()| ApiReply::empty()),
        }
    }
}

/// Returns the stored query, if it exists. Modifying a nonexistent query needs no permission, because the write fails.
fn current(call: &ApiCall, id: &str) -> Option<Arc<PreparedQuery>> {
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    state.read(&trace).prepared_query(id).rows.cloned()
}

fn valid(query: &PreparedQuery) -> Result<(), ApiError> {
    // The other errors have status 500, as in Consul.
    prepared_query::check_merge(query)
        .map_err(|error| ApiError::bad_request(error.reason, error.text))?;
    prepared_query::check(query).map_err(|error| ApiError::internal(error.reason, error.text))?;
    if !query.session.is_empty() && query.session.len() != ID_BYTES {
        let text = "invalid session: index error: UUID must be 36 characters";
        return Err(ApiError::internal("query.session", text));
    }
    Ok(())
}

async fn write(
    call: &ApiCall,
    verb: Verb,
    query: PreparedQuery,
    judged_name: Option<String>,
) -> Result<(), ApiError> {
    let command = Command::PreparedQuery(v1::PreparedQueryCommand {
        verb: verb.into(),
        query: Some(query),
        judged_name,
    });
    call.write(command).await.map(drop)
}

fn id(call: &ApiCall) -> Result<String, ApiError> {
    let id = call.path_name()?;
    if id.len() == ID_BYTES {
        return Ok(id);
    }
    let text = "failed prepared query lookup: index error: UUID must be 36 characters";
    Err(ApiError::internal("query.id", text))
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    read(&call, ReadFeatures::PLAIN, |pass| {
        let secrets = may_see_tokens(&call);
        let answer = pass.reader.prepared_queries();
        let shown = answer.rows.into_iter();
        let shown = shown.filter(|query| secrets || may_list(&call, query));
        let mut json = JsonWriter::default();
        json.list(shown, |json, query| {
            write_query(json, &call, query, secrets)
        });
        ReadResult::exact(answer.index.get(), ApiReply::json(json.into_bytes()))
    })
    .await
}

/// Handles `GET /v1/query/<id>`, `/v1/query/<id or name>/execute` and `/v1/query/<id or name>/explain`.
pub(crate) async fn get(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let tail = call.path_name()?;
    match tail.rsplit_once('/') {
        Some((name, "execute")) => {
            // A merged query never blocks, because the indexes of different datacenters are not comparable.
            if is_merged(&call, name) {
                call.query.remove("index");
            }
            execute(&call, name).await
        }
        Some((name, "explain")) => explain(&call, name).await,
        _ => one(&call).await,
    }
}

fn is_merged(call: &ApiCall, name: &str) -> bool {
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let query = state.read(&trace).find_prepared_query(name);
    query.is_some_and(|query| query.merge.is_some())
}

async fn one(call: &ApiCall) -> Result<ApiReply, ApiError> {
    let id = id(call)?;
    read_query(call, |reader, _| {
        let query = reader.prepared_query(&id).rows?;
        if let Err(denied) = may_show(call, query) {
            return Some(Err(denied));
        }
        let mut json = JsonWriter::default();
        json.array(|json| write_query(json, call, query, may_see_tokens(call)));
        Some(Ok(ApiReply::json(json.into_bytes())))
    })
    .await
}

async fn explain(call: &ApiCall, name: &str) -> Result<ApiReply, ApiError> {
    read_query(call, |reader, _| {
        let query = reader.find_prepared_query(name)?;
        if let Err(denied) = may_show(call, query) {
            return Some(Err(denied));
        }
        Some(rendered(call, query, name).map(|query| {
            ApiReply::json_from(|json| {
                let secrets = may_see_tokens(call);
                json.object(|json| write_query(json.key("Query"), call, &query, secrets))
            })
        }))
    })
    .await
}

async fn execute(call: &ApiCall, name: &str) -> Result<ApiReply, ApiError> {
    let limit = limit(call)?;
    let mesh = mesh_only(call)?;
    let mut own = QueryToken::default();
    for _ in 0..=TOKEN_CHANGES_MAX {
        let missing = parking_lot::Mutex::new(None);
        // The rendered query, if its execution continues in other datacenters or peers.
        let continued = parking_lot::Mutex::new(None);
        let reply = read_query(call, |reader, state| {
            let query = reader.find_prepared_query(name)?;
            if call.guard.is_enforced() && query.token != own.secret {
                *missing.lock() = Some(query.token.clone());
                return Some(Ok(ApiReply::empty()));
            }
            Some(rendered(call, query, name).map(|mut query| {
                query.connect |= mesh;
                if query.merge.is_some() {
                    *continued.lock() = Some(query);
                    return ApiReply::empty();
                }
                let imported = (!query.peer.is_empty()).then(|| reader.imported(&query.peer));
                let trace = ReadTrace::off();
                let mut rows = match &imported {
                    Some(imported) => select(&imported.read(&trace), &query),
                    None => select(reader, &query),
                };
                rows.retain(|row| own.may_see(call, &query, row));
                order(
                    call,
                    &query,
                    imported.as_deref().unwrap_or(state),
                    &mut rows,
                );
                rows.truncate(limit);
                let datacenter = &call.api.deps.info.datacenter;
                let reply = executed(call, &query, &rows, datacenter, 0);
                if rows.is_empty() && query.failover.is_some() {
                    *continued.lock() = Some(query);
                }
                reply
            }))
        });
        let reply = reply.await?;
        match missing.into_inner() {
            None => {
                return match continued.into_inner() {
                    None => Ok(reply),
                    Some(query) if query.merge.is_some() => {
                        merge::execute(call, &query, &own, limit, reply).await
                    }
                    Some(query) => Ok(failover::fail_over(call, &query, &own, limit, reply).await),
                };
            }
            Some(secret) => own = QueryToken::resolve(call, secret).await?,
        }
    }
    let text = "the token of this query keeps changing: try again";
    Err(ApiError::internal("query.token.changed", text))
}

/// The token stored in a prepared query. If set, the query runs with this token's permissions instead of the caller's.
#[derive(Default)]
struct QueryToken {
    /// The token secret, or an empty string if the query has no token.
    secret: String,
    authorizer: Option<Arc<dyn Authorizer>>,
}

impl QueryToken {
    async fn resolve(call: &ApiCall, secret: String) -> Result<Self, ApiError> {
        let authorizer = match secret.as_str() {
            "" => None,
            secret => Some(call.api.resolve_token(secret, false).await?),
        };
        Ok(Self { secret, authorizer })
    }

    fn may_see(&self, call: &ApiCall, query: &PreparedQuery, row: &InstanceHealth<'_>) -> bool {
        if !query.peer.is_empty() {
            let reads = |resource| match &self.authorizer {
                Some(own) => own.reads_imported(resource),
                None => call.guard.authorizer().reads_imported(resource),
            };
            let is_visible = reads(AclResource::Service) && reads(AclResource::Node);
            if !is_visible {
                call.guard.count_hidden();
            }
            return is_visible;
        }
        let reads = |resource, name: &str| match &self.authorizer {
            Some(own) => {
                own.allows(resource, name.as_bytes(), AclAccess::Read)
                    .allowed
            }
            None => call
                .guard
                .allows(resource, name.as_bytes(), AclAccess::Read),
        };
        // A terminating gateway in `default` can route to a service in another namespace, so also require read access
        // to that service.
        let is_indirect = query.connect && query.service.contains('/');
        let is_visible = reads(AclResource::Service, &row.service.qualified_name())
            && reads(AclResource::Node, &row.node.name)
            && (!is_indirect || reads(AclResource::Service, &query.service));
        if !is_visible {
            call.guard.count_hidden();
        }
        is_visible
    }
}

/// Runs `lookup` as a catalog read. The closure returns a response, an error, or `None` if the query does not exist.
async fn read_query(
    call: &ApiCall,
    lookup: impl for<'a> Fn(&StateReader<'a>, &CatalogState) -> Option<Result<ApiReply, ApiError>>
    + Send
    + Sync,
) -> Result<ApiReply, ApiError> {
    // The closure passed to `read` cannot return an error, so errors are passed out through this variable.
    let failure = parking_lot::Mutex::new(None);
    let reply = read(call, ReadFeatures::PLAIN, |pass| {
        let unknown = || Err(ApiError::not_found("query.unknown", "Query not found"));
        let reply = lookup(&pass.reader, pass.state).unwrap_or_else(unknown);
        let reply = reply.unwrap_or_else(|error| {
            *failure.lock() = Some(error);
            ApiReply::empty()
        });
        ReadResult::exact(pass.state.index().get(), reply)
    })
    .await?;
    failure.into_inner().map_or(Ok(reply), Err)
}

fn rendered(call: &ApiCall, query: &PreparedQuery, name: &str) -> Result<PreparedQuery, ApiError> {
    render(query, name, &call.api.expressions)
        .map_err(|error| ApiError::internal(error.reason, error.text))
}

/// Parses the `connect` parameter, which restricts the result to mesh-enabled instances. An empty value counts as true.
fn mesh_only(call: &ApiCall) -> Result<bool, ApiError> {
    match call.query.get("connect") {
        None => Ok(false),
        Some("") => Ok(true),
        Some(text) => parse_bool(text).ok_or_else(|| {
            let text = format!(
                "Error parsing 'connect' value: strconv.ParseBool: parsing {text:?}: invalid syntax"
            );
            ApiError::internal("query.connect", text)
        }),
    }
}

fn limit(call: &ApiCall) -> Result<usize, ApiError> {
    let Some(text) = call.query.get("limit").filter(|text| !text.is_empty()) else {
        return Ok(usize::MAX);
    };
    match text.parse::<i64>() {
        // As in Consul, zero or a negative number disables the limit.
        Ok(limit) => Ok(usize::try_from(limit)
            .ok()
            .filter(|limit| *limit > 0)
            .unwrap_or(usize::MAX)),
        Err(_) => {
            let text = format!("Bad limit: strconv.Atoi: parsing {text:?}: invalid syntax");
            Err(ApiError::internal("query.limit", text))
        }
    }
}

/// Returns the node from which distances are measured, or an empty string for a random order.
fn near<'a>(call: &'a ApiCall, query: &'a PreparedQuery) -> &'a str {
    let requested = call.query.get("near").filter(|near| !near.is_empty());
    requested.unwrap_or(&query.near)
}

/// Sorts the instances by distance if that is requested, and shuffles them otherwise.
fn order(
    call: &ApiCall,
    query: &PreparedQuery,
    state: &CatalogState,
    rows: &mut [InstanceHealth<'_>],
) {
    let near = near(call, query);
    let here = call.agent_node();
    let rng = &mut *call.api.rng.lock();
    if !nearest_first(rows, near, here, call.source(), state, rng) {
        rows.shuffle(rng);
    }
}

/// Builds the response for an executed query. `datacenter` is where the instances were found, and `failovers` is the
/// number of failover attempts.
fn executed(
    call: &ApiCall,
    query: &PreparedQuery,
    rows: &[InstanceHealth<'_>],
    datacenter: &str,
    failovers: u64,
) -> ApiReply {
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            service_name::write(json, call, query);
            json.key("Nodes")
                .list(rows, |json, row| write_instance(json, row, &query.peer));
            json.key("DNS")
                .object(|json| json.key("TTL").string(&query.dns_ttl));
            json.key("Datacenter").string(if query.peer.is_empty() {
                datacenter
            } else {
                ""
            });
            json.key("Failovers").number(failovers);
            json.key("PeerName").string(&query.peer);
        });
    });
    match empty_result_reason(query).filter(|_| rows.is_empty()) {
        Some(reason) => reply.with(WEFT_REASON, HeaderValue::from_static(reason)),
        None => reply,
    }
}

fn write_instance(json: &mut JsonWriter, row: &InstanceHealth<'_>, peer: &str) {
    json.object(|json| {
        records::node_of(json.key("Node"), row.node, peer);
        records::service_of(json.key("Service"), row.service, peer);
        json.key("Checks").list(&row.checks, |json, check| {
            records::check_of(json, check, peer)
        });
    });
}

/// Returns the reason code for an empty result if the query has failover targets, or `None` if it has no failover.
fn empty_result_reason(query: &PreparedQuery) -> Option<&'static str> {
    let failover = query.failover.as_ref()?;
    let elsewhere =
        failover.nearest_n > 0 || !failover.datacenters.is_empty() || !failover.targets.is_empty();
    elsewhere.then_some("query.one_datacenter")
}

/// Returns `true` if a caller without `acl:write` may see the query in a list. Unnamed queries are never listed for
/// such callers.
fn may_list(call: &ApiCall, query: &PreparedQuery) -> bool {
    has_permissions(query)
        && call
            .guard
            .may_read(AclResource::Query, query.name.as_bytes())
}

/// Requires the permission to read a query.
fn may_show(call: &ApiCall, query: &PreparedQuery) -> Result<(), ApiError> {
    if !has_permissions(query) || may_see_tokens(call) {
        return Ok(());
    }
    call.guard
        .require(AclResource::Query, query.name.as_bytes(), AclAccess::Read)
}

/// Returns `true` if the caller may see unnamed queries and the tokens stored in queries.
fn may_see_tokens(call: &ApiCall) -> bool {
    call.guard.allows(AclResource::Acl, b"", AclAccess::Write)
}

fn write_query(json: &mut JsonWriter, call: &ApiCall, query: &PreparedQuery, secrets: bool) {
    let template = query.template.clone().unwrap_or_default();
    json.object(|json| {
        json.key("ID").string(&query.id);
        json.key("Name").string(&query.name);
        json.key("Session").string(&query.session);
        let hidden = !secrets && !query.token.is_empty();
        json.key("Token")
            .string(if hidden { REDACTED } else { &query.token });
        json.key("Template").object(|json| {
            json.key("Type").string(&template.r#type);
            json.key("Regexp").string(&template.regexp);
            json.key("RemoveEmptyTags")
                .boolean(template.remove_empty_tags);
        });
        json.key("Service")
            .object(|json| write_service(json, call, query));
        json.key("DNS")
            .object(|json| json.key("TTL").string(&query.dns_ttl));
        json.key("CreateIndex").number(query.create_index);
        json.key("ModifyIndex").number(query.modify_index);
    });
}

fn write_service(json: &mut JsonWriter, call: &ApiCall, query: &PreparedQuery) {
    let failover = query.failover.clone().unwrap_or_default();
    service_name::write(json, call, query);
    json.key("Failover").object(|json| {
        json.key("NearestN").number(failover.nearest_n);
        texts(json.key("Datacenters"), &failover.datacenters);
        if !failover.targets.is_empty() {
            json.key("Targets").list(&failover.targets, |json, target| {
                json.object(|json| {
                    json.key("Peer").string(&target.peer);
                    json.key("Datacenter").string(&target.datacenter);
                });
            });
        }
    });
    json.key("OnlyPassing").boolean(query.only_passing);
    texts(json.key("IgnoreCheckIDs"), &query.ignore_check_ids);
    json.key("Near").string(&query.near);
    texts(json.key("Tags"), &query.tags);
    for (key, map) in [
        ("NodeMeta", &query.node_meta),
        ("ServiceMeta", &query.service_meta),
    ] {
        if map.is_empty() {
            json.key(key).null()
        } else {
            json.key(key).string_map(map)
        }
    }
    json.key("Connect").boolean(query.connect);
    if !query.peer.is_empty() {
        json.key("Peer").string(&query.peer);
    }
    if let Some(merge) = &query.merge {
        json.key("Merge").object(|json| {
            for (key, names) in [("Datacenters", &merge.datacenters), ("Peers", &merge.peers)] {
                if !names.is_empty() {
                    json.key(key).strings(names);
                }
            }
        });
    }
}

/// Writes an empty list as `null`, like Go does with a nil slice.
fn texts(json: &mut JsonWriter, texts: &[String]) {
    if texts.is_empty() {
        json.null()
    } else {
        json.strings(texts)
    }
}

fn parse(call: &ApiCall, body: &JsonObject<'_>) -> Result<PreparedQuery, ApiError> {
    refuse_unknown_fields(
        body,
        &[
            "ID",
            "Name",
            "Session",
            "Token",
            "Template",
            "Service",
            "DNS",
            "CreateIndex",
            "ModifyIndex",
        ],
    )?;
    let nothing = serde_json::Value::Null;
    let inside = |name: &str| match body.object(name)? {
        Some(object) => Ok(object),
        None => JsonObject::at(&nothing, name.to_owned()),
    };
    let service = inside("Service")?;
    let template = inside("Template")?;
    let dns = inside("DNS")?;
    refuse_unknown_fields(&template, &["Type", "Regexp", "RemoveEmptyTags"])?;
    refuse_unknown_fields(&dns, &["TTL"])?;
    refuse_unknown_fields(
        &service,
        &[
            "Service",
            "SamenessGroup",
            "Failover",
            "Merge",
            "OnlyPassing",
            "IgnoreCheckIDs",
            "Near",
            "Tags",
            "NodeMeta",
            "ServiceMeta",
            "Connect",
            "Peer",
            "Namespace",
            "Partition",
        ],
    )?;
    let template = v1::QueryTemplate {
        r#type: template.text("Type")?,
        regexp: template.text("Regexp")?,
        remove_empty_tags: template.flag("RemoveEmptyTags")?,
    };
    let advice = "weft has no sameness groups; name the peers in Failover.Targets";
    refuse_field(&service, "SamenessGroup", advice)
        .map_err(|error| error.with_reason("query.failover"))?;
    refuse_conflicting(body, "Token")?;
    let key = service_name::parse(call, &service, !template.r#type.is_empty())?;
    Ok(PreparedQuery {
        id: body.text("ID")?,
        name: body.text("Name")?,
        session: body.text("Session")?,
        token: body.text("Token")?,
        template: (template != v1::QueryTemplate::default()).then_some(template),
        failover: service
            .object("Failover")?
            .map(|at| failover(&at, &key))
            .transpose()?,
        merge: service
            .object("Merge")?
            .map(|at| merge::parse(&at))
            .transpose()?,
        service: key,
        only_passing: service.flag("OnlyPassing")?,
        ignore_check_ids: service.texts("IgnoreCheckIDs")?,
        near: service.text("Near")?,
        peer: service.text("Peer")?,
        tags: service.texts("Tags")?,
        node_meta: service.text_map("NodeMeta")?,
        service_meta: service.text_map("ServiceMeta")?,
        connect: service.flag("Connect")?,
        dns_ttl: ttl(&dns.text("TTL")?)?,
        create_index: 0,
        modify_index: 0,
    })
}

/// Parses a query's `Failover` object. `key` is the catalog key of the query's service.
fn failover(object: &JsonObject<'_>, key: &str) -> Result<v1::QueryFailover, ApiError> {
    refuse_unknown_fields(object, &["NearestN", "Datacenters", "Targets"])?;
    let nearest = object.signed("NearestN")?;
    let nearest_n = u64::try_from(nearest).map_err(|_| {
        let text = format!("Invalid prepared query: Bad NearestN '{nearest}', must be >= 0");
        ApiError::internal("query.failover", text)
    })?;
    let target = |target: &JsonObject<'_>| {
        service_name::check_target(target, key)?;
        Ok::<_, ApiError>(v1::QueryTarget {
            peer: target.text("Peer")?,
            datacenter: target.text("Datacenter")?,
        })
    };
    Ok(v1::QueryFailover {
        nearest_n,
        datacenters: object.texts("Datacenters")?,
        targets: object
            .objects("Targets")?
            .iter()
            .map(target)
            .collect::<Result<_, _>>()?,
    })
}

fn ttl(text: &str) -> Result<String, ApiError> {
    let refuse = |why: String| {
        let text = format!("Invalid prepared query: {why}");
        Err(ApiError::internal("query.dns_ttl", text))
    };
    match duration::parse_nanos(text) {
        _ if text.is_empty() => Ok(String::new()),
        Ok(0..) => Ok(text.to_owned()),
        Ok(negative) => refuse(format!("DNS TTL '{negative}', must be >=0")),
        Err(_) => refuse(format!(
            "Bad DNS TTL '{text}': time: invalid duration {text:?}"
        )),
    }
}

/// Rejects unknown fields, so that a misspelled field is not silently ignored.
fn refuse_unknown_fields(object: &JsonObject<'_>, names: &[&str]) -> Result<(), ApiError> {
    let unknown = object
        .map()
        .keys()
        .find(|key| !names.iter().any(|name| name.eq_ignore_ascii_case(key)));
    match unknown {
        None => Ok(()),
        Some(key) => {
            let text = format!("Request decode failed: json: unknown field {key:?}");
            Err(ApiError::bad_request("http.body.decode", text))
        }
    }
}
