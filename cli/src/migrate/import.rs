//! `weft migrate import`: copies the data of a Consul cluster from a snapshot, and verifies the result.
//!
//! A running cluster is also read through a snapshot, because only snapshots contain the private key of the mesh CA.
//!
//! The import reports the records that it omits. It does not modify Consul or delete anything in weft.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use http::Method;
use serde::Deserialize;
use serde_json::Value;
use weft_proto::clock::{Clock as _, SystemClock, from_rfc3339};
use weft_proto::v1::migration_command::Step;
use weft_proto::v1::{MigrationPhase, Unit};

use super::api::{self, get, refusal, require_management_token};
use super::archive::{self, ConsulArchive};
use super::import_ca::ArchivedCa;
use super::import_report::ImportReport;
use super::node_records::ArchivedRegistration;
use super::nodes::{self, CatalogNode, NodesByName};
use super::portable::contains;
use super::records::{MigratedRecord, RecordKind, RecordsById, intention_entries};
use super::responses::{AgentDescription, ListedKey};
use super::state::{self, BRIDGE_KEY, take_step};
use super::{ConsulSourceArgs, gossip_keys};
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliFailure, CliResult};

/// ID prefix of the built-in policies and tokens.
const BUILT_IN_IDS: &str = "00000000-0000-0000-0000-";

/// Import the data of a Consul cluster: keys, ACLs, config entries, intentions, queries, external services and the mesh CA
///
/// IDs and secrets are preserved. The import ends with a comparison of both clusters, and exits with 1 if a record is missing in weft.
/// You can safely run the command again.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft migrate import -from=10.0.0.1:8500 -from-token-file=consul.token\n  weft migrate import backup.snap"
)]
pub(super) struct MigrateImportArgs {
    /// Snapshot file created by `consul snapshot save`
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
        // Parse all records before the first write, so that an unreadable record leaves weft unchanged.
        let registrations = archive.take(archive::REGISTRATION)?;
        let records = take_records(&mut archive, &mut report)?;
        let ca = ArchivedCa::take(&mut archive)?;
        let omitted = take_omitted(&mut archive)?;
        check_target(&weft, &registrations, &records).await?;
        take_step(
            &weft,
            Step::RaiseIndex(archive.last_index.saturating_add(1)),
        )
        .await?;
        take_step(&weft, Step::BeginImport(Unit {})).await?;
        // Import the CA first, because services in the catalog could make weft's original trust domain appear to be in
        // use.
        if let Some(ca) = ca {
            ca.import(&weft, &mut report).await?;
        }
        // Skip ACL records if Consul does not use ACLs. ACLs may then be disabled in weft too, and listing them would
        // fail.
        let has_acls = !records[&RecordKind::Token].is_empty();
        for (kind, wanted) in records
            .iter()
            .filter(|(kind, _)| has_acls || !kind.is_acl())
        {
            report
                .import_records(&weft, &args.client, *kind, wanted)
                .await?;
        }
        let nodes = CatalogNode::all_of(ArchivedRegistration::into_nodes(registrations));
        report.import_nodes(&weft, nodes).await?;
        take_step(&weft, Step::EndImport(Unit {})).await?;
        if let Some(consul) = args.source.client(&args.client)? {
            gossip_keys::copy(&consul, &weft).await?;
        }
        report.report_remaining_records(&omitted, &archive);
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
) -> Result<BTreeMap<RecordKind, RecordsById>, CliFailure> {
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
    let mut all = BTreeMap::<_, Vec<MigratedRecord>>::new();
    for (kind, number) in RecordKind::ALL.into_iter().zip(types) {
        all.insert(kind, archive.take(number)?);
    }
    all.entry(RecordKind::ConfigEntry)
        .or_default()
        .extend(intention_entries(&archive.take(archive::INTENTION)?));
    let linked = [RecordKind::Policy, RecordKind::Role].map(|kind| &all[&kind]);
    let ids: BTreeSet<_> = linked
        .into_iter()
        .flatten()
        .map(|row| row.summary.id.clone())
        .collect();
    let now = SystemClock::new().wall();
    let mut records = BTreeMap::new();
    for (kind, mut rows) in all {
        rows.retain(|row| {
            let expiration = row.summary.expiration_time.as_deref();
            expiration.and_then(from_rfc3339).is_none_or(|at| at > now)
        });
        // Drop links to deleted policies and roles. Consul stores these links but hides them in API responses.
        for row in &mut rows {
            row.summary.policies.retain(|link| ids.contains(&link.id));
            row.summary.roles.retain(|link| ids.contains(&link.id));
        }
        let mut by_id = kind.by_id(&rows);
        for (id, _) in by_id.iter().filter(|(_, row)| row.has_session()) {
            match kind {
                RecordKind::Key => report.add_omitted(
                    "lock",
                    id,
                    "the key is copied; the lock comes with `weft migrate bridge -finish`",
                ),
                _ => report.add_omitted(kind.plural(), id, "it belongs to a session"),
            }
        }
        by_id.retain(|_, row| kind == RecordKind::Key || !row.has_session());
        records.insert(
            kind,
            by_id
                .into_iter()
                .map(|(id, row)| (id, kind.portable(row)))
                .collect(),
        );
    }
    Ok(records)
}

/// A record that an import does not copy.
struct OmittedRecord {
    kind: &'static str,
    name: String,
    why: &'static str,
}

/// The fields that identify an omitted record in the report.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct OmittedRecordNames {
    #[serde(rename = "ID")]
    id: Option<String>,
    name: Option<String>,
    datacenter: Option<String>,
}

