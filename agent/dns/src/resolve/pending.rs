//! Defers and completes queries that must wait for a catalog view, the permissions of a token or a recursor.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hickory_proto::op::{Message, ResponseCode};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::sync::OwnedSemaphorePermit;
use weft_catalog::acl::Authorizer;
use weft_catalog::view::ViewTopic;
use weft_cluster::query_merge::MERGE_TIMEOUT;
use weft_cluster::{CatalogView, CatalogViewState};

use super::compiled_options::CompiledOptions;
use super::datacenters::RemoteView;
use super::tokens::QueriedToken;
use super::{DnsResolver, QueryOutcome, QuerySource};
use crate::alias;
use crate::answer::ResponseSections;
use crate::message::{self, DnsTransport};
use crate::metrics::EmptyResponseCause;
use crate::recurse::RecursionPermit;

/// Overall timeout for resolving all aliases in a response, independent of the per-recursor timeout.
const ALIAS_LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of catalog views that a query waits for in sequence, including the views for alias targets.
pub(super) const WAITS_MAX: u8 = 4;
/// Timeout for resolving an ACL token that is not cached.
const TOKEN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of tokens resolved for one query: the agent's token and the prepared query's token.
const TOKENS_MAX: usize = 2;

/// A query that waits for recursors, for a catalog view or for the permissions of a token.
pub(crate) struct PendingQuery {
    pub(super) question: Box<Message>,
    pub(super) compiled: Arc<CompiledOptions>,
    pub(super) via: DnsTransport,
    pub(super) client: IpAddr,
    pub(super) started_at: Duration,
    pub(super) waiting_for: WaitingFor,
}

pub(super) enum WaitingFor {
    Data {
        missing: MissingData,
        progress: QueryProgress,
        _permit: OwnedSemaphorePermit,
    },
    /// Waiting for a recursor to provide the entire response.
    Answer(RecursionPermit),
    /// Waiting for recursors to resolve the alias targets in an otherwise complete response.
    Aliases(ResponseSections),
}

/// Data that the agent must fetch from a server before it can answer a query.
pub(super) enum MissingData {
    View(ViewTopic),
    RemoteView(RemoteView),
    /// The views of a merged prepared query. The query is answered without those that do not arrive in time.
    Sources(Vec<RemoteView>),
    /// The permissions of a token.
    Token(QueriedToken),
}

/// State that a pending query carries across waits.
#[derive(Default)]
pub(super) struct QueryProgress {
    /// Number of catalog views that the query has waited for.
    pub(super) views: u8,
    /// Tokens that were resolved for this query after a cache miss.
    pub(super) tokens: Vec<(QueriedToken, Arc<dyn Authorizer>)>,
    /// Remote datacenters that did not respond in time. Prepared query failover does not wait for them again.
    pub(super) unresponsive_datacenters: Vec<String>,
    /// True if a view of a merged prepared query did not arrive in time. The query then waits for no further source.
    pub(super) has_missed_sources: bool,
}

impl DnsResolver {
    /// Defers a query until the missing data arrives from a server. Responds with SERVFAIL if the query has already
    /// waited too many times or too many queries are pending.
    pub(super) fn wait_for_data(
        &self,
        question: Box<Message>,
        compiled: Arc<CompiledOptions>,
        source: QuerySource,
        missing: MissingData,
        progress: QueryProgress,
    ) -> QueryOutcome {
        let (may_wait, cause) = match &missing {
            MissingData::View(_) | MissingData::RemoteView(_) => {
                (progress.views < WAITS_MAX, EmptyResponseCause::NoView)
            }
            MissingData::Sources(_) => (true, EmptyResponseCause::NoView),
            MissingData::Token(_) => (
                progress.tokens.len() < TOKENS_MAX,
                EmptyResponseCause::NoPermissions,
            ),
        };
        let permit = Arc::clone(&self.waiting).try_acquire_owned();
        let Some(permit) = permit.ok().filter(|_| may_wait) else {
            return self.servfail(&question, &compiled, cause);
        };
        QueryOutcome::Pending(Box::new(PendingQuery {
            question,
            compiled,
            via: source.via,
            client: source.client,
            started_at: source.started_at,
            waiting_for: WaitingFor::Data {
                missing,
                progress,
                _permit: permit,
            },
        }))
    }

