//! Compiles the JWT providers required by a service's intentions or a gateway's routes.
//!
//! Applies the defaults of `jwt-provider` entries. Keys are fetched by [`crate::token_keys::keys`].
//!
//! See the Consul docs, "JWT provider".

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_catalog::config_entry::mesh::{JwtLocation, JwtProvider};
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_catalog::intention;
use weft_proxy::config::DestinationIntentions;
use weft_proxy::filter::headers::may_change;
use weft_proxy::jwt::{JwtProviderPlan, PayloadForwarding, ProviderKeysPlan, TokenLocation};
use weft_proxy::plan::InboundPlan;

use super::settings;
use crate::inputs::reader::CatalogInputReader;
use crate::problem::{ProblemSeverity, ProxyProblem};
use crate::token_keys::key_source::ProviderKeySource;
use crate::token_keys::keys::{KeyFetcher, ProviderKeys};

/// Returns the JWT providers for a service, with their keys. Providers that have not been loaded yet are omitted, so
/// requests that require their tokens are denied in the meantime.
pub(crate) fn plans(
    inbound: &InboundPlan,
    inputs: &CatalogInputReader,
    keys: &ProviderKeys,
    fetcher: &KeyFetcher,
    problems: &mut Vec<ProxyProblem>,
) -> Vec<JwtProviderPlan> {
    if inbound.http.is_none() {
        // Plain TCP connections do not carry tokens.
        return Vec::new();
    }
    let entry = |name: &str| inputs.entry(Kind::JwtProvider, name)?.1;
    let names = names(&inbound.intentions);
    plans_of(names, entry, keys, fetcher, problems)
}

/// Returns the providers listed in `names`, with their keys. `entry` reads a `jwt-provider` entry. Providers without an
/// entry are omitted.
pub(crate) fn plans_of(
    names: BTreeSet<String>,
    mut entry: impl FnMut(&str) -> Option<Arc<ParsedConfigEntry>>,
    keys: &ProviderKeys,
    fetcher: &KeyFetcher,
    problems: &mut Vec<ProxyProblem>,
) -> Vec<JwtProviderPlan> {
    let mut plans = Vec::new();
    for name in names {
        let Some(entry) = entry(&name) else {
            continue;
        };
        let ConfigEntryBody::JwtProvider(provider) = &entry.body else {
            continue;
        };
        problems.extend(settings::entry_problems(&entry));
        let (keys, failure) = match ProviderKeySource::of(provider) {
            Ok(source) => keys.current(&name, source, fetcher),
            Err(why) => {
                let unusable = ProviderKeysPlan {
                    has_failed: true,
                    ..ProviderKeysPlan::default()
                };
                (unusable, Some(why))
            }
        };
        problems.extend(failure.map(|why| ProxyProblem {
            severity: match keys.key_set {
                Some(_) => ProblemSeverity::Warning,
                None => ProblemSeverity::Critical,
            },
            ..ProxyProblem::new(
                "jwt.keys_unavailable",
                format!("cannot get the keys of jwt-provider {name}: {why}"),
            )
        }));
        let mut plan = provider_plan(&name, provider, keys);
        if let Some(forwarding) = &plan.forwarding
            && !may_change(&forwarding.header)
        {
            let what = format!(
                "jwt-provider {name}: Forwarding.HeaderName {:?} is not a header that can be set",
                forwarding.header
            );
            problems.push(ProxyProblem::new("proxy.setting", what));
            plan.forwarding = None;
        }
        plans.push(plan);
    }
    plans
}

/// Returns the lowercase names of the providers referenced by the intentions.
pub(crate) fn names(intentions: &DestinationIntentions) -> BTreeSet<String> {
    let entries = intentions.entries().into_iter().flatten();
    let entries = entries.filter_map(intention::intentions);
    let names = entries.flat_map(|entry| entry.providers());
    names.map(str::to_ascii_lowercase).collect()
}

fn provider_plan(name: &str, provider: &JwtProvider, keys: ProviderKeysPlan) -> JwtProviderPlan {
    let locations: Vec<TokenLocation> = provider.locations.iter().filter_map(location).collect();
    let forwarding = provider.forwarding.as_ref();
    JwtProviderPlan {
        name: name.to_owned(),
        issuer: provider.issuer.clone(),
        audiences: provider.audiences.clone(),
        locations: if locations.is_empty() {
            JwtProviderPlan::default_locations()
        } else {
            locations
        },
        forwarding: forwarding.map(|forwarding| PayloadForwarding {
            header: forwarding.header_name.clone(),
            is_padded: forwarding.pad,
        }),
        clock_skew_seconds: provider.clock_skew_seconds,
        keys,
    }
}

fn location(location: &JwtLocation) -> Option<TokenLocation> {
    let header = location
        .header
        .as_ref()
        .map(|header| TokenLocation::Header {
            name: header.name.clone(),
            prefix: header.value_prefix.clone(),
            forwards: header.forward,
        });
    let query = location.query_param.as_ref();
    let cookie = location.cookie.as_ref();
    header
        .or_else(|| query.map(|query| TokenLocation::Query(query.name.clone())))
        .or_else(|| cookie.map(|cookie| TokenLocation::Cookie(cookie.name.clone())))
}
