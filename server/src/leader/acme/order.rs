//! Runs a single ACME order, following the steps of RFC 8555 §7.4.
//!
//! Each step starts from the order status reported by the CA, so that another leader can resume the order. Secrets are
//! only stored encrypted. A failed step is not retried until the next attempt.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, Error, Identifier, NewOrder, Order,
    OrderStatus, RetryPolicy,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use weft_catalog::config_entry::acme::AcmeCertificate;
use weft_identity::server_pair::check_server_pair;
use weft_identity::server_request::{KEY_PURPOSE, create_server_key, server_request};
use weft_identity::{CertificateFields, Secret};
use weft_proto::v1;

use super::CertificateOrders;
use super::failure::{AcmeFailure, KeptProgress, is_rate_limit, text_of};
use super::gateways::HostnameCheck;
use super::record::CertificateRecord;

/// Time for the challenge response to reach the gateways' agents. The CA does not retry a failed challenge.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// Policy for polling an order while the CA processes it.
const POLLING: RetryPolicy = RetryPolicy::new()
    .initial_delay(Duration::from_millis(500))
    .backoff(1.5)
    .timeout(Duration::from_secs(90));

impl CertificateOrders<'_> {
    /// Resumes the open order or starts a new order, and returns the certificate.
    pub(super) async fn order(
        &self,
        settings: &AcmeCertificate,
        account: &Account,
        check: HostnameCheck,
        record: &mut CertificateRecord<'_>,
    ) -> Result<v1::AcmeIssuedCertificate, AcmeFailure> {
        let open = self.open_order(settings, account, record).await;
        let (mut order, key) = match open {
            Some(open) => open,
            None => self.begin(settings, account, record).await?,
        };
        if order.state().status == OrderStatus::Pending {
            check_hostnames(&mut order, check, record).await?;
        }
        if order.state().status == OrderStatus::Ready {
            let request = server_request(key.reveal(), &settings.hostnames);
            let request = request.map_err(|why| failed_key(why.to_string()))?;
            order.finalize_csr(&request).await?;
        }
        let chain = order.poll_certificate(&POLLING).await?;
        let keys = record.state.order.take().unwrap_or_default().keys;
        Ok(v1::AcmeIssuedCertificate {
            profile: self.profile_field(settings),
            ..issued(settings, &chain, &key, keys)?
        })
    }

    /// Returns the open order started by this or an earlier leader, with the certificate's private key. Returns `None`
    /// if there is no order that can be resumed.
    async fn open_order(
        &self,
        settings: &AcmeCertificate,
        account: &Account,
        record: &CertificateRecord<'_>,
    ) -> Option<(Order, Secret<String>)> {
        let open = record.state.order.as_ref()?;
        let assumed_profile = self.assumed_profile(&record.name, settings);
        let profile = open.profile.as_ref().unwrap_or(&assumed_profile);
        if open.url.is_empty()
            || open.hostnames != settings.hostnames
            || *profile != settings.profile
        {
            return None;
        }
        let key = self.ca.open_secret(KEY_PURPOSE, &open.keys)?;
        let key = String::from_utf8(key.reveal().clone()).ok()?;
        let mut order = account.order(open.url.clone()).await.ok()?;
        let is_over = order.state().status == OrderStatus::Invalid;
        (!is_over).then(|| (order, Secret::new(key)))
    }

    async fn begin(
        &self,
        settings: &AcmeCertificate,
        account: &Account,
        record: &mut CertificateRecord<'_>,
    ) -> Result<(Order, Secret<String>), AcmeFailure> {
        let key = create_server_key().map_err(|why| failed_key(why.to_string()))?;
        record.state.order = Some(v1::AcmeOrder {
            hostnames: settings.hostnames.clone(),
            keys: self.ca.seal_secret(KEY_PURPOSE, key.reveal().as_bytes())?,
            profile: self.profile_field(settings),
            ..v1::AcmeOrder::default()
        });
        record.reserve().await?;
        let names = settings.hostnames.iter().cloned();
        let names: Vec<Identifier> = names.map(Identifier::Dns).collect();
        let order = new_order(
            account,
            &names,
            &settings.profile,
            replaced(settings, &record.state),
        )
        .await?;
        if let Some(open) = &mut record.state.order {
            order.url().clone_into(&mut open.url);
        }
        // Clear the retry time so that a new leader resumes the order immediately.
        record.state.retry_at_millis = 0;
        record.save().await?;
        Ok((order, key))
    }
}

/// Returns the certificate that the order renews, if the same CA issued it.
fn replaced(settings: &AcmeCertificate, state: &v1::AcmeState) -> Option<String> {
    let issued = state.certificate.as_ref();
    let issued = issued.filter(|issued| issued.directory == settings.directory);
    issued.map(|issued| issued.chain.clone())
}

