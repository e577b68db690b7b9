//! Passes each HTTP request to the registry, with the permissions of its user.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use hyper::http::request::Parts;
use hyper::{StatusCode, http};
use klamm_config::{REGISTRY_LISTENER, keys};
use klamm_http::HttpListener;
use klamm_io::{Io, NetworkThreads, SocketAddr};
use klamm_quorum::MetadataCache;
use klamm_registry::{ApiError, HttpRequest, Request, Response, Unrestricted};
use klamm_registry_runtime::Registry;
use klamm_server::{Audit, AuditedRegistryChange, Authorization, DynamicConfigs, NodeSecurity, SubjectAccess};

use crate::authenticator::Authenticator;
use crate::body::{self, BodyPools, BufferedBody};
use crate::metrics::RequestMetrics;
use crate::origins::AllowedOrigins;

/// The state that all connections of a broker's schema registry share.
pub struct RegistryServer {
    parts: RegistryServerParts,
    authenticator: Authenticator,
    origins: AllowedOrigins,
    pools: Arc<BodyPools>,
    metrics: RequestMetrics,
}

/// The dependencies of a [`RegistryServer`].
pub struct RegistryServerParts {
    pub io: Io,
    pub cluster_id: String,
    pub registry: Registry,
    pub metadata: MetadataCache,
    pub configs: Arc<DynamicConfigs>,
    pub security: NodeSecurity,
    /// The node's authorizer, or `None` if none is configured.
    pub authorization: Option<Authorization>,
    pub audit: Audit,
}

impl RegistryServer {
    /// Starts serving on `listeners`. The broker must have caught up with the metadata, which holds the users and ACLs.
    pub fn open(parts: RegistryServerParts, listeners: Vec<HttpListener>, threads: &Arc<NetworkThreads>) {
        let server = Arc::new(Self {
            authenticator: Authenticator::new(&parts),
            origins: AllowedOrigins(
                parts
                    .configs
                    .node()
                    .get(keys::KLAMM_SCHEMA_REGISTRY_ACCESS_CONTROL_ALLOW_ORIGIN),
            ),
            pools: BodyPools::new(&parts.io.metrics),
            metrics: RequestMetrics::new(&parts.io.metrics),
            parts,
        });
        for listener in listeners {
            let server = server.clone();
            tracing::info!("The schema registry is at {}", listener.url());
            let relies_on_loopback = listener.relies_on_loopback();
            // The future is boxed, so that an idle connection does not hold its memory.
            listener.open(threads.clone(), move |request, peer| {
                Box::pin(server.clone().respond(request, peer, relies_on_loopback))
            });
        }
    }

    async fn respond(
        self: Arc<Self>,
        request: http::Request<Incoming>,
        peer: SocketAddr,
        relies_on_loopback: bool,
    ) -> http::Response<BufferedBody> {
        let clock = &self.parts.io.clock;
        let started_at = clock.monotonic();
        let (head, mut body) = request.into_parts();
        let (operation, response) = match self.handle(&head, &mut body, peer, relies_on_loopback).await {
            Ok(handled) => handled,
            Err(rejection) => {
                body::discard(body).await;
                (UNKNOWN_OPERATION, rejection)
            }
        };
        let mut response = self.encode(response);
        self.origins.add_headers(&head, response.headers_mut());
        if head.uri.path().ends_with("/v1/metadata/id")
            && let Ok(cluster_id) = HeaderValue::from_str(&self.parts.cluster_id)
        {
            response
                .headers_mut()
                .insert(klamm_config::REGISTRY_CLUSTER_ID_HEADER, cluster_id);
        }
        self.metrics.record(
            operation,
            response.status().as_u16(),
            clock.monotonic().since(started_at),
        );
        response
    }

    /// Returns the operation and its response, or the response that rejects a request before its operation is known.
    async fn handle(
        &self,
        head: &Parts,
        body: &mut Incoming,
        peer: SocketAddr,
        relies_on_loopback: bool,
    ) -> Result<(&'static str, Response), Response> {
        if self.origins.accepts_preflight(head) {
            let response = Response {
                status: 204,
                content_type: "text/plain",
                body: Vec::new(),
            };
            return Ok(("Preflight", response));
        }
        let credentials = head.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
        let identity = self.authenticator.authenticate(credentials, peer).await?;
        if relies_on_loopback && identity.is_none() {
            self.origins.check_host(head)?;
        }
        self.origins.check(head, identity.is_some())?;
        let user = identity.as_ref().map_or("ANONYMOUS", |identity| identity.user.as_str());
        // The body's reservation also covers the parsed request, until that is executed.
        let body = self.pools.receive(body).await?;
        let request = if body.is_large() {
            let head = head.clone();
            let bytes = body.bytes.clone();
            self.parts.io.disk_threads.compute(move || parse(&head, &bytes)).await?
        } else {
            parse(head, &body.bytes)?
        };
        let operation = request.operation();
        let route = (
            head.method.as_str(),
            head.uri.path_and_query().map_or("", |target| target.as_str()),
        );
        let change = AuditedRegistryChange::start(&self.parts.audit, REGISTRY_LISTENER, peer, user, route, &request);
        let response = self
            .execute(request.with_cluster_id(&self.parts.cluster_id), user, peer)
            .await;
        if let Some(change) = change {
            change.complete(response.status, &response.body);
        }
        Ok((operation, response))
    }

    async fn execute(&self, request: Request, user: &str, peer: SocketAddr) -> Response {
        let Some(authorization) = &self.parts.authorization else {
            return self.parts.registry.execute(request, Arc::new(Unrestricted)).await;
        };
        let access = Arc::new(SubjectAccess::new(authorization, user, peer, request.operation()));
        let response = self.parts.registry.execute(request, access.clone()).await;
        if response.status == StatusCode::FORBIDDEN {
            access.record_denial();
        }
        response
    }

    fn encode(&self, response: Response) -> http::Response<BufferedBody> {
        let Some(body) = self.pools.buffer(response.body) else {
            return self.encode(ApiError::new(503, "Too many large responses are in flight; retry later").into());
        };
        let mut encoded = http::Response::new(body);
        *encoded.status_mut() = StatusCode::from_u16(response.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = encoded.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(response.content_type));
        if response.status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static(CHALLENGE));
        }
        encoded
    }
}

fn parse(head: &Parts, body: &[u8]) -> Result<Request, Response> {
    let header = |name| head.headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    Request::parse(&HttpRequest {
        method: head.method.as_str(),
        path_and_query: head.uri.path_and_query().map_or("", |target| target.as_str()),
        content_type: header(CONTENT_TYPE),
        accept: header(ACCEPT),
        body,
    })
}

const UNKNOWN_OPERATION: &str = "Unknown";
const CHALLENGE: &str = "Basic realm=\"Schema Registry\", charset=\"UTF-8\"";
