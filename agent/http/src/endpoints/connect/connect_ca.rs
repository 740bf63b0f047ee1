//! Handlers for `/v1/connect/ca/*` and `/v1/agent/connect/ca/*`: CA roots, CA configuration and leaf certificates.
//!
//! The handlers check permissions and use Consul's JSON format. Certificates are signed by the CA on the leader. Only
//! `/v1/agent/connect/ca/leaf/` returns private keys.
//!
//! See the Consul HTTP API docs, "Certificate authority - Connect" and "Agent - Connect".

use bytes::Bytes;
use http::StatusCode;
use serde_json::Value;
use weft_acl::TokenError;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::view::ViewTopic;
use weft_identity::ca::{RootKeyKind, root_facts};
use weft_mesh::leaf_certificates::{CLOCK_HEADER, LeafError};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::json::{JsonObject, JsonWriter};
use weft_proto::service_name::ServiceName;
use weft_proto::v1;
use weft_proto::v1::ca_reply::Result as CaResult;
use weft_proto::v1::ca_request::Op;

use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::primary_revocation::CUT_OFF_TIME;
use crate::request::reply::ApiReply;

/// Content type of concatenated PEM certificates (RFC 8555 §9.1).
const PEM_CHAIN: &str = "application/pem-certificate-chain";

pub(crate) async fn roots(call: ApiCall) -> Result<ApiReply, ApiError> {
    let pem = call.query.get("pem").is_some_and(|text| text != "false");
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.mesh_ca();
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let row = answer.rows.map(|row| &**row);
        ReadResult::exact(index, if pem { pem_roots(row) } else { json_roots(row) })
    })
    .await
}

/// Returns the CA roots from this agent's cached view, without contacting a server.
pub(crate) async fn agent_roots(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    call.view = call.api.local_view(ViewTopic::MeshCa).await?;
    roots(call).await
}

fn pem_roots(row: Option<&v1::MeshCa>) -> ApiReply {
    let roots = row.map(|row| row.roots.as_slice()).unwrap_or_default();
    let text: String = roots.iter().map(|root| root.certificate.as_str()).collect();
    ApiReply::bytes(PEM_CHAIN, Bytes::from(text))
}

fn json_roots(row: Option<&v1::MeshCa>) -> ApiReply {
    let none = v1::MeshCa::default();
    let row = row.unwrap_or(&none);
    let active = row.roots.iter().find(|root| root.active);
    ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("ActiveRootID")
                .string(active.map_or("", |root| root.id.as_str()));
            json.key("TrustDomain").string(&row.trust_domain);
            json.key("Roots")
                .list(&row.roots, |json, root| json_root(json, row, root));
            // `CutOffs` is a weft extension for proxies that run outside an agent.
            if !row.cut_offs.is_empty() {
                json.key("CutOffs").list(&row.cut_offs, |json, cut| {
                    json.object(|json| {
                        json.key("SpiffeID").string(&cut.spiffe_id);
                        json.key("NotIssuedBefore")
                            .number(cut.not_issued_before_millis);
                    });
                });
            }
        });
    })
}

fn json_root(json: &mut JsonWriter, row: &v1::MeshCa, root: &v1::MeshRoot) {
    let Some(facts) = root_facts(&root.certificate) else {
        // Certificates are parsed before they are stored, so parsing can only fail if a newer weft version stored this
        // certificate.
        return json.null();
    };
    let external = row
        .trust_domain
        .strip_suffix(".consul")
        .unwrap_or(&row.trust_domain);
    json.object(|json| {
        json.key("ID").string(&root.id);
        json.key("Name")
            .string(if root.published_intermediates.is_empty() {
                "Consul CA Primary Cert"
            } else {
                "Vault CA Primary Cert"
            });
        json.key("SerialNumber").number(facts.serial);
        json.key("SigningKeyID").string(&facts.key_id);
        json.key("ExternalTrustDomain").string(external);
        json.key("NotBefore").string(&seconds(facts.not_before));
        json.key("NotAfter").string(&seconds(facts.not_after));
        json.key("RootCert").string(&root.certificate);
        json.key("IntermediateCerts");
        let intermediates = [&root.cross_signed[..], &root.published_intermediates].concat();
        if intermediates.is_empty() {
            json.null();
        } else {
            json.list(&intermediates, |json, certificate| json.string(certificate));
        }
        json.key("Active").boolean(root.active);
        if root.rotated_out_at_millis != 0 {
            json.key("RotatedOutAt")
                .string(&rfc3339(UnixMillis(root.rotated_out_at_millis)));
        }
        let key = facts.key_kind.unwrap_or(RootKeyKind::DEFAULT);
        json.key("PrivateKeyType").string(key.name());
        json.key("PrivateKeyBits").number(key.bits().into());
        json.key("CreateIndex").number(root.create_index);
        json.key("ModifyIndex").number(root.modify_index);
    });
}

