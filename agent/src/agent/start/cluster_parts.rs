//! Starts the components that make an agent a member of its cluster: the server or client role, gossip, local
//! registrations, access control and the links to other datacenters.

use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use tokio::task::JoinHandle;
use weft_acl::AccessControl;
use weft_audit::AuditLog;
use weft_client::views::CatalogViews;
use weft_cluster::member_tags;
use weft_config::RuntimeConfig;
use weft_identity::{SealingKey, SecretFile, ServerKey};
use weft_local::events::UserEvents;
use weft_local::{LocalState, LocalStateTasks};
use weft_proto::clock::Clock;
use weft_server::{Server, ServerConfig};

use super::{AgentBase, ClusterParts};
use crate::agent::join_errors_text;
use crate::cloud_join::JoinAddresses;
use crate::datacenters::{DatacenterLinks, LinkDependencies};
use crate::enrolment::EnrolmentService;
use crate::reboot::NewBoot;
use crate::role::agent_role::AgentRole;
use crate::role::authority_transport::AuthorityTransport;
use crate::role::{client_role, server_backend};
use crate::settings::acl::access_settings;
use crate::settings::gossip::gossip_config;
use crate::settings::local::{local_config, registration_tokens};
use crate::settings::server::server_config;
use crate::settings::views::views_config;
use crate::tls::ConfiguredTls;
use crate::{coordinate_reporter, health_thread};

/// Starts the cluster components. Also returns the local state's background tasks and the task that persists token
/// permissions.
pub(super) async fn start_cluster_parts(
    base: &AgentBase,
    join_addresses: &JoinAddresses,
    health: &tokio::runtime::Handle,
) -> anyhow::Result<(ClusterParts, LocalStateTasks, Option<JoinHandle<()>>)> {
    let AgentBase {
        config,
        id,
        clock,
        sealing,
        tls,
        stop,
        ..
    } = base;
    let seed = base.seed;
    // Check for a duplicate node ID before contacting other Raft members, so that a server with a copied data directory
    // is not mistaken for the original.
    weft_gossip::refuse_duplicate_id(
        &gossip_config(config, id, None, sealing)?,
        &config.join.retry_join,
    )
    .await?;
    let audit = open_audit_log(config, clock)?;
    let role = start_role(base, join_addresses, audit.as_ref()).await?;
    let boot = NewBoot::detect(config.data_dir.as_deref());
    let has_rebooted = boot.as_ref().is_some_and(|boot| boot.is_reboot);
    let mut gossip = gossip_config(config, id, role.raft_id().as_deref(), sealing)?;
    if has_rebooted {
        gossip
            .core
            .tags
            .insert(member_tags::BOOTING.into(), "1".into());
    }
    let gossip = Arc::new(health_thread::start_gossip(health, gossip, clock.clone()).await?);
    role.attach_gossip(&gossip, &config.datacenter);
    let mut settings = local_config(config, tls, sealing, id, seed);
    settings.has_rebooted = has_rebooted;
    let local = LocalState::open(settings, clock.clone())?;
    local
        .replace_files(config.services.clone(), config.node_checks.clone())
        .await
        .map_err(|causes| anyhow::anyhow!(join_errors_text(&causes)))?;
    let backends = role.backends(&config.node.name, config.acl.enabled, || {
        CatalogViews::open(
            views_config(config, gossip.local().cluster(), seed),
            clock.clone(),
        )
    });
    let settings = access_settings(config, sealing);
    let access = AccessControl::open(settings, backends.tokens.clone(), role.clock(clock));

    let stored_tokens = config
        .data_dir
        .as_ref()
        .filter(|_| !config.server)
        .map(|dir| SecretFile::new(dir.join("acl-cache"), sealing));
    let storing = stored_tokens.map(|file| {
        access.load_cache(&file);
        tokio::spawn(
            access
                .clone()
                .store_cache(file, stop.clone().cancelled_owned()),
        )
    });
    role.attach_access(&access);
    local.probe_on(health.clone());
    let running = local.start(backends.backend.clone(), registration_tokens(&access));
    if let Some(boot) = boot {
        tokio::spawn(boot.complete(gossip.clone(), local.clone()));
    }
    let events = UserEvents::new(local.clone());
    tokio::spawn(coordinate_reporter::report_coordinates(
        gossip.clone(),
        backends.backend.clone(),
        config.node.name.clone(),
    ));
    tokio::spawn(server_backend::forward_user_events(
        gossip.clone(),
        events.clone(),
    ));

    let datacenters = DatacenterLinks::start(LinkDependencies {
        config,
        node_id: id,
        tls,
        role: &role,
        lan: gossip.clone(),
        local: local.clone(),
        health,
        sealing,
        access: access.clone(),
        clock: clock.clone(),
        seed,
        stop: stop.clone(),
    })
    .await?;
    Ok((
        ClusterParts {
            role,
            gossip,
            backends,
            local,
            access,
            audit,
            events,
            datacenters,
        },
        running,
        storing,
    ))
}

async fn start_role(
    base: &AgentBase,
    join_addresses: &JoinAddresses,
    audit: Option<&Arc<AuditLog>>,
) -> anyhow::Result<AgentRole> {
    let config = &base.config;
    let tls = &base.tls;
    let clock = base.clock.clone();
    if !config.server {
        let role = client_role::create_client_role(config, &base.id, tls, base.seed, clock);
        return Ok(AgentRole::Client(role));
    }
    let mut settings = server_config(config, &base.id, base.seed);
    settings.join = join_addresses.known();
    let server = start_server(config, settings, tls, &base.sealing, clock).await?;
    if let Some(audit) = audit {
        server.attach_audit(audit.clone());
    }
    let enrolment = EnrolmentService::new(config, tls, server.clone(), server.clock());
    Ok(AgentRole::Server(server, Arc::new(enrolment)))
}

async fn start_server(
    config: &RuntimeConfig,
    settings: ServerConfig,
    tls: &ConfiguredTls,
    sealing: &SealingKey,
    clock: Arc<dyn Clock>,
) -> anyhow::Result<Server> {
    let (key, public_key) = match &config.data_dir {
        Some(dir) => {
            let key = ServerKey::load_or_create(dir, sealing).context("the server's own key")?;
            let public_key = Bytes::copy_from_slice(key.public_key());
            (key, public_key)
        }
        // Without a data directory the key is ephemeral, so no public key is registered for this server.
        None => (
            ServerKey::ephemeral().context("the server's own key")?,
            Bytes::new(),
        ),
    };
    let recovery_key = crate::settings::sealing::recovery_key(config)?;
    let server = Server::start(settings, tls.rpc(), public_key, clock).await?;
    if let Some(key) = recovery_key {
        server.attach_recovery_key(key);
    }
    server.attach_ca(Arc::new(key), config.mesh_ca.as_ref())?;
    server.attach_acme(Arc::new(AuthorityTransport::default()));
    Ok(server)
}

/// Opens the audit log, if it is enabled.
fn open_audit_log(
    config: &RuntimeConfig,
    clock: &Arc<dyn Clock>,
) -> anyhow::Result<Option<Arc<AuditLog>>> {
    let Some(settings) = config.audit.clone().filter(|audit| audit.enabled) else {
        return Ok(None);
    };
    let log = AuditLog::open(settings, clock.clone()).context("audit")?;
    Ok(Some(Arc::new(log.with_node(&config.node.name))))
}
