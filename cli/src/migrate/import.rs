//! `weft migrate import`: copies the data of a Consul cluster from its snapshot, and compares the result.
//!
//! A running cluster is read through its snapshot, too: nothing else has the private key of the mesh's CA.
//!
//! Owns: what is copied, and the list of what is not. Never: changes Consul, or deletes anything in weft.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use http::Method;
use serde_json::{Value, json};
use weft_proto::clock::{Clock as _, SystemClock, from_rfc3339};
use weft_proto::v1::migration_command::Step;
use weft_proto::v1::{MigrationPhase, Unit};

use super::api::{self, change, get, has_all_rights, items, refusal};
use super::archive::{self, ConsulArchive};
use super::import_report::ImportReport;
use super::nodes::{self, CatalogNode, NodesByName};
use super::portable::{contains, selected};
use super::records::{RecordKind, RecordsById, intention_entries};
use super::responses::{AgentDescription, ListedKey, ListedRoots};
use super::state::{self, BRIDGE_KEY, take_step};
use super::{ConsulSourceArgs, gossip_keys};
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliFailure, CliResult};
use crate::output::field_text;

/// Beginning of the ids of policies and tokens that every cluster has.
const BUILT_IN_IDS: &str = "00000000-0000-0000-0000-";

/// Copy the data of a Consul cluster: keys, ACLs, config entries, intentions, queries, services without an agent, and the mesh's CA
///
/// Ids and secrets stay the same. It ends with a comparison; the exit code is 1 if weft lacks something that can be copied.
/// The command can be repeated.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft migrate import -from=10.0.0.1:8500 -from-token-file=consul.token\n  weft migrate import backup.snap"
)]
pub(super) struct MigrateImportArgs {
    /// An archive of `consul snapshot save`
    #[arg(
        value_name = "FILE",
        required_unless_present = "from",
        conflicts_with = "from"
    )]
    archive: Option<PathBuf>,
    #[command(flatten)]
    source: ConsulSourceArgs,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: &MigrateImportArgs) -> CliResult {
    crate::with_client(&args.client, async |weft: AgentHttpClient| {
        let mut archive = read_archive(args).await?;
        let mut report = ImportReport::default();
        let registrations = archive.take(archive::REGISTRATION);
        let records = take_records(&mut archive, &mut report);
        check_target(&weft, &registrations, &records).await?;
        take_step(
            &weft,
            Step::RaiseIndex(archive.last_index.saturating_add(1)),
        )
        .await?;
        take_step(&weft, Step::BeginImport(Unit {})).await?;
        // First, because services in the catalog could count as users of weft's own trust domain.
        report.import_ca(&weft, &mut archive).await?;
        // Without ACLs in Consul, weft may have none either, and would refuse to list them.
        let has_acls = !records[&RecordKind::Token].is_empty();
        for (kind, wanted) in records
            .iter()
            .filter(|(kind, _)| has_acls || !kind.is_acl())
        {
            report
                .import_records(&weft, &args.client, *kind, wanted)
                .await?;
        }
        report.import_nodes(&weft, nodes_of(&registrations)).await?;
        take_step(&weft, Step::EndImport(Unit {})).await?;
        if let Some(consul) = args.source.client(&args.client)? {
            gossip_keys::copy(&consul, &weft).await?;
        }
        report.note_rest(archive);
        report.print(weft.format())
    })
}

async fn read_archive(args: &MigrateImportArgs) -> Result<ConsulArchive, CliFailure> {
    let (name, read) = match (args.source.client(&args.client)?, &args.archive) {
        (Some(consul), _) => {
            let response = consul
                .call(Method::GET, "/v1/snapshot", &[], bytes::Bytes::new())
                .await;
            let response = response.map_err(|why| {
                why.context("cannot get Consul's snapshot, which needs a management token")
            })?;
            (
                "Consul's snapshot".to_owned(),
                ConsulArchive::read(&response.body[..]),
            )
        }
        (None, path) => {
            let path = path.clone().unwrap_or_default();
            (
                path.display().to_string(),
                std::fs::File::open(&path)
                    .map_err(|why| why.to_string())
                    .and_then(ConsulArchive::read),
            )
        }
    };
    read.map_err(|why| refusal(format!("{name} cannot be imported: {why}")))
}