fn seconds(at: i64) -> String {
    rfc3339(UnixMillis(
        u64::try_from(at).unwrap_or_default().saturating_mul(1_000),
    ))
}

pub(crate) async fn configuration(call: ApiCall) -> Result<ApiReply, ApiError> {
    read(&call, ReadFeatures::PLAIN, |pass| {
        let Some(row) = pass.reader.mesh_ca().rows else {
            return ReadResult::exact(
                1,
                ApiError::internal("ca.starting", "the CA is not set up yet").into_reply(),
            );
        };
        let index = row.config_modify_index;
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let reply = ApiReply::json_from(|json| {
            json.object(|json| {
                json.key("Provider").string(&row.provider);
                json.key("Config").raw(&row.config_json);
                json.key("State").null();
                json.key("ForceWithoutCrossSigning")
                    .boolean(row.force_without_cross_signing);
                json.key("CreateIndex").number(row.config_create_index);
                json.key("ModifyIndex").number(row.config_modify_index);
            });
        });
        ReadResult::exact(index, reply)
    })
    .await
}

pub(crate) async fn configure(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let body = call.json(&schemas::mesh::CA_CONFIGURATION).await?;
    let object = JsonObject::root(&body)?;
    let config = object.get("Config").cloned().unwrap_or(Value::Null);
    let op = Op::Configure(v1::CaConfigure {
        provider: object.text("Provider")?,
        config_json: if config.is_null() {
            String::new()
        } else {
            config.to_string()
        },
        force_without_cross_signing: flag(&object, "ForceWithoutCrossSigning")?,
    });
    call_ca(&call, op).await.map_err(ApiError::into_internal)?;
    Ok(ApiReply::empty())
}

fn flag(body: &JsonObject<'_>, name: &str) -> Result<bool, ApiError> {
    match body.get(name) {
        None => Ok(false),
        Some(Value::Bool(flag)) => Ok(*flag),
        Some(_) => {
            let text = format!("Request decode failed: {name} must be true or false");
            Err(ApiError::bad_request("ca.config.form", text))
        }
    }
}

/// Handles `PUT /v1/operator/ca/import`, which replaces the CA with a CA imported from a Consul cluster.
pub(crate) async fn import(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let body = call.json(&schemas::mesh::CA_IMPORT).await?;
    let object = JsonObject::root(&body)?;
    let op = Op::Import(v1::CaImport {
        config_json: object.get("Config").unwrap_or(&Value::Null).to_string(),
        cross_signed: object.texts("IntermediateCerts")?,
        older_roots: object.texts("OlderRoots")?,
    });
    action_reply(call_ca(&call, op).await?)
}

/// `PUT /v1/operator/ca/rotate`: replaces the root certificate.
pub(crate) async fn rotate(call: ApiCall) -> Result<ApiReply, ApiError> {
    let flag = |name: &str| call.query.get(name).is_some_and(|text| text != "false");
    let op = Op::Rotate(v1::CaRotate {
        force_without_cross_signing: flag("force"),
        drill: flag("drill"),
    });
    action_reply(call_ca(&call, op).await?)
}

/// `PUT /v1/operator/ca/cut-off/:service`: revokes the leaf certificates that were issued before now.
pub(crate) async fn cut_off(call: ApiCall) -> Result<ApiReply, ApiError> {
    let service = call.required_name("Missing service name")?;
    let datacenter = call.origin_datacenter().unwrap_or_default().to_owned();
    // A request from a secondary datacenter includes the time at which that datacenter revoked the machine.
    let time = call
        .head
        .headers
        .get(CUT_OFF_TIME)
        .filter(|_| !datacenter.is_empty());
    let time_millis = time.and_then(|millis| millis.to_str().ok()?.parse().ok());
    let op = Op::CutOff(v1::CaCutOff {
        service,
        datacenter,
        time_millis: time_millis.unwrap_or_default(),
    });
    action_reply(call_ca(&call, op).await?)
}

/// Handles `PUT /v1/operator/ca/retire/:root`, which stops trusting an old root certificate.
pub(crate) async fn retire(call: ApiCall) -> Result<ApiReply, ApiError> {
    let root_id = call.required_name("Missing root id")?;
    action_reply(call_ca(&call, Op::Retire(v1::CaRetire { root_id })).await?)
}

