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

use super::archive::{self, ConsulArchive};
use super::nodes::{self, CatalogNode, NODES_PATH, NodesByName};
use super::portable::{contains, selected};
use super::records::{RecordKind, RecordsById, intention_entries};
use super::{ConsulSourceArgs, bridge, change, get, is_weft, items};
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, OutputFormat, field_text, row};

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

/// The comparison of both clusters.
#[derive(Default)]
struct ImportReport {
    /// For each kind: how many Consul has, and how many of these weft has.
    counts: Vec<(&'static str, usize, usize)>,
    /// Kind, name and reason of what weft should have, but lacks.
    missing: Vec<[String; 3]>,
    /// Kind, name and reason of what cannot be copied.
    left_out: Vec<[String; 3]>,
    /// Made in weft, or deleted in Consul after an earlier import: these records stay.
    only_in_weft: Vec<[String; 3]>,
}

pub(super) fn run(args: &MigrateImportArgs) -> CliResult {
    crate::with_client(&args.client, async |weft: AgentHttpClient| {
        let mut archive = read_archive(args).await?;
        let mut report = ImportReport::default();
        let registrations = archive.take(archive::REGISTRATION);
        let records = take_records(&mut archive, &mut report);
        check_target(&weft, &registrations, &records).await?;
        // First, because services in the catalog could count as users of weft's own trust domain.
        report.import_ca(&weft, &mut archive).await?;
        // Without ACLs in Consul, weft may have none either, and would refuse to list them.
        let has_acls = !records[&RecordKind::Token].is_empty();
        for (kind, wanted) in records
            .iter()
            .filter(|(kind, _)| has_acls || !kind.is_acl())
        {
            report.import_records(&weft, *kind, wanted).await?;
        }
        report.import_nodes(&weft, nodes_of(&registrations)).await?;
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
    read.map_err(|why| {
        CliFailure::new(
            CliExit::Negative,
            format!("{name} cannot be imported: {why}; nothing was changed"),
        )
    })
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
                    "the key is copied, but its session holds it only in Consul",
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
    let refuse = |why: String| {
        Err(CliFailure::new(
            CliExit::Negative,
            format!("{why}; nothing was changed"),
        ))
    };
    let agent = get(weft, "/v1/agent/self", &[]).await?;
    if !is_weft(&agent) {
        return refuse("-http-addr must be an agent of weft, but it is one of Consul".into());
    }
    let here = field_text(&agent["Config"], "Datacenter");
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
    if !bridge::has_all_rights(weft, "weft").await? && !records[&RecordKind::Token].is_empty() {
        return refuse("Consul has ACLs and weft has none, so all data would be open: enable them in weft first".into());
    }
    if bridge::has_run(weft).await? {
        return refuse("a bridge has run, and the import would undo what was written in weft since: run `weft migrate bridge`, which copies all changes, or end it with -finish".into());
    }
    Ok(())
}

impl ImportReport {
    fn leave_out(&mut self, kind: &str, name: &str, why: &str) {
        self.left_out.push([kind, name, why].map(str::to_owned));
    }

    async fn import_records(
        &mut self,
        weft: &AgentHttpClient,
        kind: RecordKind,
        wanted: &RecordsById,
    ) -> CliResult {
        let mut refusals = kind
            .write_all(weft, wanted, &kind.list(weft).await?)
            .await?;
        let (mut stored, mut equal) = (kind.list(weft).await?, 0);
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
            self.missing
                .push([kind.plural().to_owned(), name.to_owned(), why]);
        }
        for (id, record) in stored
            .iter()
            .filter(|(id, _)| !id.starts_with(BUILT_IN_IDS))
        {
            let name = ["Description", "Name"]
                .map(|field| field_text(record, field))
                .into_iter()
                .find(|text| !text.is_empty());
            let name = name.map_or_else(String::new, |name| format!("({name})"));
            let why = format!("made in weft, or deleted in Consul after an earlier import {name}");
            self.only_in_weft.push([
                kind.plural().to_owned(),
                id.clone(),
                why.trim_end().to_owned(),
            ]);
        }
        if !wanted.is_empty() {
            self.counts.push((kind.plural(), wanted.len(), equal));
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
        let (known, mut refusals) = (
            CatalogNode::all_of(&get(weft, NODES_PATH, &[]).await?),
            BTreeMap::new(),
        );
        for (name, node) in &nodes {
            let refusal = match known.get(name) {
                Some(known) if known.has_agent() => {
                    Some("an agent of weft has this name".to_owned())
                }
                known => nodes::send_all(weft, &node.requests(known)).await?,
            };
            refusals.extend(refusal.map(|why| (name, why)));
        }
        let stored = CatalogNode::all_of(&get(weft, NODES_PATH, &[]).await?);
        for (name, _) in nodes.iter().filter(|(name, node)| {
            !stored
                .get(*name)
                .is_some_and(|stored| stored.contains(node))
        }) {
            refusals
                .entry(name)
                .or_insert_with(|| "weft has stored it differently".to_owned());
        }
        self.counts
            .push((KIND, nodes.len(), nodes.len() - refusals.len()));
        self.missing.extend(
            refusals
                .into_iter()
                .map(|(name, why)| [KIND.to_owned(), name.clone(), why]),
        );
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
                let (ours, id) = (
                    weft.get("/v1/connect/ca/roots", &[]).await?,
                    field_text(&config, "ClusterID"),
                );
                let mut known = ours["Roots"].as_array().into_iter().flatten();
                let is_shared =
                    known.any(|root| field_text(root, "RootCert").trim() == certificate.trim());
                (!is_shared || ours["TrustDomain"] != format!("{id}.consul")).then(|| {
                    format!("weft's servers must first start with Consul's root_pki_path, another intermediate_pki_path and cluster_id = {id:?} in connect.ca_config")
                })
            }
            None => Some(format!("its key is in the provider {}", config["Provider"])),
        };
        self.counts
            .push(("mesh CA", 1, usize::from(refusal.is_none())));
        let domain = format!("{}.consul", field_text(&config, "ClusterID"));
        self.missing.extend(refusal.map(|why| {
            [
                "mesh CA".to_owned(),
                domain,
                format!("{why}; the proxies of both clusters cannot call each other"),
            ]
        }));
        Ok(())
    }

    fn note_rest(&mut self, mut archive: ConsulArchive) {
        for (number, kind, name, why) in [
            (
                archive::SESSION,
                "session",
                "ID",
                "its program creates a new one when its host moves",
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
            self.missing.push([
                format!("records of type {number}"),
                count.to_string(),
                "this version of weft does not know the type".to_owned(),
            ]);
        }
    }

    fn print(&self, format: OutputFormat) -> CliResult {
        if format == OutputFormat::Json {
            let list = |rows: &[[String; 3]]| {
                rows.iter()
                    .map(|[kind, name, why]| json!({"Kind": kind, "Name": name, "Why": why}))
                    .collect::<Value>()
            };
            let counts: Value = self.counts.iter().map(|(kind, theirs, ours)| json!({"Kind": kind, "InConsul": theirs, "InWeft": ours})).collect();
            output::json(
                &json!({"Compared": counts, "Missing": list(&self.missing), "LeftOut": list(&self.left_out), "OnlyInWeft": list(&self.only_in_weft)}),
            )?;
        } else {
            let counts = self
                .counts
                .iter()
                .map(|(kind, theirs, ours)| row([kind, &theirs.to_string(), &ours.to_string()]));
            output::table(
                &[
                    vec![row(["Kind", "In Consul", "The same in weft"])],
                    counts.collect(),
                ]
                .concat(),
            )?;
            for (title, rows) in [
                ("Left out", &self.left_out),
                ("Only in weft", &self.only_in_weft),
                ("Missing", &self.missing),
            ]
            .into_iter()
            .filter(|(_, rows)| !rows.is_empty())
            {
                output::line("")?;
                output::table(
                    &[
                        vec![row([title, "Name", "Why"])],
                        rows.iter().map(|one| one.to_vec()).collect(),
                    ]
                    .concat(),
                )?;
            }
        }
        match self.missing.len() {
            0 => Ok(()),
            count => Err(CliFailure::new(
                CliExit::Negative,
                format!("{count} records are missing in weft; all others are copied"),
            )
            .hint("correct what the rows name, and run the command again")),
        }
    }
}