fn take_records(
    archive: &mut ConsulArchive,
    report: &mut ImportReport,
) -> BTreeMap<RecordKind, RecordsById> {
    let types = [
        archive::POLICY,
        archive::ROLE,
        archive::AUTH_METHOD,
        archive::BINDING_RULE,
        archive::TOKEN,
        archive::CONFIG_ENTRY,
        archive::QUERY,
        archive::KEY,
    ];
    let mut all: BTreeMap<_, _> = RecordKind::ALL
        .into_iter()
        .zip(types.map(|kind| archive.take(kind)))
        .collect();
    all.entry(RecordKind::ConfigEntry)
        .or_default()
        .extend(intention_entries(&archive.take(archive::INTENTION)));
    let linked = [RecordKind::Policy, RecordKind::Role].map(|kind| &all[&kind]);
    let ids: BTreeSet<_> = linked
        .into_iter()
        .flatten()
        .map(|row| field_text(row, "ID"))
        .collect();
    let now = SystemClock::new().wall();
    let mut records = BTreeMap::new();
    for (kind, mut rows) in all {
        rows.retain(|row| {
            row["ExpirationTime"]
                .as_str()
                .and_then(from_rfc3339)
                .is_none_or(|at| at > now)
        });
        for row in rows.iter_mut().filter_map(Value::as_object_mut) {
            // Consul keeps links to deleted policies and roles, and hides them when it answers.
            for (_, links) in row
                .iter_mut()
                .filter(|(name, _)| kind.is_acl() && ["Policies", "Roles"].contains(&name.as_str()))
            {
                *links = items(links)
                    .iter()
                    .filter(|link| ids.contains(&field_text(link, "ID")))
                    .cloned()
                    .collect();
            }
        }
        let mut by_id = kind.by_id(&rows);
        for (id, _) in by_id
            .iter()
            .filter(|(_, row)| !field_text(row, "Session").is_empty())
        {
            match kind {
                RecordKind::Key => report.leave_out(
                    "lock",
                    id,
                    "the key is copied; the lock comes with `weft migrate bridge -finish`",
                ),
                _ => report.leave_out(kind.plural(), id, "it belongs to a session"),
            }
        }
        by_id.retain(|_, row| kind == RecordKind::Key || field_text(row, "Session").is_empty());
        records.insert(
            kind,
            by_id
                .into_iter()
                .map(|(id, row)| (id, kind.portable(row)))
                .collect(),
        );
    }
    records
}

/// A snapshot has a registration for each node, service and check.
fn nodes_of(registrations: &[Value]) -> NodesByName {
    let mut nodes = BTreeMap::<(String, String), Value>::new();
    for one in registrations.iter().filter(|one| one.is_object()) {
        let node = nodes
            .entry((field_text(one, "PeerName"), field_text(one, "Node")))
            .or_insert_with(|| {
                let mut node = one.clone();
                (node["Meta"], node["Services"], node["Checks"]) =
                    (one["NodeMeta"].clone(), json!([]), json!([]));
                node
            });
        for (single, list) in [("Service", "Services"), ("Check", "Checks")] {
            if let Some(list) = node[list]
                .as_array_mut()
                .filter(|_| one[single].is_object())
            {
                list.push(one[single].clone());
            }
        }
    }
    CatalogNode::all_of(&nodes.into_values().collect())
}

async fn check_target(
    weft: &AgentHttpClient,
    registrations: &[Value],
    records: &BTreeMap<RecordKind, RecordsById>,
) -> CliResult {
    let refuse = |why: String| Err(refusal(why));
    let agent: AgentDescription = get(weft, AgentDescription::PATH, &[]).await?;
    if !agent.is_weft() {
        return refuse("-http-addr must be an agent of weft, but it is one of Consul".into());
    }
    let here = agent.config.datacenter;
    let server = registrations
        .iter()
        .find(|one| one["Service"]["Service"] == "consul");
    if let Some(there) = server
        .map(|one| field_text(one, "Datacenter"))
        .filter(|there| !there.is_empty() && *there != here)
    {
        return refuse(format!(
            "Consul's datacenter is {there:?} and weft's is {here:?}: start weft's servers with the same name"
        ));
    }
    if !has_all_rights(weft, "weft").await? && !records[&RecordKind::Token].is_empty() {
        return refuse("Consul has ACLs and weft has none, so all data would be open: enable them in weft first".into());
    }
    let phase = state::read(weft).await?.phase();
    if phase == MigrationPhase::Finished {
        return refuse(
            "the move is finished, and the import would undo what was written in weft since".into(),
        );
    }
    // The bridge of an earlier version has left only its key.
    if phase.is_owned_by_consul()
        || !get::<Vec<ListedKey>>(weft, &format!("/v1/kv/{BRIDGE_KEY}"), &[])
            .await?
            .is_empty()
    {
        return refuse("a bridge has run, so no further import is needed: `weft migrate bridge` and its -finish copy all changes".into());
    }
    Ok(())
}

