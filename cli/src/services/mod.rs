//! `weft services register|deregister`, and the other subcommands of `weft services`. See `service_list` for `list`, and `peered_services` for the peering
//! subcommands.

mod show;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_json::{Map, Value, json};
use weft_config::FileService;
use weft_proto::service_name::key_in;

use super::absent_objects::with_hint;
use super::client::{AgentHttpClient, AgentResponse, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::maint::instance_hint;
use super::output::{self, OutputFormat, field_in_any_case};
use super::peered_services::{self, ExportArgs, PeeredServicesArgs};
use super::service_list::{self, ServiceListArgs};
use super::service_names::{KnownNamespaces, locate};

/// List, register, update and deregister services, and share them with peers
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft services list\n  weft services register web.hcl\n  weft services update web -add-tag=canary\n  weft services deregister -id=web"
)]
pub struct ServicesCommandArgs {
    #[command(subcommand)]
    what: ServicesSubcommand,
}

#[derive(clap::Subcommand)]
enum ServicesSubcommand {
    /// List the services of the cluster with their health and traffic, or the instances of one service
    ///
    /// An instance is healthy unless a check of the instance, of its sidecar proxy or of its node is critical. The rates are
    /// those of the last minute, and count connections for a service without HTTP. Without -namespace, all namespaces are
    /// listed.
    #[command(
        after_help = "Examples:\n  weft services list\n  weft services list -sidecars -o wide\n  weft services list consul"
    )]
    List(ServiceListArgs),
    /// Deregister services of the agent, by file or -id
    #[command(
        after_help = "Examples:\n  weft services deregister -id=web-1\n  weft services deregister web.hcl"
    )]
    Deregister(ServiceDeregisterArgs),
    /// Export a service to peered clusters
    #[command(
        after_help = "Examples:\n  weft services export -name=web -consumer-peers=west\n  weft services export -name='*' -consumer-peers=west,north"
    )]
    Export(ExportArgs),
    /// List the exported services with the peers that may use them
    #[command(
        after_help = "Examples:\n  weft services exported-services\n  weft services exported-services -filter='west in Consumers.Peers'"
    )]
    ExportedServices(PeeredServicesArgs),
    /// List the services that are imported from peers
    #[command(
        after_help = "Examples:\n  weft services imported-services\n  weft services imported-services -filter='SourcePeer == east'"
    )]
    ImportedServices(PeeredServicesArgs),
    /// Register services with the agent, from files or flags
    #[command(
        after_help = "Examples:\n  weft services register -name=web -port=8080 -tag=v2\n  weft services register web.hcl db.json"
    )]
    Register(ServiceRegisterArgs),
    /// Show the tags, metadata and weights of an instance on the agent, and where each comes from
    ///
    /// A value comes from the definition, from weft services update, or from a tag check. The command also lists the
    /// tag checks with their results.
    #[command(after_help = "Examples:\n  weft services show web\n  weft services show web -o json")]
    Show(show::ServiceShowArgs),
    /// Change the tags, metadata or weights of an instance on the agent, without registering it again
    ///
    /// Checks, sessions and connections are not affected. The changes survive reloads and restarts of the agent, until
    /// -reset or a new registration through the API discards them. Run the command on the instance's machine, or select
    /// its agent with -http-addr.
    #[command(
        after_help = "Examples:\n  weft services update web -add-tag=canary -meta=version=2\n  weft services update web -passing-weight=10\n  weft services update web -reset"
    )]
    Update(update::ServiceUpdateArgs),
}

#[derive(clap::Args)]
struct ServiceRegisterArgs {
    /// Address of the service
    #[arg(long)]
    address: Option<String>,
    /// Id of the service; default: its name
    #[arg(long)]
    id: Option<String>,
    /// Kind of the service, such as api-gateway or ingress-gateway
    #[arg(long)]
    kind: Option<String>,
    /// Metadata key=value; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    meta: Vec<String>,
    /// Name of the service
    #[arg(long)]
    name: Option<String>,
    /// Port of the service
    #[arg(long)]
    port: Option<u16>,
    /// Tag of the service; may be repeated
    #[arg(long)]
    tag: Vec<String>,
    /// Tagged address tag=address:port; may be repeated
    #[arg(long, value_name = "TAG=ADDRESS")]
    tagged_address: Vec<String>,
    /// Files with service definitions
    files: Vec<PathBuf>,
    #[command(flatten)]
    client: ClientArgs,
}

impl ServiceRegisterArgs {
    /// Returns `true` if any flag that defines a service was given.
    fn describes_service(&self) -> bool {
        let texts = [&self.address, &self.id, &self.kind, &self.name];
        let lists = [&self.meta, &self.tag, &self.tagged_address];
        texts.iter().any(|text| text.is_some())
            || lists.iter().any(|list| !list.is_empty())
            || self.port.is_some()
    }
}

