//! The controller side of a node: the state that the handlers of its controller listeners share.

mod authorized_request;
mod node_links;

use std::sync::Arc;
use std::time::Duration;

use klamm_config::NodeConfig;
use klamm_controller::{ControllerCall, ControllerRequest, ControllerResponse, RequestContext};
use klamm_io::metrics::{Collect, Labels, Sample};
use klamm_io::{Io, time};
use klamm_protocol::ErrorResponder;
use klamm_quorum::{ControllerError, ControllerHandle, MetadataCache, QuorumHandle};
use klamm_types::{ErrorCode, Offset};

use self::authorized_request::PerResourceRequest;
use self::node_links::NodeLinks;
use crate::audit::Audit;
use crate::authorization::Authorization;
use crate::config::{DynamicConfigs, LogLevels};
use crate::error_code::map_controller_error;
use crate::metrics;
use crate::metrics::{MetadataErrors, RequestCounts};
use crate::request::{Call, HandlerOutcome, Origin, RequestError};
use crate::session::MetadataView;

pub(crate) use authorized_request::AuthorizedRequest;

/// A controller's state, shared by its handlers.
pub struct ControllerNode {
    pub(crate) io: Io,
    pub(crate) cluster_id: String,
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) metadata: MetadataView,
    pub(crate) quorum: QuorumHandle,
    /// The field is private, so that the state machine receives only authorized requests.
    controller: ControllerHandle,
    pub(crate) links: NodeLinks,
    pub(crate) configs: Arc<DynamicConfigs>,
    pub(crate) log_levels: Arc<dyn LogLevels>,
    pub(crate) authorization: Option<Authorization>,
    pub(crate) audit: Audit,
    pub(crate) requests: RequestCounts,
    _metadata_errors: Arc<MetadataErrors>,
}

/// The components needed to build a [`ControllerNode`].
pub struct ControllerParts {
    pub io: Io,
    pub config: Arc<NodeConfig>,
    pub cluster_id: String,
    pub metadata: MetadataCache,
    pub quorum: QuorumHandle,
    pub controller: ControllerHandle,
    /// The dynamic configs, which are kept up to date with the metadata. In combined mode they are shared with the broker.
    pub configs: Arc<DynamicConfigs>,
    pub log_levels: Arc<dyn LogLevels>,
    /// `None` if no authorizer is configured.
    pub authorization: Option<Authorization>,
    pub audit: Audit,
}

impl ControllerNode {
    pub(crate) fn election_wait(&self) -> Option<Duration> {
        self.controller.election_wait()
    }

    pub fn new(parts: ControllerParts) -> Arc<Self> {
        let ControllerParts {
            io,
            config,
            cluster_id,
            metadata,
            quorum,
            controller,
            configs,
            log_levels,
            authorization,
            audit,
        } = parts;
        let metrics = io.metrics.clone();
        let node = Arc::new(Self {
            requests: RequestCounts::new(&metrics),
            _metadata_errors: MetadataErrors::for_controller(&metrics, metadata.clone()),
            authorization: authorization.map(|authorization| authorization.with_metrics(&io, "controller")),
            links: NodeLinks::new(controller.clone(), io.clock.clone(), config.node_id()),
            io,
            config,
            cluster_id,
            metadata: MetadataView::new(metadata),
            quorum,
            controller,
            configs,
            log_levels,
            audit,
        });
        metrics.register(&node);
        node
    }