/// Accessor ids of the operator's token, and of weft's tokens whose secret Consul has under another accessor id.
async fn tokens_in_use(
    weft: &AgentHttpClient,
    weft_args: &ClientArgs,
    wanted: &RecordsById,
    stored: &RecordsById,
) -> Result<BTreeSet<String>, CliFailure> {
    let renamed = wanted.iter().filter(|(id, _)| !stored.contains_key(*id));
    let secrets = renamed.filter_map(|(_, token)| token["SecretID"].as_str());
    let mut ids = BTreeSet::new();
    ids.extend(api::own_token(weft).await?.map(|token| token.accessor_id));
    for secret in secrets {
        // The secret travels in the header. As a query parameter, which Consul has deprecated, it would end up in access logs.
        let holder = AgentHttpClient::new(&ClientArgs {
            token: Some(secret.to_owned()),
            token_file: None,
            ..weft_args.clone()
        })?;
        ids.extend(
            api::own_token(&holder)
                .await?
                .map(|token| token.accessor_id),
        );
    }
    Ok(ids)
}

impl ImportReport {
    async fn import_records(
        &mut self,
        weft: &AgentHttpClient,
        weft_args: &ClientArgs,
        kind: RecordKind,
        wanted: &RecordsById,
    ) -> CliResult {
        let mut refusals = kind
            .write_all(weft, wanted, &kind.list(weft).await?)
            .await?;
        let mut stored = kind.list(weft).await?;
        let mut equal = 0;
        let needed = if kind == RecordKind::Token {
            tokens_in_use(weft, weft_args, wanted, &stored).await?
        } else {
            BTreeSet::new()
        };
        for (id, record) in wanted {
            let mut stored = stored.remove(id);
            if kind.is_listed_in_part() && kind != RecordKind::Token {
                stored = kind.read(weft, id).await?;
            }
            // weft does not show these secrets.
            let mut record = record.clone();
            record.as_object_mut().into_iter().for_each(|members| {
                members.retain(|name, _| name != "Token" && name != "PrivateKey")
            });
            let why = match (refusals.remove(id), stored) {
                (Some(why), _) => why,
                (None, Some(stored)) if !contains(&stored, &record) => {
                    "weft has stored it differently".to_owned()
                }
                (None, None) if kind != RecordKind::Token => "weft does not have it".to_owned(),
                (None, stored) => {
                    if stored.is_none() {
                        self.leave_out(
                            "accessor id",
                            id,
                            "weft has a token with this secret already, which stays as it is",
                        );
                    }
                    equal += 1;
                    continue;
                }
            };
            let name = record["Name"]
                .as_str()
                .filter(|_| kind != RecordKind::ConfigEntry)
                .unwrap_or(id);
            self.add_missing(kind.plural(), name, &why);
        }
        for (id, record) in stored
            .iter()
            .filter(|(id, _)| !id.starts_with(BUILT_IN_IDS) && !needed.contains(*id))
        {
            let name = ["Description", "Name"]
                .map(|field| field_text(record, field))
                .into_iter()
                .find(|text| !text.is_empty());
            let name = name.map_or_else(String::new, |name| format!("({name})"));
            let why = format!("made in weft, or deleted in Consul after an earlier import {name}");
            self.add_only_in_weft(kind.plural(), id, why.trim_end());
        }
        if !wanted.is_empty() {
            self.count(kind.plural(), wanted.len(), equal);
        }
        Ok(())
    }

