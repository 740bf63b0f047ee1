//! Requests to the Kubernetes API, and watches.
//!
//! Never: shows a list that is not complete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use http::{Method, Request, header};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Secret;
use kube::Resource;
use kube::api::{Api, ApiResource, DynamicObject};
use kube::runtime::watcher::{self, Event};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;

use crate::objects::TextMap;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Interval at which a kind that is not installed is looked for.
const MISSING_KIND_PAUSE: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(crate) struct KubeApi {
    /// Its requests have a timeout, so it cannot watch.
    pub(crate) client: kube::Client,
    watch_client: kube::Client,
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

    /// Path of a kind in weft's namespace. `group`: such as `api/v1`.
    pub(crate) fn own(&self, group: &str, plural: &str) -> String {
        format!("/{group}/namespaces/{}/{plural}", self.namespace)
    }

    /// `None`: there is no such object, or there is one already, or it has changed meanwhile. A `PATCH` merges, or with a `fieldManager` applies.
    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> anyhow::Result<Option<Value>> {
        let kind = match method {
            Method::PATCH if path.contains("fieldManager=") => "application/apply-patch+yaml",
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let body = if body.is_null() {
            Vec::new()
        } else {
            serde_json::to_vec(body)?
        };
        let request = Request::builder()
            .method(&method)
            .uri(path)
            .header(header::CONTENT_TYPE, kind)
            .body(body)?;
        match tokio::time::timeout(REQUEST_TIMEOUT, self.client.request::<Value>(request))
            .await
            .with_context(|| format!("{method} {path}"))?
        {
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(None),
            answer => answer.map(Some).with_context(|| format!("{method} {path}")),
        }
    }

    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Option<Value>> {
        self.call(Method::GET, path, &Value::Null).await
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

    /// Follows all objects of a kind, and reports each change to `changed`. `api_version`: such as `v1` or `apps/v1`.
    pub(crate) fn watch<T: DeserializeOwned + PartialEq + Send + Sync + 'static>(
        &self,
        api_version: &str,
        (kind, selection): (&str, watcher::Config),
        changed: &watch::Sender<()>,
    ) -> WatchedKind<T> {
        let (objects, changed) = (WatchedKind::<T>(Arc::default()), changed.clone());
        let (shared, mut listed) = (objects.0.clone(), BTreeMap::new());
        let note = move |event: Event<(ObjectKey, Value)>| {
            let parse = |key: &ObjectKey, object| {
                serde_json::from_value(object)
                    .inspect_err(
                        |error| tracing::error!(object = key.1, %error, "cannot read an object"),
                    )
                    .ok()
                    .map(Arc::new)
            };
            let mut known = shared.lock();
            let is_change = match (event, known.as_mut()) {
                (Event::Init, _) => {
                    listed.clear();
                    false
                }
                (Event::InitApply((key, object)), _) => {
                    listed.extend(parse(&key, object).map(|object| (key, object)));
                    false
                }
                (Event::InitDone, before) => {
                    let is_change = before.is_none_or(|before| *before != listed);
                    *known = Some(std::mem::take(&mut listed));
                    is_change
                }
                (Event::Apply((key, object)), Some(known)) => parse(&key, object)
                    .is_some_and(|object| known.insert(key, object.clone()) != Some(object)),
                (Event::Delete((key, _)), Some(known)) => known.remove(&key).is_some(),
                (_, None) => false,
            };
            if is_change {
                changed.send_replace(());
            }
        };
        let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));
        let resource = ApiResource {
            group: group.to_owned(),
            version: version.to_owned(),
            api_version: api_version.to_owned(),
            kind: kind.to_owned(),
            plural: plural(kind),
        };
        tokio::spawn(follow(
            self.watch_client.clone(),
            (resource, selection),
            Box::new(note),
        ));
        objects
    }
}

/// Turns the error that an object exists already into `None`.
pub(crate) fn unless_exists<T>(result: kube::Result<T>) -> kube::Result<Option<T>> {
    match result {
        Err(kube::Error::Api(status)) if status.is_already_exists() => Ok(None),
        result => result.map(Some),
    }
}

/// The name of a kind in paths.
pub(crate) fn plural(kind: &str) -> String {
    match kind.to_lowercase() {
        name if name.ends_with("sh") || name.ends_with("ss") => name + "es",
        name if name.ends_with('s') => name,
        name => name + "s",
    }
}

/// Time of creation, and uid: the oldest object comes first.
type ObjectKey = (String, String);
type ObjectsByAge<T> = BTreeMap<ObjectKey, Arc<T>>;

/// The objects of a kind.
pub(crate) struct WatchedKind<T>(Arc<Mutex<Option<ObjectsByAge<T>>>>);

impl<T> WatchedKind<T> {
    /// `None`: they are not known yet.
    pub(crate) fn list(&self) -> Option<Vec<Arc<T>>> {
        Some(self.0.lock().as_ref()?.values().cloned().collect())
    }
}

type EventSink = Box<dyn FnMut(Event<(ObjectKey, Value)>) + Send>;

async fn follow(
    client: kube::Client,
    (resource, selection): (ApiResource, watcher::Config),
    mut note: EventSink,
) {
    let keyed = |mut object: DynamicObject| {
        object.types = Some(kube::api::TypeMeta {
            api_version: resource.api_version.clone(),
            kind: resource.kind.clone(),
        });
        let mut object = serde_json::to_value(object).unwrap_or_default();
        if let Some(annotations) = object
            .pointer_mut("/metadata/annotations")
            .and_then(Value::as_object_mut)
        {
            annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
        }
        let text = |name: &str| {
            object["metadata"][name]
                .as_str()
                .unwrap_or_default()
                .to_owned()
        };
        ((text("creationTimestamp"), text("uid")), object)
    };
    let mut events =
        watcher::watcher(Api::<DynamicObject>::all_with(client, &resource), selection).boxed();
    while let Some(event) = events.next().await {
        match event {
            Ok(Event::Init) => note(Event::Init),
            Ok(Event::InitDone) => note(Event::InitDone),
            Ok(Event::InitApply(object)) => note(Event::InitApply(keyed(object))),
            Ok(Event::Apply(object)) => note(Event::Apply(keyed(object))),
            Ok(Event::Delete(object)) => note(Event::Delete(keyed(object))),
            // Its definition is not installed, so there are no objects.
            Err(watcher::Error::InitialListFailed(kube::Error::Api(status)))
                if status.code == 404 =>
            {
                note(Event::Init);
                note(Event::InitDone);
                tokio::time::sleep(MISSING_KIND_PAUSE).await;
            }
            Err(error) => {
                tracing::warn!(kind = resource.kind, %error, "a watch has failed; retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}
