//! Agent side of enrolment: exchanges the join token for a certificate before the agent starts.
//!
//! This module writes the agent's identity files and the settings received from the cluster. The token is marked as
//! used only after the files are complete. The token's secret is sent only to a host that has authenticated as a server
//! of the token's cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::{Map, Value, json};
use weft_config::{ConfigSources, MachineFacts, RuntimeConfig};
use weft_identity::enrolment::JoinToken;
use weft_identity::enrolment::secret_hash;
use weft_identity::tls::{RENEWAL_GRACE, TlsError, TlsSettings};
use weft_identity::{CertificateFields, SealingKey, Secret, TlsContext, files, pki};
use weft_proto::clock::{Clock, SystemClock};
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, enrol_reply::Answer};
use weft_server::ServerTransport;

use super::super::settings::sealing::sealing_key;
use super::copied_identity::{CopiedIdentity, other_configured_name};
use super::{IdentityFiles, wire};

/// Timeout for a request to a single server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Number of times to try all servers before giving up. The servers may still be starting or electing a leader.
const ROUNDS: u32 = 5;
const PAUSE: Duration = Duration::from_secs(2);
const PRIVATE_FILE_MODE: u32 = 0o600;

/// Returns `true` if [`enrolled`] would add a gossip key and a certificate to this configuration. Does not contact a
/// server.
#[must_use]
pub fn gets_keys(config: &RuntimeConfig) -> bool {
    let has_token = config.enrolment.token.is_some() || config.enrolment.token_file.is_some();
    !config.server && (has_token || has_settings(config))
}

/// Validates the configured join token, unless the agent is already enrolled.
pub(crate) fn check_token(config: &RuntimeConfig) -> anyhow::Result<()> {
    let text = match (&config.enrolment.token, &config.enrolment.token_file) {
        _ if has_settings(config) => return Ok(()),
        (Some(text), _) => text.clone(),
        (None, Some(path)) => read_token(path)?,
        (None, None) => return Ok(()),
    };
    JoinToken::parse(&text, SystemClock::new().wall())?;
    Ok(())
}

