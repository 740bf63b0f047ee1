//! Maintains an in-memory cache of all objects of a kind.
//!
//! The cache never exposes an incomplete list, and an object that fails to parse does not affect other objects.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::Resource;
use kube::api::{Api, ApiResource, DynamicObject, ObjectMeta, TypeMeta};
use kube::core::DynamicResourceScope;
use kube::runtime::watcher::{self, Event};
use parking_lot::Mutex;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use weft_base::Backoff;

use crate::kube_api::KubeApi;
use crate::objects::custom::CustomKind;
use crate::objects::fields;

/// Backoff for failed watches. The maximum delay is short because new pods wait for the controller.
const RETRIES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(4));
/// Interval between checks for a kind whose CRD is not installed.
const MISSING_KIND_PAUSE: Duration = Duration::from_secs(15);

/// Starts watches that report each change to `changed`.
pub(crate) struct ClusterWatches<'a> {
    pub(crate) kube: &'a KubeApi,
    pub(crate) changed: &'a watch::Sender<()>,
}

/// A struct with the fields of an object that the controller uses. Changes to other fields are not reported.
pub(crate) trait WatchedFields:
    DeserializeOwned + PartialEq + Send + Sync + 'static
{
}
impl<T: DeserializeOwned + PartialEq + Send + Sync + 'static> WatchedFields for T {}

impl ClusterWatches<'_> {
    pub(crate) fn built_in<K: Resource<DynamicType = ()>, T: WatchedFields>(
        &self,
        selection: watcher::Config,
    ) -> WatchedKind<T> {
        self.start(ApiResource::erase::<K>(&()), selection)
    }

    pub(crate) fn custom<T: WatchedFields>(&self, kind: CustomKind) -> WatchedKind<T> {
        self.start(kind.resource(), watcher::Config::default())
    }

    fn start<T: WatchedFields>(
        &self,
        resource: ApiResource,
        selection: watcher::Config,
    ) -> WatchedKind<T> {
        let api = Api::all_with(self.kube.watch_client.clone(), &resource);
        let objects = WatchedKind(Arc::default());
        let mut writer = WatchWriter {
            types: TypeMeta {
                api_version: resource.api_version,
                kind: resource.kind,
            },
            current: objects.0.clone(),
            listed: BTreeMap::new(),
        };
        let changed = self.changed.clone();
        let sink = Box::new(move |event| {
            if writer.apply(event) {
                changed.send_replace(());
            }
        });
        tokio::spawn(run_watch(api, selection, sink));
        objects
    }
}

/// The cached objects of one kind.
pub(crate) struct WatchedKind<T>(SharedObjects<T>);