    async fn import_nodes(&mut self, weft: &AgentHttpClient, mut nodes: NodesByName) -> CliResult {
        const KIND: &str = "nodes without an agent";
        for node in nodes
            .values()
            .filter(|node| node.has_agent() && !node.services.is_empty())
        {
            self.leave_out(
                "host",
                &node.name(),
                &format!(
                    "its {} services come with `weft migrate host`",
                    node.services.len()
                ),
            );
        }
        nodes.retain(|_, node| !node.has_agent() && !node.is_mirror());
        let known = CatalogNode::list(weft).await?;
        let mut refusals = BTreeMap::new();
        for (name, node) in &nodes {
            let refusal = match known.get(name) {
                Some(known) if known.has_agent() => {
                    Some("an agent of weft has this name".to_owned())
                }
                known => nodes::send_all(weft, &node.requests(known)).await?,
            };
            refusals.extend(refusal.map(|why| (name, why)));
        }
        let stored = CatalogNode::list(weft).await?;
        for (name, _) in nodes.iter().filter(|(name, node)| {
            !stored
                .get(*name)
                .is_some_and(|stored| stored.contains(node))
        }) {
            refusals
                .entry(name)
                .or_insert_with(|| "weft has stored it differently".to_owned());
        }
        self.count(KIND, nodes.len(), nodes.len() - refusals.len());
        for (name, why) in refusals {
            self.add_missing(KIND, name, &why);
        }
        Ok(())
    }

    async fn import_ca(
        &mut self,
        weft: &AgentHttpClient,
        archive: &mut ConsulArchive,
    ) -> CliResult {
        let (roots, keys) = (
            archive.take(archive::CA_ROOT),
            archive.take(archive::CA_PROVIDER),
        );
        let (Some(config), Some(active)) = (
            archive.take(archive::CA_CONFIG).pop(),
            roots.iter().find(|root| root["Active"] == true),
        ) else {
            return Ok(());
        };
        let certificate = field_text(active, "RootCert");
        let own = keys.iter().find(|state| {
            field_text(state, "RootCert").trim() == certificate.trim()
                && field_text(state, "IntermediateCert").is_empty()
        });
        let refusal = match own.filter(|_| config["Provider"] == "consul") {
            Some(own) => {
                let mut settings = selected(
                    &config["Config"],
                    &[
                        "LeafCertTTL",
                        "IntermediateCertTTL",
                        "RootCertTTL",
                        "CSRMaxPerSecond",
                        "CSRMaxConcurrent",
                    ],
                );
                (
                    settings["ClusterID"],
                    settings["RootCert"],
                    settings["PrivateKey"],
                ) = (
                    config["ClusterID"].clone(),
                    certificate.into(),
                    own["PrivateKey"].clone(),
                );
                let older: Vec<_> = roots
                    .iter()
                    .filter(|root| root["Active"] != true)
                    .map(|root| &root["RootCert"])
                    .collect();
                let body = json!({"Config": settings, "IntermediateCerts": active["IntermediateCerts"], "OlderRoots": older});
                change(weft, Method::PUT, "/v1/operator/ca/import", &[], &body).await?
            }
            None if config["Provider"] == "consul" => {
                self.leave_out(
                    "mesh CA",
                    "",
                    "this is a secondary datacenter, which gets its CA from weft's primary one",
                );
                return Ok(());
            }
            None if config["Provider"] == "vault" => {
                let ours: ListedRoots = get(weft, ListedRoots::PATH, &[]).await?;
                let id = field_text(&config, "ClusterID");
                (!ours.trusts(&format!("{id}.consul"), &certificate)).then(|| {
                    format!("weft's servers must first start with Consul's root_pki_path, another intermediate_pki_path and cluster_id = {id:?} in connect.ca_config")
                })
            }
            None => Some(format!("its key is in the provider {}", config["Provider"])),
        };
        self.count("mesh CA", 1, usize::from(refusal.is_none()));
        let domain = format!("{}.consul", field_text(&config, "ClusterID"));
        if let Some(why) = refusal {
            self.add_missing(
                "mesh CA",
                &domain,
                &format!("{why}; the proxies of both clusters cannot call each other"),
            );
        }
        Ok(())
    }

    fn note_rest(&mut self, mut archive: ConsulArchive) {
        for (number, kind, name, why) in [
            (
                archive::SESSION,
                "session",
                "ID",
                "it stays in Consul until `weft migrate bridge -finish`",
            ),
            (
                archive::PEERING,
                "peering",
                "Name",
                "establish it again once the peer runs weft",
            ),
            (
                archive::FEDERATION_STATE,
                "federation state",
                "Datacenter",
                "weft's servers of all datacenters join each other directly",
            ),
            (
                archive::AUTOPILOT,
                "autopilot settings",
                "",
                "they belong to Consul's servers; see `weft operator autopilot`",
            ),
        ] {
            for record in archive.take(number) {
                self.leave_out(kind, &field_text(&record, name), why);
            }
        }
        for (number, count) in archive.remaining() {
            self.add_missing(
                &format!("records of type {number}"),
                &count.to_string(),
                "this version of weft does not know the type",
            );
        }
    }
}