/// Returns the settings received during enrolment as JSON, to be used as an additional configuration source. If the
/// agent has an unused join token, a certificate is requested first.
///
/// Returns an error with a suggested fix if the token is invalid, no server is reachable, or the servers reject the
/// request. The token may have been consumed in that case, but retrying with the same token and data directory is safe.
pub fn enrolled(
    request: &ConfigSources,
    machine: &MachineFacts,
    config: &RuntimeConfig,
) -> anyhow::Result<Option<Secret<String>>> {
    let token = match (&config.enrolment.token, &config.enrolment.token_file) {
        (Some(text), _) => Some(text.clone()),
        // The file may be deleted once the token is used.
        (None, Some(path)) if !path.exists() && has_settings(config) => None,
        (None, Some(path)) => Some(read_token(path)?),
        (None, None) => None,
    };
    if config.server || config.dev {
        if token.is_some() {
            bail!(
                "join tokens are for agents without the server role; `weft init` creates the certificates of servers"
            );
        }
        return Ok(None);
    }
    let Some(data_dir) = &config.data_dir else {
        return Ok(None);
    };
    let is_enrolled = has_settings(config);
    if !is_enrolled && token.is_none() {
        return Ok(None);
    }
    files::create_directory(data_dir, 0o700)?;
    let files = IdentityFiles::below(data_dir, &sealing_key(config)?);
    let clock = SystemClock::new();
    let has_identity = is_enrolled && is_valid_within(&files, &clock, RENEWAL_GRACE);
    let copied = CopiedIdentity::find(&files, request, machine, config)?;
    let has_identity = has_identity && copied.is_none();
    let token = match token.map(|text| JoinToken::parse(&text, clock.wall())) {
        Some(Ok(token))
            if (!has_identity && copied.is_none()) || replaces_identity(&files, &token) =>
        {
            token
        }
        Some(Ok(token)) if copied.is_some() && !token.ticket().node_prefix.is_empty() => token,
        _ if let Some(copied) = &copied => bail!("{}", copied.refusal()),
        // The join token from the first start is usually still configured, so ignore it.
        _ if has_identity => return saved_settings(&files).map(Some),
        Some(token) => token?,
        None if read_certificate_facts(&files.certificate).is_some() => bail!(
            "{} expired more than 90 days ago; check this machine's clock, or start the agent with a new join token (`weft join-token create`)",
            files.certificate.display()
        ),
        None => return saved_settings(&files).map(Some),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start a thread for the join request")?;
    let rounds = if has_identity && is_valid_within(&files, &clock, Duration::ZERO) {
        1
    } else {
        ROUNDS
    };
    let mut ticket = token.ticket().clone();
    if ticket.node.is_empty() {
        ticket.node.clone_from(&config.node.name);
    }
    let token = JoinToken::new(ticket);
    let requested = check_name(request, machine, &token).and_then(|()| {
        runtime.block_on(request_from_servers(
            &files,
            &token,
            copied.as_ref(),
            rounds,
            &clock,
        ))
    });
    match requested {
        Err(cause) if has_identity => weft_config::stderr::note!(
            "the join token was not accepted ({cause:#}); this agent keeps its current identity"
        ),
        requested => requested?,
    }
    saved_settings(&files).map(Some)
}

fn has_settings(config: &RuntimeConfig) -> bool {
    let files = config
        .data_dir
        .as_ref()
        .map(|dir| IdentityFiles::below(dir, &SealingKey::none()));
    files.is_some_and(|files| files.settings.path().exists())
}

/// Reads the saved enrolment settings. If a sealing key is configured, also encrypts files that an older version wrote
/// in plaintext.
fn saved_settings(files: &IdentityFiles) -> anyhow::Result<Secret<String>> {
    let settings = files.settings.read()?.context("enrolled.json is gone")?;
    let settings = serde_json::from_slice::<Map<String, Value>>(settings.reveal());
    let mut settings = settings.with_context(|| files.settings.path().display().to_string())?;
    // Rebuild the TLS file paths, because the data directory may have been moved.
    settings.insert("tls".to_owned(), tls_settings(files));
    files.key.update()?;
    files.settings.update()?;
    Ok(Secret::new(Value::Object(settings).to_string()))
}

fn read_token(path: &Path) -> anyhow::Result<String> {
    weft_config::read_value(path)
        .with_context(|| format!("join_token_file: cannot read {}", path.display()))
}

/// Returns `true` if the existing certificate is valid or expired no more than `grace` ago.
fn is_valid_within(files: &IdentityFiles, clock: &dyn Clock, grace: Duration) -> bool {
    let then = UnixMillis(clock.wall().get().saturating_sub(grace.as_secs() * 1_000));
    read_certificate_facts(&files.certificate).is_some_and(|facts| !facts.is_expired(then))
}

/// Returns `true` if `token` is a new single-node token that should replace the existing identity. A group token never
/// does, because a rotated group token may be distributed to machines that are already enrolled.
fn replaces_identity(files: &IdentityFiles, token: &JoinToken) -> bool {
    let ticket = token.ticket();
    ticket.node_prefix.is_empty()
        && !std::fs::read(&files.used_token).is_ok_and(|used| used == secret_hash(&ticket.secret))
}

/// Reads the first certificate in a file.
pub(super) fn read_certificate_facts(path: &Path) -> Option<CertificateFields> {
    let pem = std::fs::read(path).ok()?;
    CertificateFields::read_pem(&pem)
}

/// Returns an error if the token is for a different node name. The servers would reject such a request, and the token
/// would be wasted.
fn check_name(
    request: &ConfigSources,
    machine: &MachineFacts,
    token: &JoinToken,
) -> anyhow::Result<()> {
    let node = &token.ticket().node;
    if let Some(configured) = other_configured_name(request, machine, node)? {
        bail!(
            "this join token is for node {node:?}, but node_name is {configured:?}: create one for that name, or remove node_name"
        );
    }
    Ok(())
}

async fn request_from_servers(
    files: &IdentityFiles,
    token: &JoinToken,
    copied: Option<&CopiedIdentity>,
    rounds: u32,
    clock: &SystemClock,
) -> anyhow::Result<()> {
    let ticket = token.ticket();
    files::create_directory(&files.directory, 0o700)?;
    // Use a temporary file, so that the CA of an existing identity is not overwritten yet.
    let ca_file = files.directory.join("ca.next.pem");
    files::write(
        &ca_file,
        pki::certificates_pem(&ticket.ca_der).as_bytes(),
        PRIVATE_FILE_MODE,
    )?;
    let public_key = load_or_create_key(files)?;
    let material = TlsSettings {
        ca_file: Some(ca_file.clone()),
        verify_outgoing: true,
        verify_server_hostname: true,
        datacenter: ticket.datacenter.clone(),
        domain: ticket.domain.clone(),
        ..TlsSettings::default()
    };
    let context = TlsContext::load(material, clock.wall()).context(
        "the join token's certificates cannot be used; create a new token with `weft join-token \
         create`",
    )?;
    // The file has been loaded and is no longer needed. A later attempt recreates it.
    let _ = std::fs::remove_file(ca_file);
    let request = v1::EnrolRequest {
        node: ticket.node.clone(),
        datacenter: ticket.datacenter.clone(),
        secret: ticket.secret.clone(),
        public_key: public_key.into(),
        uses_grants: true,
        previous_node: copied.map(|copied| copied.node.clone()).unwrap_or_default(),
        previous_key_hash: copied
            .map(|copied| copied.key_hash.clone())
            .unwrap_or_default()
            .into(),
        build: env!("CARGO_PKG_VERSION").to_owned(),
        ..v1::EnrolRequest::default()
    };
    let mut last = String::new();
    let mut untrusted_server = None;
    for round in 0..rounds {
        if round > 0 {
            weft_config::stderr::note!("no certificate yet ({last}); retrying");
            tokio::time::sleep(PAUSE).await;
        }
        for server in &ticket.servers {
            match request_certificate(server, &context, &request).await {
                Ok(Answer::Enrolled(enrolled)) => {
                    if let Some(copied) = copied {
                        copied.remove_credentials()?;
                    }
                    return write_identity(files, ticket, &enrolled);
                }
                Ok(Answer::Refused(refused)) if refused.reason == "join.later" => {
                    last = format!("{server}: {}", refused.message);
                }
                // Retry, because the machine that previously used this name may have only just stopped.
                Ok(Answer::Refused(refused))
                    if refused.reason == "join_token.name_taken" && round + 1 < rounds =>
                {
                    last = refused.message;
                    break;
                }
                Ok(Answer::Refused(refused)) => {
                    bail!("{server}: {} ({})", refused.message, refused.reason)
                }
                Err(cause)
                    if cause
                        .downcast_ref()
                        .is_some_and(TlsError::is_unknown_issuer) =>
                {
                    untrusted_server = Some(server);
                }
                Err(cause) => last = format!("{server}: {cause:#}"),
            }
        }
        // Retry only if at least one server failed for a reason other than an untrusted certificate.
        if last.is_empty() {
            break;
        }
    }
    if let Some(server) = untrusted_server {
        bail!(
            "the certificate of {server} is not signed by the CA in this join token: the cluster's CA was replaced after the token was created, or the token belongs to another cluster. Create a new token with `weft join-token create` (join_token.ca)"
        );
    }
    bail!(
        "no server issued a certificate: {last}; the token stays valid until it expires: check that this machine can reach {}",
        ticket.servers.join(", ")
    )
}

/// Returns the public key to enrol with. The key from a previous attempt is reused, because a token can be redeemed
/// again with the same key. The key of a previous identity is never reused, because it may have been revoked.
fn load_or_create_key(files: &IdentityFiles) -> anyhow::Result<Vec<u8>> {
    if let Some(pem) = files.next_key.read()?
        && let Ok(pem) = std::str::from_utf8(pem.reveal())
        && let Some(public) = pki::public_key(pem)
    {
        return Ok(public);
    }
    let (key, public) = pki::create_key()?;
    files.next_key.write(key.reveal().as_bytes())?;
    Ok(public)
}

/// Requests a certificate from one server.
pub(super) async fn request_certificate(
    server: &str,
    context: &TlsContext,
    request: &v1::EnrolRequest,
) -> anyhow::Result<Answer> {
    let exchange = async {
        let tcp = ServerTransport::dial_enrolment(server, REQUEST_TIMEOUT).await?;
        let host = tcp.peer_addr()?.ip().to_string();
        let (mut stream, _) = context.connect(tcp, &host, REQUEST_TIMEOUT).await?;
        wire::send(&mut stream, request).await?;
        let reply: v1::EnrolReply = wire::receive(&mut stream)
            .await
            .context("the server closed the connection; see its log for the reason")?;
        reply.answer.context("the server's response was empty")
    };
    tokio::time::timeout(REQUEST_TIMEOUT, exchange)
        .await
        .with_context(|| format!("no response within {REQUEST_TIMEOUT:?}"))?
}

/// Writes the certificate and then the settings file. The presence of the settings file marks the identity as complete.
fn write_identity(
    files: &IdentityFiles,
    ticket: &v1::JoinTicket,
    enrolled: &v1::Enrolled,
) -> anyhow::Result<()> {
    let key = files.next_key.read()?.context("the new key is missing")?;
    files.key.write(key.reveal())?;
    files::write(&files.ca, enrolled.ca.as_bytes(), PRIVATE_FILE_MODE)?;
    files::write(
        &files.certificate,
        enrolled.certificate_chain.as_bytes(),
        PRIVATE_FILE_MODE,
    )?;
    let text = serde_json::to_vec_pretty(&settings(files, ticket, enrolled))?;
    files.settings.write(&text)?;
    files::write(
        &files.used_token,
        &secret_hash(&ticket.secret),
        PRIVATE_FILE_MODE,
    )?;
    std::fs::remove_file(files.next_key.path()).context("cannot remove the copy of the new key")?;
    // Remove the saved keyring, which would take precedence over the gossip key received during enrolment.
    if let Some(data_dir) = files.directory.parent() {
        let _ = std::fs::remove_file(data_dir.join("serf").join("local.keyring"));
    }
    weft_config::stderr::note!(
        "node {} has its certificate; the join token {}can be deleted",
        ticket.node,
        if ticket.node_prefix.is_empty() {
            "is used up and "
        } else {
            ""
        }
    );
    Ok(())
}

/// Builds the enrolment settings. They use Consul's configuration keys, so that any later configuration source can
/// override them.
fn settings(files: &IdentityFiles, ticket: &v1::JoinTicket, enrolled: &v1::Enrolled) -> Value {
    let mut settings = Map::new();
    let mut set = |key: &str, value: Value| settings.insert(key.to_owned(), value);
    set("node_name", json!(ticket.node));
    set("datacenter", json!(enrolled.datacenter));
    set("domain", json!(enrolled.domain));
    set("retry_join", json!(enrolled.retry_join));
    if !enrolled.gossip_key.is_empty() {
        set("encrypt", json!(enrolled.gossip_key));
    }
    set("tls", tls_settings(files));
    if !enrolled.agent_token.is_empty() {
        let token = &enrolled.agent_token;
        // The response does not include the servers' default policy. Use `deny`, which exposes nothing on this machine.
        let mut acl = json!({
            "enabled": true, "default_policy": "deny", "tokens": {"agent": token, "dns": token},
            // Enable persistence so that a replacement token set later also survives a restart.
            "enable_token_persistence": true,
        });
        if enrolled.runs_services || enrolled.docker_host {
            acl["tokens"]["config_file_service_registration"] = json!(token);
        }
        if enrolled.runs_services {
            acl["local_registration"] = json!(true);
        }
        set("acl", acl);
    }
    Value::Object(settings)
}

fn tls_settings(files: &IdentityFiles) -> Value {
    json!({
        "defaults": {
            "ca_file": files.ca, "cert_file": files.certificate, "key_file": files.key.path(),
            "verify_incoming": true, "verify_outgoing": true,
        },
        "internal_rpc": {"verify_server_hostname": true},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine() -> MachineFacts {
        MachineFacts {
            resolve: Default::default(),
            host_name: "web-1".into(),
            ..MachineFacts::default()
        }
    }

    /// Returns the configuration of a newly enrolled agent, with the operator's settings `own` applied on top.
    fn joined(agent_token: &str, own: &str) -> RuntimeConfig {
        let dir = tempfile::tempdir().unwrap();
        let files = IdentityFiles::below(dir.path(), &SealingKey::none());
        let ticket = v1::JoinTicket {
            node: "web-1".into(),
            ..v1::JoinTicket::default()
        };
        let enrolled = v1::Enrolled {
            datacenter: "dc1".into(),
            domain: "consul".into(),
            agent_token: agent_token.into(),
            ..v1::Enrolled::default()
        };
        let text = settings(&files, &ticket, &enrolled).to_string();
        let path = dir.path().join("enrolled.json");
        std::fs::write(&path, text).unwrap();
        let request = ConfigSources {
            dev: true,
            paths: vec![path],
            hcl: vec![own.to_owned()],
            ..ConfigSources::default()
        };
        let config = weft_config::load(&request, &machine());
        config.unwrap_or_else(|problems| panic!("{problems}"))
    }

    #[test]
    fn enrolment_acl_token_is_used_unless_overridden() {
        let secret = |token: &Option<weft_identity::Secret<String>>| {
            token.as_ref().map(|token| token.reveal().clone())
        };
        let tokens = |own: &str| {
            let acl = joined("new", own).acl;
            assert!(acl.enabled);
            (secret(&acl.tokens.agent), secret(&acl.tokens.dns))
        };
        let new = || Some("new".to_owned());
        assert_eq!(tokens(""), (new(), new()));
        let own = r#"acl { tokens { dns = "own" } }"#;
        assert_eq!(tokens(own), (new(), Some("own".to_owned())));
        assert!(!joined("", "").acl.enabled, "a cluster without ACLs");
    }
}