impl<T> WatchedKind<T> {
    /// Returns the objects, oldest first, or `None` if the initial list has not completed.
    pub(crate) fn list(&self) -> Option<Vec<Arc<T>>> {
        Some(self.0.lock().as_ref()?.values().cloned().collect())
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ObjectKey {
    created: Option<Time>,
    uid: Option<String>,
}

type ObjectsByAge<T> = BTreeMap<ObjectKey, Arc<T>>;
type SharedObjects<T> = Arc<Mutex<Option<ObjectsByAge<T>>>>;

struct WatchWriter<T> {
    types: TypeMeta,
    current: SharedObjects<T>,
    /// The objects of the list in progress. They replace `current` when the list is complete.
    listed: ObjectsByAge<T>,
}

impl<T: WatchedFields> WatchWriter<T> {
    /// Returns whether the objects have changed.
    fn apply(&mut self, event: Event<UnparsedObject>) -> bool {
        match event {
            Event::Init => self.listed.clear(),
            Event::InitApply(object) => {
                if let Some(parsed) = self.read(&object) {
                    self.listed.insert(object.key(), parsed);
                }
            }
            Event::InitDone => {
                let mut current = self.current.lock();
                let before = current.replace(std::mem::take(&mut self.listed));
                return before != *current;
            }
            Event::Apply(object) => {
                if let Some(parsed) = self.read(&object)
                    && let Some(current) = &mut *self.current.lock()
                {
                    return current.insert(object.key(), parsed.clone()) != Some(parsed);
                }
            }
            Event::Delete(object) => {
                if let Some(current) = &mut *self.current.lock() {
                    return current.remove(&object.key()).is_some();
                }
            }
        }
        false
    }

    /// Parses an object. On failure, returns the last valid version, because dropping the object would delete the weft
    /// state that it configures.
    fn read(&self, object: &UnparsedObject) -> Option<Arc<T>> {
        match object
            .to_value(&self.types)
            .and_then(serde_json::from_value)
        {
            Ok(parsed) => Some(Arc::new(parsed)),
            Err(error) => {
                let ObjectMeta {
                    namespace, name, ..
                } = &object.metadata;
                tracing::error!(kind = self.types.kind, namespace, name, %error, "cannot read an object");
                self.current.lock().as_ref()?.get(&object.key()).cloned()
            }
        }
    }
}

/// Runs a watch and passes its events to `sink`. This function is not generic, so that kube's watcher is compiled only
/// once.
async fn run_watch(
    api: Api<UnparsedObject>,
    selection: watcher::Config,
    mut sink: Box<dyn FnMut(Event<UnparsedObject>) + Send>,
) {
    let start = || watcher::watcher(api.clone(), selection.clone()).boxed();
    let mut events = start();
    let mut retries = RETRIES;
    loop {
        // Reset the backoff after a period without errors, because a healthy watch may produce no events.
        let Ok(event) = timeout(retries.max(), events.next()).await else {
            retries.reset();
            continue;
        };
        match event {
            None => return,
            Some(Ok(event)) => {
                if matches!(event, Event::Apply(_) | Event::Delete(_)) {
                    retries.reset();
                }
                sink(event);
            }
            // The kind's CRD is not installed, so report an empty list.
            Some(Err(watcher::Error::InitialListFailed(error))) if is_not_found(&error) => {
                sink(Event::Init);
                sink(Event::InitDone);
                sleep(MISSING_KIND_PAUSE).await;
            }
            Some(Err(error)) => {
                tracing::warn!(path = api.resource_url(), %error, "a watch has failed; retrying");
                // The CRD was deleted. Restart the watcher, because kube would otherwise retry the watch forever
                // without listing again.
                if matches!(&error, watcher::Error::WatchStartFailed(why) if is_not_found(why)) {
                    events = start();
                }
                sleep(retries.fail()).await;
            }
        }
    }
}

fn is_not_found(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.is_not_found())
}

/// An object stored as raw JSON. With `DynamicObject` or `DeserializeGuard`, a single spec that exceeds serde_json's
/// recursion limit would fail the whole list.
#[derive(Clone, Debug)]
struct UnparsedObject {
    metadata: ObjectMeta,
    json: Box<RawValue>,
}

// `managedFields` is omitted because it is nested as deeply as the spec.
fields!(ObjectIdentity {
    name: Option<String>,
    namespace: Option<String>,
    uid: Option<String>,
    resource_version: Option<String>,
    creation_timestamp: Option<Time>,
});
fields!(IdentifiedObject {
    metadata: ObjectIdentity,
});

impl UnparsedObject {
    fn key(&self) -> ObjectKey {
        ObjectKey {
            created: self.metadata.creation_timestamp.clone(),
            uid: self.metadata.uid.clone(),
        }
    }

    fn to_value(&self, types: &TypeMeta) -> serde_json::Result<Value> {
        let mut object: DynamicObject = serde_json::from_str(self.json.get())?;
        // Set the type explicitly, because the items of a list response may omit their kind.
        object.types = Some(types.clone());
        if let Some(annotations) = &mut object.metadata.annotations {
            annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
        }
        serde_json::to_value(object)
    }
}

impl<'de> Deserialize<'de> for UnparsedObject {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let json = Box::<RawValue>::deserialize(input)?;
        let IdentifiedObject { metadata } =
            serde_json::from_str(json.get()).map_err(D::Error::custom)?;
        let metadata = ObjectMeta {
            name: metadata.name,
            namespace: metadata.namespace,
            uid: metadata.uid,
            resource_version: metadata.resource_version,
            creation_timestamp: metadata.creation_timestamp,
            ..ObjectMeta::default()
        };
        Ok(Self { metadata, json })
    }
}

impl Resource for UnparsedObject {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::kind(resource)
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::group(resource)
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::version(resource)
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::plural(resource)
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests;
