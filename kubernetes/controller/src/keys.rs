//! Makes the cluster's keys, once. A Secret can be created only once, so two controllers agree.

use std::path::Path;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use weft_identity::enrolment::{create_signer, new_secret};
use weft_identity::pki::{CaRequest, CertKind, CertRequest, PemKeyPair, create_ca, create_cert};
use weft_proto::ids::{UnixMillis, new_uuid};

use crate::kube_api::KubeApi;
use crate::objects::TextMap;
use crate::options::ControllerOptions;

/// Nothing renews these certificates.
const DAYS: u32 = 3_650;
const DOMAIN: &str = "consul";
/// The chart allows no more.
const SERVERS_MAX: usize = 7;
/// The name in the certificate with which the controller admits agents.
pub(crate) const LOGIN_NAME: &str = "weft-controller";

/// What the controller needs to call the servers.
pub(crate) async fn for_servers(
    kube: &KubeApi,
    options: &ControllerOptions,
    now: UnixMillis,
) -> anyhow::Result<TextMap> {
    match &options.external_secret {
        Some(name) => kube.secret(name).await?.with_context(|| {
            format!(
                "there is no Secret {name} in the namespace {}: create it with ca.crt and token",
                kube.namespace
            )
        }),
        None => read_or_create(kube, "weft-keys", || server_keys(&options.datacenter, now)).await,
    }
}

/// `tls.crt` and `tls.key` for the logins of agents. These get the CA from a ConfigMap, because a node may read all of a Secret that it mounts.
pub(crate) async fn for_logins(kube: &KubeApi, now: UnixMillis) -> anyhow::Result<TextMap> {
    let create = || {
        let ca = new_ca(now)?;
        let own = server_certificate(
            CertRequest {
                dns_names: vec![LOGIN_NAME.to_owned()],
                ..CertRequest::new(CertKind::Server, "login", DOMAIN)
            },
            &ca,
            now,
        )?;
        Ok(named([
            ("ca.crt", ca.certificate),
            ("tls.crt", own.certificate),
            ("tls.key", own.key.reveal().clone()),
        ]))
    };
    let keys = read_or_create(kube, "weft-login", create).await?;
    let (path, public) = (
        kube.own("api/v1", "configmaps"),
        json!({"metadata": {"name": "weft-login"}, "data": {"ca.crt": keys.get("ca.crt")}}),
    );
    if kube.call(Method::POST, &path, &public).await?.is_none() {
        kube.call(Method::PATCH, &format!("{path}/weft-login"), &public)
            .await?;
    }
    Ok(keys)
}

async fn read_or_create(
    kube: &KubeApi,
    name: &str,
    create: impl FnOnce() -> anyhow::Result<TextMap>,
) -> anyhow::Result<TextMap> {
    if kube.secret(name).await?.is_none()
        && kube
            .call(
                Method::POST,
                &kube.own("api/v1", "secrets"),
                &json!({"metadata": {"name": name}, "stringData": create()?}),
            )
            .await?
            .is_some()
    {
        tracing::info!(secret = name, "created keys");
    }
    kube.secret(name)
        .await?
        .with_context(|| format!("the Secret {name} is gone"))
}

fn server_keys(datacenter: &str, now: UnixMillis) -> anyhow::Result<TextMap> {
    let ca = new_ca(now)?;
    let server = server_certificate(
        CertRequest::new(CertKind::Server, datacenter, DOMAIN),
        &ca,
        now,
    )?;
    let signer = create_signer(
        (datacenter, DOMAIN),
        DAYS,
        &ca,
        (Path::new("ca.crt"), Path::new("ca.key")),
        now,
    )?;
    let (admin, controller, agent) = (new_uuid(), new_uuid(), new_uuid());
    let token = |description: &str, secret: &str| json!({"accessor_id": new_uuid(), "description": description, "secret_sha256": format!("{:x}", Sha256::digest(secret))});
    let mut tokens = [
        token("Administrator in the server pods", &admin),
        token("weft-controller", &controller),
        token("Agent token of the server pods", &agent),
    ];
    (tokens[0]["policies"], tokens[1]["policies"]) =
        (json!(["global-management"]), json!(["global-management"]));
    tokens[2]["node_identities"] = (0..SERVERS_MAX)
        .map(|number| json!({"node_name": format!("weft-server-{number}")}))
        .collect();
    tokens[2]["templated_policies"] = json!(["builtin/dns"]);
    let gossip_key =
        STANDARD.encode(new_secret().context("the system's random number generator failed")?);
    let config = json!({"encrypt": gossip_key, "acl": {"tokens": {"agent": agent, "dns": agent}, "initial_tokens": tokens}});
    Ok(named([
        ("ca.key", ca.key.reveal().clone()),
        ("ca.crt", ca.certificate),
        ("server.key", server.key.reveal().clone()),
        ("server.crt", server.certificate),
        ("signer.key", signer.key.reveal().clone()),
        ("signer.crt", signer.certificate),
        ("secrets.json", config.to_string()),
        ("admin.token", admin),
        ("token", controller),
    ]))
}

fn new_ca(now: UnixMillis) -> anyhow::Result<PemKeyPair> {
    Ok(create_ca(
        &CaRequest {
            days: DAYS,
            ..CaRequest::new(DOMAIN)
        },
        now,
    )?)
}

fn server_certificate(
    request: CertRequest,
    ca: &PemKeyPair,
    now: UnixMillis,
) -> anyhow::Result<PemKeyPair> {
    Ok(create_cert(
        &CertRequest {
            days: DAYS,
            ..request
        },
        ca,
        (Path::new("ca.crt"), Path::new("ca.key")),
        now,
    )?)
}

fn named<const N: usize>(files: [(&str, String); N]) -> TextMap {
    files
        .into_iter()
        .map(|(name, content)| (name.to_owned(), content))
        .collect()
}

/// Derives the token for the pods of each node, so that any controller can hand it out and none stores it.
#[derive(Clone)]
pub(crate) struct NodeTokenKey(pub(crate) String);

impl NodeTokenKey {
    /// Accessor id and secret.
    pub(crate) fn token(&self, node: &str) -> [String; 2] {
        ["accessor", "secret"].map(|part| {
            let mut bytes = [0; 16];
            bytes.copy_from_slice(&Sha256::digest(format!("{part}\n{node}\n{}", self.0))[..16]);
            uuid::Builder::from_random_bytes(bytes)
                .into_uuid()
                .to_string()
        })
    }
}
