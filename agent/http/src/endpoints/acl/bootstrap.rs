//! Handler for `/v1/acl/bootstrap`, which creates the first management token and does not require a token itself.
//!
//! If all management tokens are lost, an operator can allow another bootstrap by creating the reset file.
//!
//! See the Consul HTTP API docs, "ACLs".

use std::io::ErrorKind;
use std::path::Path;

use http::StatusCode;
use weft_catalog::acl::{MANAGEMENT_POLICY, secret_hash};
use weft_catalog::{CatalogState, ReadTrace};
use weft_identity::Secret;
use weft_proto::v1::{self, acl_command::Op};

use super::endpoint::{
    current_state, decode_value, deleted_after_write, require_writable, write_with_secret,
};
use super::json::write_token_fields;
use super::names::is_uuid;
use super::request_body::AclRequestBody;
use super::token_change::NewToken;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(crate) async fn create(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let body = call
        .optional_json(AclRequestBody::Bootstrap.schema())
        .await?;
    let secret = decode_value(&body, AclRequestBody::Bootstrap, |body| {
        body.text("BootstrapSecret")
    })?;
    let state = current_state(&call).await?;
    let now = call.api.deps.clock.wall();
    let mut new = if secret.is_empty() {
        NewToken::random(now)
    } else {
        check_secret(&state, &secret)?;
        NewToken::with_secret(Secret::new(secret), now)
    };
    new.token.description = "Bootstrap Token (Global Management)".to_owned();
    new.token.policy_ids = vec![MANAGEMENT_POLICY.to_owned()];
    let reset_file = call.api.config.acl_reset_file.as_deref();
    let reset_index = allow_bootstrap(state.acl_bootstrap_index(), reset_file).await?;
    let accessor = new.token.accessor_id.clone();
    let bootstrap = v1::AclBootstrap {
        token: Some(new.token),
        reset_index,
    };
    let state = write_with_secret(&call, Op::Bootstrap(bootstrap), new.secret.reveal()).await?;
    tracing::info!(acl.accessor = %accessor, "ACL system bootstrapped");
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let token = reader.acl_token(&accessor).rows;
    let token = token.ok_or_else(|| deleted_after_write("token"))?;
    let secret = new.secret.reveal();
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("ID").string(secret);
            write_token_fields(json, reader, token, secret);
        });
    }))
}

fn check_secret(state: &CatalogState, secret: &str) -> Result<(), ApiError> {
    if !is_uuid(secret) {
        let text = "BootstrapSecret is not a valid UUID";
        return Err(ApiError::internal("acl.id.invalid", text));
    }
    let trace = ReadTrace::off();
    let known = state.read(&trace).acl_token_by_hash(&secret_hash(secret));
    if known.rows.is_some() {
        let text = "Provided token cannot be used because a token with that secret already exists.";
        return Err(ApiError::internal("acl.token.exists", text));
    }
    Ok(())
}

/// Checks that the ACL system may be bootstrapped, and returns the reset index for the Raft command. `last` is the
/// index of the previous bootstrap, or 0 if the system was never bootstrapped.
///
/// This check runs before anything is proposed, so that unauthenticated clients cannot fill the Raft log.
async fn allow_bootstrap(last: u64, reset_file: Option<&Path>) -> Result<u64, ApiError> {
    let Some(path) = reset_file else {
        return check_reset(last, 0);
    };
    let given = if last == 0 {
        0
    } else {
        read_reset_index(path).await
    };
    let index = check_reset(last, given)?;
    // Remove the file even if the bootstrap later fails, because restoring an old snapshot could make its index valid
    // again.
    match tokio::fs::remove_file(path).await {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::warn!(file.path = %path.display(), %error, "cannot remove the reset file of the ACL bootstrap");
        }
        _ => {}
    }
    Ok(index)
}

fn check_reset(last: u64, given: u64) -> Result<u64, ApiError> {
    if given == last {
        return Ok(given);
    }
    if given == 0 {
        let text =
            format!("Permission denied: ACL bootstrap no longer allowed (reset index: {last})");
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "acl.bootstrap.done",
            text,
        ));
    }
    let text = format!("Invalid bootstrap reset index (specified {given}, reset index: {last})");
    Err(ApiError::internal("acl.bootstrap.reset_index", text))
}

/// Reads the index from the reset file. Returns 0 if the file is missing or invalid.
async fn read_reset_index(path: &Path) -> u64 {
    let text = match tokio::fs::read_to_string(path).await {
        Ok(text) => text,
        Err(error) => {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(file.path = %path.display(), %error, "cannot read the reset file of the ACL bootstrap");
            }
            return 0;
        }
    };
    text.trim().parse().unwrap_or_else(|_| {
        tracing::warn!(
            file.path = %path.display(),
            "the reset file of the ACL bootstrap contains no index"
        );
        0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn second_bootstrap_requires_reset_file_and_deletes_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("acl-bootstrap-reset");
        assert_eq!(allow_bootstrap(0, Some(&path)).await, Ok(0));
        for (content, reason) in [
            (None, "acl.bootstrap.done"),
            (Some("soon"), "acl.bootstrap.done"),
            (Some("11"), "acl.bootstrap.reset_index"),
        ] {
            if let Some(content) = content {
                std::fs::write(&path, content).unwrap();
            }
            let refused = allow_bootstrap(12, Some(&path)).await.unwrap_err();
            assert_eq!(refused.reason, reason, "{content:?}");
            assert_eq!(path.exists(), content.is_some());
        }
        std::fs::write(&path, "12\n").unwrap();
        assert_eq!(allow_bootstrap(12, Some(&path)).await, Ok(12));
        assert!(!path.exists());
        let refused = allow_bootstrap(12, None).await.unwrap_err();
        let text = "Permission denied: ACL bootstrap no longer allowed (reset index: 12)";
        assert_eq!(
            (refused.status.as_u16(), refused.text.as_ref()),
            (403, text)
        );
    }
}
