//! Access to the Kubernetes API.

use std::fmt::Debug;
use std::time::Duration;

use anyhow::Context as _;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, DeleteParams, ObjectMeta, Patch, PatchParams, PostParams};
use kube::{Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::objects::TextMap;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct KubeApi {
    /// Client for ordinary requests. It applies a timeout, so it cannot be used for watches.
    pub(crate) client: kube::Client,
    pub(crate) watch_client: kube::Client,
    /// The namespace in which weft is installed.
    pub(crate) namespace: String,
}

impl KubeApi {
    pub(crate) async fn connect(namespace: &str) -> anyhow::Result<Self> {
        let client = kube::Client::try_default()
            .await
            .context("no access to the Kubernetes API")?;
        Ok(Self::new(client, namespace))
    }

    pub(crate) fn new(client: kube::Client, namespace: &str) -> Self {
        let watch_client = client.clone();
        let with_timeout = tower::service_fn(move |request| {
            let client = client.clone();
            async move {
                let exchange = async {
                    let (head, body) = client.send(request).await?.into_parts();
                    let body = kube::client::Body::from(body.collect_bytes().await?);
                    Ok::<_, tower::BoxError>(http::Response::from_parts(head, body))
                };
                tokio::time::timeout(REQUEST_TIMEOUT, exchange).await?
            }
        });
        Self {
            client: kube::Client::new(with_timeout, namespace),
            watch_client,
            namespace: namespace.to_owned(),
        }
    }

    /// Returns the API for objects of kind `K` in weft's namespace.
    pub(crate) fn namespaced_api<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(
        &self,
    ) -> Api<K> {
        Api::default_namespaced(self.client.clone())
    }

    /// Returns the data of a Secret in weft's namespace, or `None` if the Secret does not exist.
    pub(crate) async fn secret(&self, name: &str) -> anyhow::Result<Option<TextMap>> {
        let context = || format!("cannot read the Secret {name}");
        let secret = self.namespaced_api::<Secret>().get_opt(name).await;
        let Some(secret) = secret.with_context(context)? else {
            return Ok(None);
        };
        let mut data = TextMap::new();
        for (key, value) in secret.data.unwrap_or_default() {
            data.insert(key, String::from_utf8(value.0).with_context(context)?);
        }
        Ok(Some(data))
    }
}

/// Maps an "already exists" error to `None`.
pub(crate) fn unless_exists<T>(result: kube::Result<T>) -> kube::Result<Option<T>> {
    match result {
        Err(kube::Error::Api(status)) if status.is_already_exists() => Ok(None),
        result => result.map(Some),
    }
}

/// Maps a "not found" error for an object or its kind to `None`.
pub(crate) fn unless_missing<T>(result: kube::Result<T>) -> kube::Result<Option<T>> {
    match result {
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

/// Creates an object, or applies it as a merge patch if an object with the same name exists.
pub(crate) async fn create_or_merge<K>(api: &Api<K>, object: &K) -> kube::Result<()>
where
    K: Resource + Clone + Debug + Serialize + DeserializeOwned,
{
    if unless_exists(api.create(&PostParams::default(), object).await)?.is_none() {
        api.patch(
            &object.name_any(),
            &PatchParams::default(),
            &Patch::Merge(object),
        )
        .await?;
    }
    Ok(())
}

pub(crate) async fn delete_if_present<K: Clone + Debug + DeserializeOwned>(
    api: &Api<K>,
    name: &str,
) -> kube::Result<()> {
    unless_missing(api.delete(name, &DeleteParams::default()).await).map(drop)
}

/// Returns object metadata that contains only a name.
pub(crate) fn metadata(name: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.to_owned()),
        ..ObjectMeta::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake_api::FakeKube;

    #[tokio::test(start_paused = true)]
    async fn create_and_delete_tolerate_only_already_exists_and_not_found() {
        let (kube, mut api) = FakeKube::start();
        let secrets = kube.namespaced_api();
        let secret = Secret {
            metadata: metadata("keys"),
            ..Secret::default()
        };
        tokio::join!(
            async {
                assert!(create_or_merge(&secrets, &secret).await.is_ok());
                assert!(create_or_merge(&secrets, &secret).await.is_err());
                assert!(delete_if_present(&secrets, "keys").await.is_ok());
                assert!(delete_if_present(&secrets, "keys").await.is_err());
            },
            async {
                api.expect("POST").await.fail(409, "AlreadyExists");
                api.expect("PATCH").await.reply(&json!({}));
                api.expect("POST").await.fail(404, "NotFound");
                api.expect("DELETE").await.fail(404, "NotFound");
                api.expect("DELETE").await.fail(409, "Conflict");
            }
        );
    }

    #[tokio::test(start_paused = true)]
    async fn request_times_out_when_response_body_never_ends() {
        let (kube, mut api) = FakeKube::start();
        let (secret, _body) = tokio::join!(kube.secret("keys"), async {
            api.expect("GET").await.stream(200)
        });
        assert!(format!("{:#}", secret.unwrap_err()).contains("deadline"));
    }
}
