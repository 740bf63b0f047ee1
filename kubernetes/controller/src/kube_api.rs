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
    /// Its requests have a timeout, so it cannot watch.
    pub(crate) client: kube::Client,
    pub(crate) watch_client: kube::Client,
    /// weft's own namespace.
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

    /// The objects of a kind in weft's namespace.
    pub(crate) fn own_api<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(
        &self,
    ) -> Api<K> {
        Api::default_namespaced(self.client.clone())
    }

    /// The data of a Secret in weft's namespace.
    pub(crate) async fn secret(&self, name: &str) -> anyhow::Result<Option<TextMap>> {
        let context = || format!("cannot read the Secret {name}");
        let secret = self.own_api::<Secret>().get_opt(name).await;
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

/// Turns the error that an object exists already into `None`.
pub(crate) fn unless_exists<T>(result: kube::Result<T>) -> kube::Result<Option<T>> {
    match result {
        Err(kube::Error::Api(status)) if status.is_already_exists() => Ok(None),
        result => result.map(Some),
    }
}

/// Turns the error that an object or its kind does not exist into `None`.
pub(crate) fn unless_missing<T>(result: kube::Result<T>) -> kube::Result<Option<T>> {
    match result {
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

/// Creates an object, or merges it into the one that has its name.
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

/// Metadata with only a name.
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
    async fn only_an_object_that_exists_is_merged_and_other_failures_are_errors() {
        let (kube, mut api) = FakeKube::start();
        let secrets = kube.own_api();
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
    async fn a_response_that_never_ends_is_an_error() {
        let (kube, mut api) = FakeKube::start();
        let (secret, _body) = tokio::join!(kube.secret("keys"), async {
            api.expect("GET").await.stream(200)
        });
        assert!(format!("{:#}", secret.unwrap_err()).contains("deadline"));
    }
}
