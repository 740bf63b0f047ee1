//! Handlers for `/v1/operator/machine-services/:node`, a weft extension. They read and change the services that a
//! machine may run after it has joined with a join token.

use weft_catalog::machine::{MACHINES_MIN_VERSION, allowed_services};
use weft_catalog::{CatalogState, FINALIZE_HINT};
use weft_proto::json::JsonObject;
use weft_proto::v1::{self, machine_command::Op, stamped::Command};

use super::join_token::{requested_services, require_namespaces};
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

const FIELDS: [&str; 6] = [
    "AddServices",
    "AddGateways",
    "AddReadNamespaces",
    "RemoveServices",
    "RemoveGateways",
    "RemoveReadNamespaces",
];

pub(crate) async fn services(call: ApiCall) -> Result<ApiReply, ApiError> {
    let node = call.required_name("Missing node name")?;
    read(&call, ReadFeatures::PLAIN, |pass| {
        // The response is derived from the machine's ACL token, so block on the token table's index.
        let index = pass.reader.acl_token("").index;
        let reply = services_reply(&call.api.deps.backend.state(), &node);
        ReadResult::coarse(index.get(), reply.unwrap_or_else(ApiError::into_reply))
    })
    .await
}

pub(crate) async fn change_services(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let node = call.required_name("Missing node name")?;
    let body = call.optional_json(&schemas::STRICT).await?;
    let body = JsonObject::root(&body)?;
    // Reject unknown fields, so that a removal with a misspelled field name does not appear to succeed.
    if let Some(unknown) = body
        .map()
        .keys()
        .find(|key| !FIELDS.iter().any(|field| field.eq_ignore_ascii_case(key)))
    {
        return Err(body
            .bad_value(unknown, format!("the fields are {}", FIELDS.join(", ")))
            .into());
    }
    let add = requested_services(&body, "Add")?;
    let remove = requested_services(&body, "Remove")?;
    require_namespaces(&call, &add.read_namespaces).await?;
    let lists = [
        (&add.services, &remove.services),
        (&add.gateways, &remove.gateways),
        (&add.read_namespaces, &remove.read_namespaces),
    ];
    let in_both = lists
        .into_iter()
        .find_map(|(added, removed)| added.iter().find(|name| removed.contains(name)));
    if let Some(name) = in_both {
        return Err(ApiError::bad_request(
            "join_token.service",
            format!("{name:?} cannot be both added and removed"),
        ));
    }
    let change = v1::MachineServicesChange {
        node: node.clone(),
        add: Some(add),
        remove: Some(remove),
    };
    machine_token(&call.api.deps.backend.state(), &node)?;
    call.write(Command::Machine(v1::MachineCommand {
        op: Some(Op::ChangeServices(change)),
    }))
    .await?;
    tracing::info!(node.name = %node, "changed the services that a machine may run");
    services_reply(&call.api.deps.backend.state(), &node)
}

fn machine_token<'a>(state: &'a CatalogState, node: &str) -> Result<&'a v1::AclToken, ApiError> {
    if state.cluster_version() < MACHINES_MIN_VERSION {
        return Err(ApiError::internal(
            "upgrade.not_ready",
            format!("The servers keep no records of machines yet: {FINALIZE_HINT}"),
        ));
    }
    state.machine_token(node).ok_or_else(|| {
        let text = format!(
            "no machine {node:?} has an ACL token from a join token: check the name with `weft \
             members`; if it has departed, start it first, or revoke it with `weft revoke`; after \
             a restore, wait a minute for its token to return, and start it with a new join token \
             if it logs join.agent_token"
        );
        ApiError::not_found("machine.unknown", text)
    })
}

fn services_reply(state: &CatalogState, node: &str) -> Result<ApiReply, ApiError> {
    let token = machine_token(state, node)?;
    let allowed = allowed_services(token);
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Node").string(node);
            json.key("AccessorID").string(&token.accessor_id);
            json.key("Services").strings(&allowed.services);
            json.key("Gateways").strings(&allowed.gateways);
            if !allowed.read_namespaces.is_empty() {
                json.key("ReadNamespaces").strings(&allowed.read_namespaces);
            }
        });
    }))
}