    /// Submits an authorized request to the controller's state machine and responds with the result.
    pub(crate) fn decide<R>(&self, call: Call<'_>, origin: Origin, request: AuthorizedRequest<R>) -> HandlerOutcome
    where
        R: ErrorResponder + Into<ControllerCall> + Send + Sync + 'static,
        R::Response: TryFrom<ControllerResponse> + Send,
    {
        HandlerOutcome::defer(call.to, self.submit(call.version, origin, request))
    }

    /// Submits the authorized part of a request to the state machine, and responds with errors for the rest.
    pub(crate) fn decide_per_resource<R>(&self, call: Call<'_>, origin: Origin, request: R) -> HandlerOutcome
    where
        R: PerResourceRequest + Into<ControllerCall> + Send + Sync + 'static,
        R::Response: TryFrom<ControllerResponse> + Send,
    {
        HandlerOutcome::defer(call.to, self.submit_per_resource(call, origin, request))
    }

    /// Like [`Self::submit`], but adds authorization errors for the denied resources.
    pub(crate) fn submit_per_resource<R>(
        &self,
        call: Call<'_>,
        origin: Origin,
        request: R,
    ) -> impl Future<Output = Result<R::Response, RequestError>> + Send + use<R>
    where
        R: PerResourceRequest + Into<ControllerCall> + Send + Sync + 'static,
        R::Response: TryFrom<ControllerResponse> + Send,
    {
        let metadata = self.metadata.visible_to(call.access());
        let (authorized, error_responses) = AuthorizedRequest::per_resource(request, call.version, &metadata);
        let decision = self.submit(call.version, origin, authorized.with_requester(call));
        async move {
            let mut response = decision.await?;
            error_responses
                .into_iter()
                .for_each(|error_response| R::merge(&mut response, error_response));
            Ok(response)
        }
    }

    /// Submits a request to the state machine. The result is committed by the time it is returned.
    pub(crate) fn submit<R>(
        &self,
        version: i16,
        origin: Origin,
        request: AuthorizedRequest<R>,
    ) -> impl Future<Output = Result<R::Response, RequestError>> + Send + use<R>
    where
        R: ErrorResponder + Into<ControllerCall> + Send + Sync + 'static,
        R::Response: TryFrom<ControllerResponse> + Send,
    {
        let mut context = RequestContext::new(version);
        context.is_forwarded = origin == Origin::Forwarded;
        context.describable_topics = request.describable_topics().cloned();
        context.unknown_hosts = request.unknown_hosts().clone();
        (context.user, context.client_id) = request.quota_entity().cloned().unwrap_or_default();
        context.is_exempt_from_quotas = request.quota_entity().is_none();
        context.principal = request.principal().to_owned();
        let controller = self.controller.clone();
        let quorum = self.quorum.clone();
        let metadata = self.metadata.clone();
        async move {
            let controller_request = ControllerRequest {
                context,
                call: request.request().clone().into(),
            };
            let result = controller.call(controller_request).await;
            if origin == Origin::Forwarded && result.is_ok() {
                // Wait for this node's metadata, so that a client that queries this node next sees its own change. Kafka
                // does not guarantee this.
                let end = quorum.status().high_watermark.unwrap_or(Offset::ZERO);
                let _ = time::timeout(PUBLISH_WAIT_MAX, metadata.reaches(end)).await;
            }
            match result {
                // The conversion fails only if the controller returns a response of the wrong type, which would be a bug.
                Ok(response) => Ok(R::Response::try_from(response).unwrap_or_else(|_| {
                    request
                        .request()
                        .error_response(version, ErrorCode::UNKNOWN_SERVER_ERROR)
                })),
                Err(ControllerError::NotController) if origin == Origin::Forwarded => Err(RequestError::NotController),
                Err(error) => Ok(request.request().error_response(version, map_controller_error(error))),
            }
        }
    }
}

impl Collect for ControllerNode {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let status = self.quorum.status();
        // A leader whose metadata disk is blocked does not learn of its successor.
        let is_active = status.is_leader && status.stale_since().is_none();
        samples.push(Sample::gauge(
            &metrics::ACTIVE_CONTROLLERS,
            Labels::new(),
            is_active.into(),
        ));
        let counts = self.metadata.counts();
        for (metric, count) in [
            (&metrics::ACTIVE_BROKERS, counts.active_brokers),
            (&metrics::FENCED_BROKERS, counts.fenced_brokers),
            (&metrics::TOPICS, counts.topics),
            (&metrics::PARTITIONS, counts.partitions),
            (&metrics::OFFLINE_PARTITIONS, counts.offline_partitions),
            (&metrics::IMBALANCED_PARTITIONS, counts.imbalanced_partitions),
        ] {
            samples.push(Sample::count(metric, Labels::new(), count));
        }
    }
}

/// Maximum time that a response waits for the node's own metadata to catch up.
const PUBLISH_WAIT_MAX: Duration = Duration::from_secs(1);