fn take_omitted(archive: &mut ConsulArchive) -> Result<Vec<OmittedRecord>, CliFailure> {
    let mut omitted = Vec::new();
    for (number, kind, why) in [
        (
            archive::SESSION,
            "session",
            "it stays in Consul until `weft migrate bridge -finish`",
        ),
        (
            archive::PEERING,
            "peering",
            "establish it again once the peer runs weft",
        ),
        (
            archive::FEDERATION_STATE,
            "federation state",
            "weft's servers of all datacenters join each other directly",
        ),
        (
            archive::AUTOPILOT,
            "autopilot settings",
            "they belong to Consul's servers; see `weft operator autopilot`",
        ),
    ] {
        // Tolerate records in an unexpected encoding, because only their names are needed for the report.
        for record in archive.take::<Value>(number)? {
            let names: OmittedRecordNames = weft_api::decode(&record).unwrap_or_default();
            let name = match number {
                archive::SESSION => names.id,
                archive::PEERING => names.name,
                archive::FEDERATION_STATE => names.datacenter,
                _ => None,
            };
            let name = name.unwrap_or_default();
            omitted.push(OmittedRecord { kind, name, why });
        }
    }
    Ok(omitted)
}

async fn check_target(
    weft: &AgentHttpClient,
    registrations: &[ArchivedRegistration],
    records: &BTreeMap<RecordKind, RecordsById>,
) -> CliResult {
    let refuse = |why: String| Err(refusal(why));
    let agent: AgentDescription = get(weft, AgentDescription::PATH, &[]).await?;
    if !agent.is_weft() {
        return refuse(
            "-http-addr must be the address of a weft agent, not of a Consul agent".into(),
        );
    }
    let here = agent.config.datacenter;
    let server = registrations
        .iter()
        .find(|registration| registration.is_of_server());
    if let Some(there) = server
        .map(|registration| &registration.datacenter)
        .filter(|there| !there.is_empty() && **there != here)
    {
        return refuse(format!(
            "Consul's datacenter is {there:?} and weft's is {here:?}: start weft's servers with the same name"
        ));
    }
    if !require_management_token(weft, "weft").await? && !records[&RecordKind::Token].is_empty() {
        return refuse(
            "Consul has ACLs and weft has none, so all data would be unprotected: enable ACLs in \
             weft first"
                .into(),
        );
    }
    let phase = state::read(weft).await?.phase();
    if phase == MigrationPhase::Finished {
        return refuse(
            "the migration is finished, and the import would undo what was written in weft since"
                .into(),
        );
    }
    // Also check for the bridge key, because older bridge versions wrote only that key and did not set the phase.
    if phase.is_owned_by_consul()
        || !get::<Vec<ListedKey>>(weft, &format!("/v1/kv/{BRIDGE_KEY}"), &[])
            .await?
            .is_empty()
    {
        return refuse(
            "a bridge has run, so no further import is needed: `weft migrate bridge` and its \
             -finish copy all changes"
                .into(),
        );
    }
    Ok(())
}

/// Returns the accessor IDs of the operator's token and of any weft token that shares its secret with a Consul token
/// under a different accessor ID.
async fn tokens_in_use(
    weft: &AgentHttpClient,
    weft_args: &ClientArgs,
    wanted: &RecordsById,
    stored: &RecordsById,
) -> Result<BTreeSet<String>, CliFailure> {
    let renamed = wanted.iter().filter(|(id, _)| !stored.contains_key(*id));
    let secrets = renamed
        .map(|(_, token)| &token.summary.secret_id)
        .filter(|secret| !secret.is_empty());
    let mut ids = BTreeSet::new();
    ids.extend(api::own_token(weft).await?.map(|token| token.accessor_id));
    for secret in secrets {
        // Send the secret in a header. The query parameter is deprecated by Consul and would leak the secret into
        // access logs.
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
            if kind.has_partial_listing() && kind != RecordKind::Token {
                stored = kind.read(weft, id).await?;
            }
            // Exclude secret fields from the comparison, because weft does not return them.
            let mut visible = record.json.clone();
            visible.as_object_mut().into_iter().for_each(|members| {
                members.retain(|name, _| name != "Token" && name != "PrivateKey")
            });
            let why = match (refusals.remove(id), stored) {
                (Some(why), _) => why,
                (None, Some(stored)) if !contains(&stored.json, &visible) => {
                    "weft has stored it differently".to_owned()
                }
                (None, None) if kind != RecordKind::Token => "weft does not have it".to_owned(),
                (None, stored) => {
                    if stored.is_none() {
                        self.add_omitted(
                            "accessor id",
                            id,
                            "weft has a token with this secret already, which stays as it is",
                        );
                    }
                    equal += 1;
                    continue;
                }
            };
            let name = record
                .summary
                .name
                .as_deref()
                .filter(|name| !name.is_empty() && kind != RecordKind::ConfigEntry)
                .unwrap_or(id);
            self.add_missing(kind.plural(), name, &why);
        }
        for (id, record) in stored
            .iter()
            .filter(|(id, _)| !id.starts_with(BUILT_IN_IDS) && !needed.contains(*id))
        {
            let summary = &record.summary;
            let name = [
                &summary.description,
                summary.name.as_deref().unwrap_or_default(),
            ]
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
            self.add_omitted(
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

    fn report_remaining_records(&mut self, omitted: &[OmittedRecord], archive: &ConsulArchive) {
        for record in omitted {
            self.add_omitted(record.kind, &record.name, record.why);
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