/// Returns the identifier that the issuing CA uses for a certificate (RFC 9773 §4.1).
pub(super) fn certificate_id(chain: &str) -> Option<CertificateIdentifier<'static>> {
    let der = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    let id = CertificateIdentifier::try_from(&der).ok()?;
    Some(id.into_owned())
}

/// Creates an order that names the certificate it replaces, which exempts it from the CA's rate limits. Falls back to a
/// plain order if the CA rejects that.
async fn new_order(
    account: &Account,
    names: &[Identifier],
    profile: &str,
    replaced: Option<String>,
) -> Result<Order, Error> {
    let order = || match profile {
        "" => NewOrder::new(names),
        profile => NewOrder::new(names).profile(profile),
    };
    if let Some(id) = replaced.and_then(|chain| certificate_id(&chain)) {
        match account.new_order(&order().replaces(id)).await {
            Ok(order) => return Ok(order),
            Err(Error::Api(problem)) if is_rate_limit(&problem) => return Err(problem.into()),
            Err(error) => {
                tracing::debug!(%error, "the order does not name the certificate that it renews");
            }
        }
    }
    account.new_order(&order()).await
}

/// Completes the CA's challenges for all host names.
async fn check_hostnames(
    order: &mut Order,
    check: HostnameCheck,
    record: &mut CertificateRecord<'_>,
) -> Result<(), AcmeFailure> {
    let mut answers = BTreeMap::new();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(check.challenge());
            let challenge = challenge.ok_or_else(|| no_challenge(check))?;
            let answer = Bytes::copy_from_slice(challenge.key_authorization().digest().as_ref());
            answers.insert(challenge.identifier().to_string(), answer);
        }
    }
    if !answers.is_empty() {
        if let (HostnameCheck::Tls, Some(open)) = (check, &mut record.state.order) {
            open.tls_answers = answers;
            record.save().await?;
        }
        tokio::time::sleep(SETTLE_TIME).await;
    }
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(check.challenge());
            let mut challenge = challenge.ok_or_else(|| no_challenge(check))?;
            challenge.set_ready().await?;
        }
    }
    match order.poll_ready(&POLLING).await {
        Ok(OrderStatus::Ready) => Ok(()),
        Ok(_) => Err(failed_check(order, "a host name was not accepted".to_owned()).await),
        Err(Error::Api(problem)) => Err(failed_check(order, text_of(&problem)).await),
        Err(error) => Err(error.into()),
    }
}

fn no_challenge(check: HostnameCheck) -> AcmeFailure {
    let (port, why) = match check {
        HostnameCheck::Http => (80, "http-01"),
        HostnameCheck::Tls => (443, "tls-alpn-01"),
    };
    let why = format!("the certificate authority does not check host names at port {port} ({why})");
    AcmeFailure::new("acme.validation", why, KeptProgress::Account)
}

/// Builds the failure for a rejected host name. `general` is the order-level message, used if no challenge reports an
/// error.
async fn failed_check(order: &mut Order, general: String) -> AcmeFailure {
    let mut reasons = Vec::new();
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let Ok(state) = authorization.refresh().await else {
            continue;
        };
        let hostname = state.identifier().to_string();
        let errors = state.challenges.iter();
        let errors = errors.filter_map(|challenge| challenge.error.as_ref());
        reasons.extend(errors.map(|problem| format!("{hostname}: {}", text_of(problem))));
    }
    let message = if reasons.is_empty() {
        general
    } else {
        reasons.join("; ")
    };
    AcmeFailure::new("acme.validation", message, KeptProgress::Account)
}

/// Validates the certificate that the CA has issued.
fn issued(
    settings: &AcmeCertificate,
    chain: &str,
    key: &Secret<String>,
    keys: Vec<v1::SealedKey>,
) -> Result<v1::AcmeIssuedCertificate, AcmeFailure> {
    let unusable = |why: String| {
        let why = format!(
            "the certificate authority has issued a certificate that cannot be used: {why}"
        );
        AcmeFailure::new("acme.certificate", why, KeptProgress::Account)
    };
    let chain = check_server_pair(chain, key.reveal()).map_err(|why| unusable(why.to_string()))?;
    let fields = CertificateFields::read_pem(chain.as_bytes());
    let fields = fields.ok_or_else(|| unusable("it is not valid X.509".to_owned()))?;
    let mut names = settings.hostnames.iter();
    if let Some(missing) = names.find(|name| !fields.dns_names.contains(name)) {
        return Err(unusable(format!("it is not for {missing}")));
    }
    let millis = |seconds: i64| u64::try_from(seconds).unwrap_or_default() * 1_000;
    Ok(v1::AcmeIssuedCertificate {
        chain,
        hostnames: settings.hostnames.clone(),
        keys,
        not_before_millis: millis(fields.not_before),
        not_after_millis: millis(fields.not_after),
        directory: settings.directory.clone(),
        profile: None,
    })
}

fn failed_key(why: String) -> AcmeFailure {
    AcmeFailure::new("acme.keys", why, KeptProgress::Account)
}