    /// Completes a pending query. Returns `None` if no response should be sent.
    pub(crate) async fn finish(&self, later: PendingQuery) -> Option<Vec<u8>> {
        let PendingQuery {
            question,
            compiled,
            via,
            client,
            started_at,
            waiting_for,
        } = later;
        let kind = question.queries.first()?.query_type();
        let recursors = &compiled.options.recursors;
        let step = match waiting_for {
            WaitingFor::Data {
                missing,
                progress,
                _permit,
            } => match self.receive_data(missing, progress).await {
                Ok(progress) => {
                    let id = u64::from(question.metadata.id);
                    let mut rng = SmallRng::seed_from_u64(started_at.as_nanos() as u64 ^ id << 48);
                    let source = QuerySource::new(via, client, started_at, &mut rng);
                    match self.reply(question, None, source, progress, &mut rng) {
                        QueryOutcome::Pending(later) => return Box::pin(self.finish(*later)).await,
                        step => step,
                    }
                }
                Err(cause) => self.servfail(&question, &compiled, cause),
            },
            WaitingFor::Answer(_permit) => {
                let packet = message::query_for_recursor(&question)?;
                match self
                    .recursion
                    .query_recursors(recursors, &packet, !via.is_udp())
                    .await
                {
                    Ok(answer) => self.forward_response(&question, answer, via),
                    Err(cause) => self.servfail(&question, &compiled, cause),
                }
            }
            WaitingFor::Aliases(mut sections) => {
                let asking = alias::follow_at_recursors(
                    &mut sections,
                    kind,
                    client,
                    &self.recursion,
                    recursors,
                );
                // After a timeout, the response contains the aliases without their addresses.
                let _ = tokio::time::timeout(ALIAS_LOOKUP_TIMEOUT, asking).await;
                self.respond(&question, &compiled, sections, via)
            }
        };
        self.observe_duration(kind, started_at);
        match step {
            QueryOutcome::Reply(bytes) => Some(bytes),
            QueryOutcome::NoReply | QueryOutcome::Pending(_) => None,
        }
    }

    /// Waits for the missing view or token and returns the updated progress. Fails if the token cannot be resolved.
    async fn receive_data(
        &self,
        missing: MissingData,
        mut progress: QueryProgress,
    ) -> Result<QueryProgress, EmptyResponseCause> {
        match missing {
            MissingData::View(topic) => {
                // If the view is still unknown after the wait, do not wait again.
                progress.views = if receive_view(self.view.as_ref(), &topic).await {
                    progress.views + 1
                } else {
                    WAITS_MAX
                };
            }
            MissingData::RemoteView(view) => {
                let is_known = receive_view(view.catalog.as_ref(), &view.topic).await;
                progress.views = if is_known || view.is_optional {
                    progress.views + 1
                } else {
                    WAITS_MAX
                };
                if !is_known {
                    progress.unresponsive_datacenters.push(view.datacenter);
                }
            }
            MissingData::Sources(views) => {
                let waits = views
                    .iter()
                    .map(|view| receive_view(view.catalog.as_ref(), &view.topic));
                let arrived = tokio::time::timeout(MERGE_TIMEOUT, join_all(waits)).await;
                progress.views += 1;
                progress.has_missed_sources = progress.views >= WAITS_MAX
                    || !arrived.is_ok_and(|arrived| arrived.iter().all(|is_known| *is_known));
            }
            MissingData::Token(token) => {
                let resolving = token.authorizer(&self.access);
                let resolved = tokio::time::timeout(TOKEN_LOOKUP_TIMEOUT, resolving).await;
                let Ok(Ok(authorizer)) = resolved else {
                    return Err(EmptyResponseCause::NoPermissions);
                };
                progress.tokens.push((token, authorizer));
            }
        }
        Ok(progress)
    }

    fn forward_response(
        &self,
        question: &Message,
        answer: Vec<u8>,
        via: DnsTransport,
    ) -> QueryOutcome {
        let known = Message::from_vec(&answer).map(|message| message.metadata.response_code);
        self.metrics.count_response(match known {
            Ok(ResponseCode::NXDomain) => "nxdomain",
            _ => "noerror",
        });
        match message::response_for_client(question, answer, via) {
            Some((bytes, cut)) => {
                self.metrics.truncated.inc_by(cut.into());
                QueryOutcome::Reply(bytes)
            }
            None => QueryOutcome::NoReply,
        }
    }
}

/// Waits for a catalog view. Returns `true` if the view is available afterwards.
async fn receive_view(catalog: &dyn CatalogView, topic: &ViewTopic) -> bool {
    catalog.wait(topic).await;
    matches!(catalog.read_topic(topic), CatalogViewState::Ready { .. })
}
