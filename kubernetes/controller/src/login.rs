//! Admits the agents of nodes: exchanges the token of an agent's pod for a join token, and the token for the pods of its node.
//!
//! Never: takes the name of the node from the request. Kubernetes confirms it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

use crate::keys::NodeTokenKey;
use crate::kube_api::KubeApi;
use crate::objects::TextMap;
use crate::weft_api::{WeftApi, items, text};

pub(crate) const PORT: u16 = 8443;
const AUDIENCE: &str = "weft";
const CONNECTIONS_MAX: usize = 256;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(25);
const TOKEN_BYTES_MAX: usize = 16 << 10;

pub(crate) struct AgentLogins {
    pub(crate) kube: KubeApi,
    pub(crate) weft: WeftApi,
    pub(crate) cluster: String,
    pub(crate) key: NodeTokenKey,
}

impl AgentLogins {
    pub(crate) async fn serve(self, keys: &TextMap) -> anyhow::Result<()> {
        let pem = |name: &str| keys.get(name).map(String::as_bytes).unwrap_or_default();
        let config = rustls::ServerConfig::builder().with_no_client_auth();
        let config = config.with_single_cert(
            vec![CertificateDer::from_pem_slice(pem("tls.crt"))?],
            PrivateKeyDer::from_pem_slice(pem("tls.key"))?,
        )?;
        let (acceptor, logins, permits) = (
            TlsAcceptor::from(Arc::new(config)),
            Arc::new(self),
            Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        );
        let listener = TcpListener::bind(("0.0.0.0", PORT))
            .await
            .context("cannot listen for agents")?;
        loop {
            let permit = permits.clone().acquire_owned().await?;
            let (stream, _) = listener.accept().await?;
            let (acceptor, logins) = (acceptor.clone(), logins.clone());
            // An agent without an answer asks again.
            tokio::spawn(tokio::time::timeout(CONNECTION_TIMEOUT, async move {
                let (stream, _permit) = (acceptor.accept(stream).await.ok()?, permit);
                let service = hyper::service::service_fn(|request| logins.answer(request));
                hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service)
                    .await
                    .ok()
            }));
        }
    }

    async fn answer(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        let (status, body) = match self.admit(request.into_body()).await {
            Ok(settings) => (StatusCode::OK, settings.to_string()),
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "an agent was not admitted");
                (StatusCode::FORBIDDEN, format!("{error:#}"))
            }
        };
        let mut response = Response::new(Full::from(body));
        *response.status_mut() = status;
        Ok(response)
    }

    /// The agent's configuration.
    async fn admit(&self, body: Incoming) -> anyhow::Result<Value> {
        let token = weft_outbound::read_body(body, TOKEN_BYTES_MAX)
            .await
            .map_err(anyhow::Error::msg)?;
        let review = json!({"spec": {"token": String::from_utf8_lossy(&token).trim(), "audiences": [AUDIENCE]}});
        let review = self
            .kube
            .call(
                Method::POST,
                "/apis/authentication.k8s.io/v1/tokenreviews",
                &review,
            )
            .await?
            .unwrap_or_default();
        let node = reviewed_node(&review["status"], &self.kube.namespace)?;
        let [accessor, secret] = self.key.token(node);
        self.weft
            .get(&format!("/v1/acl/token/{accessor}"))
            .await
            .context(
                "the token for this node's pods cannot be read; the leading controller makes it",
            )?;
        let created = self
            .weft
            .call(
                Method::PUT,
                "/v1/operator/join-token",
                &json!({"Node": node, "TTL": "10m"}),
            )
            .await?;
        tracing::info!(node.name = node, "admitted an agent");
        // The agent's own token reads only `default`, and pods look up names of all namespaces.
        Ok(
            json!({"join_token": created["Token"], "acl": {"tokens": {"dns": secret}}, "kubernetes": {"cluster": self.cluster, "token": secret}}),
        )
    }
}

/// The node of an agent's pod, from the status of a TokenReview.
fn reviewed_node<'a>(status: &'a Value, namespace: &str) -> anyhow::Result<&'a str> {
    ensure!(
        status["authenticated"] == true
            && items(&status["audiences"]).any(|audience| audience == AUDIENCE),
        "Kubernetes does not accept the token for the audience {AUDIENCE}: {}",
        text(&status["error"])
    );
    let user = &status["user"];
    ensure!(
        user["username"] == format!("system:serviceaccount:{namespace}:weft-agent"),
        "{} is not the account of weft's agents",
        user["username"]
    );
    user["extra"]["authentication.kubernetes.io/node-name"][0]
        .as_str()
        .context("the token names no node; that needs Kubernetes 1.30")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_pod_of_an_agent_gets_a_node() {
        let user = json!({"username": "system:serviceaccount:weft:weft-agent", "extra": {"authentication.kubernetes.io/node-name": ["node1"]}});
        let good = json!({"authenticated": true, "audiences": ["weft"], "user": user});
        assert_eq!(reviewed_node(&good, "weft").unwrap(), "node1");
        assert!(reviewed_node(&good, "other").is_err());
        for missing in [
            "/authenticated",
            "/audiences",
            "/user/username",
            "/user/extra",
        ] {
            let mut status = good.clone();
            status.pointer_mut(missing).unwrap().take();
            assert!(reviewed_node(&status, "weft").is_err(), "{missing}");
        }
    }
}