/// `GET /v1/operator/ca/leaves`: lists the issued leaf certificates.
pub(crate) async fn leaves(call: ApiCall) -> Result<ApiReply, ApiError> {
    let issued = report(&call, false).await?;
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Since").string(&seconds(issued.since));
            json.key("Leaves").list(&issued.leaves, |json, leaf| {
                json.object(|json| {
                    json.key("Node").string(&leaf.node);
                    json.key("Service").string(&leaf.service);
                    json.key("SerialNumber").string(&leaf.serial);
                    json.key("ValidBefore").string(&seconds(leaf.not_after));
                    json.key("RootID").string(&leaf.root_id);
                });
            });
        });
    }))
}

/// Handles `GET /v1/operator/ca/provider`, which reports whether the CA provider can sign certificates.
pub(crate) async fn provider(call: ApiCall) -> Result<ApiReply, ApiError> {
    let Some(status) = report(&call, true).await?.provider else {
        return Err(ApiError::internal(
            "ca.reply",
            "the leader runs an earlier version",
        ));
    };
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Provider").string(&status.name);
            json.key("Reason").string(&status.reason);
            json.key("Problem").string(&status.problem);
            if status.token_expires_millis > 0 {
                json.key("TokenExpires")
                    .string(&rfc3339(UnixMillis(status.token_expires_millis)));
            }
        });
    }))
}

async fn report(call: &ApiCall, without_leaves: bool) -> Result<v1::CaIssuedLeaves, ApiError> {
    match call_ca(
        call,
        Op::Report(v1::CaReport {
            without_leaves,
            node: String::new(),
        }),
    )
    .await?
    {
        CaResult::Issued(issued) => Ok(issued),
        _ => Err(ApiError::internal(
            "ca.reply",
            "unexpected type of reply from the leader",
        )),
    }
}

fn action_reply(result: CaResult) -> Result<ApiReply, ApiError> {
    let CaResult::Done(done) = result else {
        return Err(ApiError::internal(
            "ca.reply",
            "unexpected type of reply from the leader",
        ));
    };
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("ActiveRootID").string(&done.root_id);
            json.key("Report").string(&done.report);
        });
    }))
}

pub(crate) async fn call_ca(call: &ApiCall, op: Op) -> Result<CaResult, ApiError> {
    let reply = call.api.deps.operator.ca(op).await?;
    match reply.result {
        Some(CaResult::Refusal(refusal)) => Err(refused(&refusal)),
        Some(result) => Ok(result),
        None => Err(ApiError::internal(
            "ca.reply",
            "empty reply from the leader",
        )),
    }
}