#[derive(clap::Args)]
struct ServiceDeregisterArgs {
    /// Id of the service
    #[arg(long)]
    id: Option<String>,
    /// Files with service definitions
    files: Vec<PathBuf>,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: ServicesCommandArgs) -> CliResult {
    match args.what {
        ServicesSubcommand::List(args) => service_list::run(&args),
        ServicesSubcommand::Register(args) => {
            super::with_client(&args.client, |client| register(client, &args))
        }
        ServicesSubcommand::Deregister(args) => {
            super::with_client(&args.client, |client| deregister(client, &args))
        }
        ServicesSubcommand::Show(args) => {
            super::with_client(&args.client, |client| show::run(client, &args))
        }
        ServicesSubcommand::Update(args) => {
            super::with_client(&args.client, |client| update::run(client, &args))
        }
        ServicesSubcommand::Export(args) => peered_services::export(&args),
        ServicesSubcommand::ExportedServices(args) => peered_services::exported(&args),
        ServicesSubcommand::ImportedServices(args) => peered_services::imported(&args),
    }
}

async fn register(client: AgentHttpClient, args: &ServiceRegisterArgs) -> CliResult {
    let services = match (args.files.is_empty(), &args.name) {
        (true, None) => {
            return Err(CliFailure::new(
                CliExit::Negative,
                "Service registration requires at least one argument or flags.",
            ));
        }
        (true, Some(name)) => vec![from_flags(name, args)?],
        (false, _) if args.describes_service() => {
            return Err(CliFailure::new(
                CliExit::Negative,
                "Service registration requires arguments or flags that describe the service, not both.",
            ));
        }
        (false, _) => from_files(&client, &args.files)?,
    };
    let mut done: Vec<String> = Vec::new();
    for service in services {
        let (service, in_namespace) = resolve_namespace(&client, service).await;
        let sent = in_namespace.put(
            "/v1/agent/service/register",
            &[],
            service.registration.to_string(),
        );
        sent.await
            .and_then(|response| require_extensions(&service, &response))
            .map_err(|failure| with_registered_services(failure, &done))?;
        if client.format() == OutputFormat::Table {
            output::line(format!("Registered service: {}", service.name))?;
        }
        done.push(service.id);
    }
    print_service_ids(&client, &done, "registered")
}

/// Fails if the agent did not confirm the fields that Consul and weft 0.2 ignore.
fn require_extensions(service: &FileService, response: &AgentResponse) -> CliResult {
    let mut ignored = service.extensions.clone();
    ignored.retain(|name| !response.has_applied(name));
    if ignored.is_empty() {
        return Ok(());
    }
    let ignored = Vec::from_iter(ignored).join(", ");
    Err(CliFailure::new(
        CliExit::Negative,
        format!(
            "the agent registered {} without {ignored}, because it is older than this command: upgrade the agent and register the service again, or deregister the service",
            service.id
        ),
    ))
}

fn agent_too_old(action: &str) -> CliFailure {
    CliFailure::new(CliExit::Negative, format!("this agent cannot {action}"))
        .hint("the agent is older than this command: upgrade it")
}

/// Adds a hint to `failure` if the instance `id` is not registered with the agent.
async fn with_instance_hint(client: &AgentHttpClient, id: &str, failure: CliFailure) -> CliFailure {
    if !failure.has_exit(CliExit::NotFound) {
        return failure;
    }
    let hint = instance_hint(client, id).await.unwrap_or_else(|| {
        "only the agent of the instance's machine knows the instance: \
         select that agent with -http-addr, and check the token"
            .to_owned()
    });
    with_hint(failure, Some(hint))
}

/// Parses the values of `-meta`.
fn meta_pairs(pairs: &[String]) -> Result<BTreeMap<String, String>, CliFailure> {
    let pairs = pairs.iter().map(|pair| {
        let (key, value) = pair
            .split_once('=')
            .ok_or_else(|| CliFailure::usage(format!("-meta {pair:?} is not key=value")))?;
        Ok((key.to_owned(), value.to_owned()))
    });
    pairs.collect()
}

