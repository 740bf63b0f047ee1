//! Creates join tokens, which give a new machine the servers' addresses, the CA certificates and a secret.

use std::net::SocketAddr;

use weft_cluster::{JoinTicket, OperatorError};
use weft_identity::enrolment::{self, JoinToken};
use weft_proto::v1;

use super::{ADDRESSES_MAX, EnrolmentService};

impl EnrolmentService {
    /// Creates a join token. See [`weft_cluster::ClusterOperator::join_ticket`].
    pub(crate) async fn ticket(&self, wanted: v1::JoinTicket) -> Result<JoinTicket, OperatorError> {
        if !matches!(self.signer(), Some(Ok(_))) {
            self.store_committed_signer().await;
        }
        let invalid = |why: String| OperatorError::Invalid(why);
        let (Some(context), Some(signer)) = (&self.context, self.signer()) else {
            return Err(invalid(
                "this server cannot issue certificates: it needs tls.internal_rpc with ca_file, \
                 and join_tokens.cert_file and key_file; `weft init` writes all of them"
                    .into(),
            ));
        };
        signer.map_err(|cause| OperatorError::Failed(cause.to_string()))?;
        let (node, example, what) = match wanted.node_prefix.as_str() {
            "" => (wanted.node.as_str(), wanted.node.clone(), "be"),
            prefix => (prefix, format!("{prefix}1"), "begin"),
        };
        enrolment::agent_certificate_name(&example, &self.datacenter, &self.domain).map_err(
            |_| {
                invalid(format!(
                    "{node:?} cannot {what} the name of a node with a certificate: use letters, \
                     digits, - and _, in dot-separated labels of at most 63 characters"
                ))
            },
        )?;
        let roots = context.roots();
        let ca_der: Vec<_> = roots
            .iter()
            .map(|der| bytes::Bytes::copy_from_slice(der))
            .collect();
        if ca_der.is_empty() {
            return Err(invalid(
                "tls.internal_rpc has no ca_file: a new machine could not authenticate the servers"
                    .into(),
            ));
        }
        if wanted.servers.len() > ADDRESSES_MAX
            || !wanted.servers.iter().all(|server| is_host_and_port(server))
        {
            return Err(invalid(format!(
                "Servers must be at most {ADDRESSES_MAX} addresses of the form HOST:PORT, such as weft.example.com:8300"
            )));
        }
        let servers = if wanted.servers.is_empty() {
            self.server_addresses(|_, port| port)
        } else {
            wanted.servers
        };
        if servers.is_empty() {
            return Err(OperatorError::Failed(
                "gossip has no live server yet; retry in a moment".into(),
            ));
        }
        let secret = enrolment::new_secret().ok_or_else(|| {
            OperatorError::Failed("the system's random number generator failed".into())
        })?;
        let ticket = v1::JoinTicket {
            secret: secret.clone(),
            datacenter: self.datacenter.clone(),
            domain: self.domain.clone(),
            servers,
            ca_der,
            ..wanted
        };
        Ok(JoinTicket {
            text: JoinToken::new(ticket).text(),
            secret_hash: enrolment::secret_hash(&secret),
        })
    }
}

fn is_host_and_port(address: &str) -> bool {
    let is_host = |host: &str| {
        (1..=253).contains(&host.len())
            && host
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
    };
    address.parse::<SocketAddr>().is_ok()
        || address.split_once(':').is_some_and(|(host, port)| {
            is_host(host) && port.parse::<std::num::NonZeroU16>().is_ok()
        })
}