fn refused(refusal: &v1::CaRefusal) -> ApiError {
    let status = match refusal.reason.as_str() {
        "ca.csr.rate" | "ca.csr.concurrent" => {
            return ApiError::too_many("ca.csr.limit", refusal.message.clone())
                .with_reason(refusal.reason.clone());
        }
        _ if refusal.invalid => StatusCode::BAD_REQUEST,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    ApiError::new(status, refusal.reason.clone(), refusal.message.clone())
}

/// `PUT /v1/internal/connect/ca/sign/:service`: signs a leaf certificate for an agent. The body is a PKCS#10 request in
/// PEM or DER.
pub(crate) async fn sign(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let service = call.required_name("Missing service name")?;
    call.guard
        .require(AclResource::Service, service.as_bytes(), AclAccess::Write)?;
    check_clock(&call)?;
    let max = weft_identity::ca::CSR_BYTES_MAX as u64;
    let csr = call
        .body(max, "the size limit of a certificate request")
        .await?;
    let caller = call.agent_node().to_owned();
    let leaf = call_ca(
        &call,
        Op::Sign(v1::CaSign {
            service,
            csr,
            caller,
            dns_domains: call.api.deps.info.dns_domains(),
        }),
    )
    .await?;
    let CaResult::Leaf(leaf) = leaf else {
        return Err(ApiError::internal(
            "ca.reply",
            "unexpected type of reply from the leader",
        ));
    };
    Ok(ApiReply::bytes(
        "application/octet-stream",
        prost::Message::encode_to_vec(&leaf).into(),
    ))
}

/// Handles `PUT /v1/internal/connect/ca/agent/:node`, which signs the TLS certificate for a client agent's listeners.
/// The body has the same format as for [`sign`].
pub(crate) async fn sign_agent(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let node = call.required_name("Missing node name")?;
    check_clock(&call)?;
    let names = call.query.get("names").unwrap_or_default().split(',');
    let names = names
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect();
    let csr = call
        .body(
            weft_identity::ca::CSR_BYTES_MAX as u64,
            "the size limit of a certificate request",
        )
        .await?;
    let CaResult::Leaf(leaf) =
        call_ca(&call, Op::SignAgent(v1::CaSignAgent { node, csr, names })).await?
    else {
        return Err(ApiError::internal(
            "ca.reply",
            "unexpected type of reply from the leader",
        ));
    };
    Ok(ApiReply::bytes(
        "application/octet-stream",
        prost::Message::encode_to_vec(&leaf).into(),
    ))
}

/// Rejects a request from an agent with a large clock skew before it reaches the CA. Such an agent would retry
/// indefinitely and exhaust `CSRMaxPerSecond`.
fn check_clock(call: &ApiCall) -> Result<(), ApiError> {
    let theirs = call.head.headers.get(CLOCK_HEADER);
    let Some(theirs) = theirs.and_then(|millis| millis.to_str().ok()?.parse().ok()) else {
        return Ok(());
    };
    let ours = call.api.deps.clock.wall();
    match weft_identity::pki::clock_refusal(call.agent_node(), UnixMillis(theirs), ours) {
        Some(why) => Err(ApiError::bad_request("ca.csr.clock", why)),
        None => Ok(()),
    }
}

/// Handles `PUT /v1/internal/connect/ca/intermediate/:datacenter`, which signs the intermediate CA certificate of a
/// secondary datacenter. The body is a PKCS#10 request in PEM or DER.
pub(crate) async fn sign_intermediate(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let datacenter = call.required_name("Missing datacenter")?;
    let max = weft_identity::ca::CSR_BYTES_MAX as u64;
    let csr = call
        .body(max, "the size limit of a certificate request")
        .await?;
    let op = Op::SignIntermediate(v1::CaSignIntermediate { datacenter, csr });
    let CaResult::Intermediate(signed) = call_ca(&call, op).await? else {
        return Err(ApiError::internal(
            "ca.reply",
            "unexpected type of reply from the leader",
        ));
    };
    Ok(ApiReply::bytes(
        "application/octet-stream",
        prost::Message::encode_to_vec(&signed).into(),
    ))
}

/// `GET /v1/agent/connect/ca/leaf/:service`: returns a leaf certificate with its private key.
pub(crate) async fn leaf(call: ApiCall) -> Result<ApiReply, ApiError> {
    let service =
        call.required_name_or(StatusCode::INTERNAL_SERVER_ERROR, "Missing service name")?;
    call.guard
        .require(AclResource::Service, service.as_bytes(), AclAccess::Write)?;
    let options = call.options()?;
    let wait = if options.wait.is_zero() {
        call.api.config.default_query_time
    } else {
        options.wait.min(call.api.config.max_query_time)
    };
    let leaves = &call.api.deps.leaves;
    let _slot = match options.index {
        0 => None,
        _ => Some(call.api.blocking_queries.enter(&call.api.limits(), None)?),
    };
    let found = tokio::select! {
        biased;
        found = leaves.get_with_token(&service, call.token(), options.index, wait) => found,
        () = call.api.stopping.cancelled() => return Err(ApiError::internal("http.stopping", "this agent is stopping")),
    };
    let (leaf, was_known) = found.map_err(|why| leaf_failed(&why))?;
    if options.index != 0 {
        call.renew_permissions().await?;
    }
    require_current_token(&call).await?;
    let index = leaf.index;
    tracing::info!(service.name = %service, ca.serial = %leaf.serial, "returned a leaf certificate and its private key");
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("SerialNumber").string(&leaf.serial);
            json.key("CertPEM").string(&leaf.chain);
            json.key("PrivateKeyPEM").string(leaf.key_sec1.reveal());
            let name = ServiceName::parse(&service);
            json.key("Service").string(name.name());
            if !name.is_in_default() {
                json.key("Namespace").string(name.namespace());
            }
            json.key("ServiceURI").string(&leaf.uri);
            json.key("ValidAfter").string(&seconds(leaf.not_before));
            json.key("ValidBefore").string(&seconds(leaf.not_after));
            json.key("CreateIndex").number(index);
            json.key("ModifyIndex").number(index);
        });
    });
    Ok(reply.indexed(index, was_known))
}

/// Revalidates the caller's token with the servers, bypassing the client agent's token cache. Otherwise, a machine that
/// was just revoked could use its cached token to obtain a replacement certificate.
///
/// If no server is reachable, the cached result applies.
async fn require_current_token(call: &ApiCall) -> Result<(), ApiError> {
    let deps = &call.api.deps;
    if deps.relay.is_some()
        && let Err(TokenError::Unknown) = deps.access.current_authorizer(call.token()).await
    {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "acl.token.unknown",
            "ACL not found",
        ));
    }
    Ok(())
}

fn leaf_failed(why: &LeafError) -> ApiError {
    let status = match why {
        LeafError::Refused { status, .. } => {
            StatusCode::from_u16(*status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
        }
        LeafError::TooMany => StatusCode::TOO_MANY_REQUESTS,
        LeafError::Unreachable(_) | LeafError::Key => StatusCode::INTERNAL_SERVER_ERROR,
    };
    ApiError::new(status, why.reason().to_owned(), why.to_string())
}