/// Resolves a service's namespace from its definition, from a prefix such as `shop/db`, or from `-namespace`. Returns
/// the service with a qualified name and ID, and a client scoped to that namespace.
///
/// The client sends the namespace as a query parameter, so an older agent rejects the request instead of registering
/// the service in `default`.
async fn resolve_namespace(
    client: &AgentHttpClient,
    mut service: FileService,
) -> (FileService, AgentHttpClient) {
    let written = field_in_any_case(&service.registration, "Namespace");
    if !written.is_empty() {
        return (service, client.in_namespace(&written));
    }
    let known = if service.name.contains('/') {
        KnownNamespaces::read(client).await
    } else {
        KnownNamespaces::default()
    };
    let written = service.name.clone();
    let name = known.parse_in(client.namespace(), &written);
    if name.name() != written {
        let members = service.registration.as_object_mut().into_iter().flatten();
        for (key, value) in members {
            if key.eq_ignore_ascii_case("Name") {
                *value = name.name().into();
            }
        }
    }
    service.name = name.key().into_owned();
    service.id = if service.id == written {
        service.name.clone()
    } else {
        key_in(name.namespace(), &service.id)
    };
    (service, client.in_namespace(name.namespace()))
}

/// Adds a hint to `failure` that lists the services that were successfully registered before the error.
fn with_registered_services(failure: CliFailure, done: &[String]) -> CliFailure {
    if done.is_empty() {
        return failure;
    }
    failure.hint(format!("registered before that: {}", done.join(", ")))
}

async fn deregister(client: AgentHttpClient, args: &ServiceDeregisterArgs) -> CliResult {
    let services = match (&args.id, args.files.is_empty()) {
        (None, true) => {
            return Err(CliFailure::new(
                CliExit::Negative,
                "Service deregistration requires at least one argument or -id.",
            ));
        }
        (Some(_), false) => {
            return Err(CliFailure::new(
                CliExit::Negative,
                "Service deregistration requires arguments or -id, not both.",
            ));
        }
        (Some(id), true) => vec![locate(&client, id).await],
        (None, false) => {
            let services = from_files(&client, &args.files)?;
            let mut located = Vec::new();
            for service in services {
                let (service, client) = resolve_namespace(&client, service).await;
                located.push((client, service.id));
            }
            located
        }
    };
    for (client, id) in &services {
        client
            .put(
                &format!(
                    "/v1/agent/service/deregister/{}",
                    super::require_path_segment(id)?
                ),
                &[],
                "",
            )
            .await?;
        if client.format() == OutputFormat::Table {
            output::line(format!("Deregistered service: {id}"))?;
        }
    }
    let ids: Vec<_> = services.into_iter().map(|(_, id)| id).collect();
    print_service_ids(&client, &ids, "deregistered")
}

/// Prints all service IDs in JSON mode. Does nothing in text mode, where a line was already printed per service.
fn print_service_ids(client: &AgentHttpClient, ids: &[String], done: &str) -> CliResult {
    match client.format() {
        OutputFormat::Json => output::json(&json!({"services": ids, "done": done})),
        OutputFormat::Table => Ok(()),
    }
}

fn from_flags(name: &str, args: &ServiceRegisterArgs) -> Result<FileService, CliFailure> {
    let mut service = Map::from_iter([("Name".to_owned(), json!(name))]);
    let mut set = |key: &str, value: Option<Value>| {
        if let Some(value) = value {
            service.insert(key.to_owned(), value);
        }
    };
    set("ID", args.id.as_ref().map(|id| json!(id)));
    set(
        "Address",
        args.address.as_ref().map(|address| json!(address)),
    );
    set("Kind", args.kind.as_ref().map(|kind| json!(kind)));
    set("Port", args.port.map(|port| json!(port)));
    set("Tags", (!args.tag.is_empty()).then(|| json!(args.tag)));
    let meta = meta_pairs(&args.meta)?;
    set("Meta", (!meta.is_empty()).then(|| json!(meta)));
    let mut tagged = Map::new();
    for pair in &args.tagged_address {
        let bad = || CliFailure::usage(format!("-tagged-address {pair:?} is not tag=address:port"));
        let (tag, address) = pair.split_once('=').ok_or_else(bad)?;
        let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
        let port: u16 = port.parse().map_err(|_| bad())?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        tagged.insert(tag.to_owned(), json!({"Address": host, "Port": port}));
    }
    set(
        "TaggedAddresses",
        (!tagged.is_empty()).then_some(tagged.into()),
    );
    let id = args.id.as_deref().filter(|id| !id.is_empty());
    Ok(FileService {
        id: id.unwrap_or(name).to_owned(),
        name: name.to_owned(),
        registration: Value::Object(service),
        extensions: BTreeSet::new(),
    })
}

/// Parses the service definitions in all files with the agent's parser. On failure, the error lists every problem in
/// every file, and no request has been sent.
fn from_files(client: &AgentHttpClient, files: &[PathBuf]) -> Result<Vec<FileService>, CliFailure> {
    let found = weft_config::service_files(files)
        .map_err(|problems| CliFailure::new(CliExit::Negative, problems.to_string()))?;
    if client.format() == OutputFormat::Table {
        for warning in &found.warnings {
            weft_config::stderr::note!("{warning}");
        }
    }
    Ok(found.services)
}
