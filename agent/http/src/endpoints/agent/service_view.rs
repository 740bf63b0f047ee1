//! One local service as the API returns it: with its content hash and, on request, the sources of its values.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use http::header::HeaderName;
use serde_json::json;
use weft_api::agent::service_sources::{
    InheritedFieldsEntry, RegisteredValuesEntry, ServiceSourcesEntry, ServiceWeightsEntry,
    TagCheckEntry,
};
use weft_config::definition::weights_of;
use weft_local::{ServiceSources, TagCheckState};
use weft_proto::json::records;
use weft_proto::v1;

use super::agent_service::{header, may_read};
use crate::endpoints::config::merge_central_config;
use crate::request::call::ApiCall;
use crate::request::reply::ApiReply;

const CONTENT_HASH: HeaderName = HeaderName::from_static("x-consul-contenthash");

pub(super) struct ServiceView {
    /// The service. For a sidecar, settings from config entries are merged in.
    pub(super) service: v1::Service,
    /// Hash of `service`.
    pub(super) hash: String,
    pub(super) sources: ServiceSources,
}

impl ServiceView {
    /// Returns `None` if the service is unknown or the caller may not read it.
    pub(super) async fn find(call: &ApiCall, id: &str) -> Option<Self> {
        let found = call.api.deps.local.service_sources(id);
        let sources = found.filter(|found| may_read(call, &found.current.service))?;
        Some(Self::of(call, sources).await)
    }

    pub(super) async fn of(call: &ApiCall, sources: ServiceSources) -> Self {
        let own = &sources.current.service;
        let own_hash = &sources.content_hash;
        let (service, hash) = match merge_central_config::of_local_sidecar(call, own).await {
            None => (own.clone(), own_hash.clone()),
            Some(merged) => {
                let hasher = BuildHasherDefault::<DefaultHasher>::new();
                let hash = hasher.hash_one((own_hash, &merged.proxy_json));
                (merged, format!("{hash:016x}"))
            }
        };
        Self {
            service,
            hash,
            sources,
        }
    }

    pub(super) fn reply(&self, call: &ApiCall, with_sources: bool) -> ApiReply {
        let datacenter = &call.api.deps.info.datacenter;
        let reply = ApiReply::json_from(|json| {
            records::agent_service(json, &self.service, datacenter, |json| {
                json.key("ContentHash").string(&self.hash);
                if with_sources {
                    json.key("Sources")
                        .value(&json!(sources_entry(&self.sources)));
                }
            });
        });
        reply.with(CONTENT_HASH, header(&self.hash))
    }
}

fn sources_entry(sources: &ServiceSources) -> ServiceSourcesEntry {
    let registered = &sources.registered.service;
    let v1::Weights { passing, warning } = weights_of(registered);
    let meta = registered.meta.iter();
    let inherited = sources.inherited.as_ref();
    ServiceSourcesEntry {
        registered: RegisteredValuesEntry {
            tags: registered.tags.clone(),
            meta: meta
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect(),
            weights: ServiceWeightsEntry { passing, warning },
        },
        overlay: sources.overlay.as_ref().map(|overlay| json!(overlay)),
        tag_checks: sources.tag_checks.iter().map(tag_check_entry).collect(),
        inherited: inherited.map(|inherited| InheritedFieldsEntry {
            service_id: inherited.parent.service.short_id().to_owned(),
            fields: inherited.names().map(str::to_owned).collect(),
        }),
    }
}

fn tag_check_entry(state: &TagCheckState) -> TagCheckEntry {
    let kind = &state.definition.check().kind;
    TagCheckEntry {
        tag: state.definition.tag().to_owned(),
        r#type: kind.type_name().to_owned(),
        interval: weft_proto::duration::format(kind.interval()),
        status: state.status_name().to_owned(),
        output: state.output.clone(),
    }
}
