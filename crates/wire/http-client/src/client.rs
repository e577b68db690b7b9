//! Sends single requests, each on its own connection.
//!
//! Each response has a size limit and a timeout. The TLS stores are read for each request, because they may be rotated.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderValue, USER_AGENT};
use hyper::{HeaderMap, Method, Request, Response, Uri};
use hyper_util::rt::TokioIo;
use klamm_io::{BoxFuture, ConnectOptions, Io, Stream, time};
use klamm_tls::{ClientTls, SslSettings};

use crate::{Origin, Proxy, USER_AGENT_VALUE};

/// A client for one URL.
#[derive(Clone, Debug)]
pub struct HttpClient {
    pub io: Io,
    pub uri: Uri,
    /// The TLS settings for an `https` URL.
    pub tls: SslSettings,
    pub connect_timeout: Duration,
    pub read_timeout: Duration,
}

/// The content of a form POST.
#[derive(Clone, Debug)]
pub struct Form {
    /// The `Authorization` header value, marked as sensitive.
    pub authorization: Option<HeaderValue>,
    pub body: Bytes,
}

impl HttpClient {
    /// Creates a client whose `timeout` applies separately to connecting and to the response.
    pub fn new(io: &Io, uri: Uri, tls: SslSettings, timeout: Duration) -> Self {
        Self {
            io: io.clone(),
            uri,
            tls,
            connect_timeout: timeout,
            read_timeout: timeout,
        }
    }

    /// Returns the endpoint without the parts of its URL that may be secret.
    pub fn endpoint(&self) -> String {
        format!("{}{}", self.origin(), self.uri.path())
    }

    /// Sends one `GET` and returns the response, whatever its status, or the reason why there is none. Redirects are not
    /// followed.
    pub async fn get(&self, authorization: Option<&HeaderValue>) -> Result<Response<Bytes>, String> {
        self.get_up_to(authorization, BODY_BYTES_MAX).await
    }

    /// Like [`Self::get`], with another limit for the size of the response body.
    pub async fn get_up_to(
        &self,
        authorization: Option<&HeaderValue>,
        body_bytes_max: usize,
    ) -> Result<Response<Bytes>, String> {
        let mut request = self.request(None)?;
        if let Some(authorization) = authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        self.send_request(request, body_bytes_max).await
    }

    /// Like [`Self::get`] without credentials, but sends a `POST` if there is a `form`.
    pub async fn send(&self, form: Option<&Form>) -> Result<Response<Bytes>, String> {
        self.send_request(self.request(form)?, BODY_BYTES_MAX).await
    }

    /// Like [`Self::get_up_to`], with any method and body. `headers` replace the default headers of the same name.
    pub async fn call(
        &self,
        method: Method,
        headers: HeaderMap,
        body: Bytes,
        body_bytes_max: usize,
    ) -> Result<Response<Bytes>, String> {
        let mut request = self.request(None)?.map(|_| Full::new(body));
        *request.method_mut() = method;
        request.headers_mut().extend(headers);
        self.send_request(request, body_bytes_max).await
    }

    fn send_request(
        &self,
        request: Request<Full<Bytes>>,
        body_bytes_max: usize,
    ) -> BoxFuture<'_, Result<Response<Bytes>, String>> {
        Box::pin(async move {
            let connected = time::timeout(self.connect_timeout, self.connect()).await;
            let stream = connected.map_err(|_| "the connection timed out".to_owned())??;
            let response = time::timeout(self.read_timeout, exchange(stream, request, body_bytes_max)).await;
            response.map_err(|_| "the request timed out".to_owned())?
        })
    }

    fn origin(&self) -> Origin {
        Origin::new(&self.uri, |has_tls, host| {
            Proxy::select(&self.io.environment, has_tls, host)
        })
    }

    async fn connect(&self) -> Result<Stream, String> {
        let origin = self.origin();
        let options = ConnectOptions {
            timeout: self.connect_timeout,
            ..ConnectOptions::default()
        };
        let stream = origin.connect(&self.io, &options).await?;
        if !origin.has_tls() {
            return Ok(stream);
        }
        let io = self.io.clone();
        let settings = self.tls.clone();
        let tls = self.io.disk_threads.run(move || ClientTls::load(&io, &settings)).await;
        let tls = tls.map_err(to_reason)?;
        origin.start_tls(stream, tls).await.map_err(to_reason)
    }

    fn request(&self, form: Option<&Form>) -> Result<Request<Full<Bytes>>, String> {
        let path = self.uri.path_and_query().map_or("/", |path| path.as_str());
        let host = self.uri.authority().map(|authority| {
            let authority = authority.as_str();
            authority.rsplit_once('@').map_or(authority, |(_, host)| host)
        });
        let host = host.unwrap_or_default();
        let target = if self.origin().needs_absolute_url() {
            &format!("http://{host}{path}")
        } else {
            path
        };
        let mut request = Request::builder()
            .uri(target)
            .header(HOST, host)
            .header(USER_AGENT, USER_AGENT_VALUE)
            .header(ACCEPT, "application/json")
            .header(CACHE_CONTROL, "no-cache");
        let mut body = Bytes::new();
        if let Some(form) = form {
            body = form.body.clone();
            request = request
                .method(Method::POST)
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
            if let Some(authorization) = &form.authorization {
                request = request.header(AUTHORIZATION, authorization);
            }
        }
        request.body(Full::new(body)).map_err(to_reason)
    }
}

/// Sends one request and reads its response.
async fn exchange(
    stream: Stream,
    request: Request<Full<Bytes>>,
    body_bytes_max: usize,
) -> Result<Response<Bytes>, String> {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(HEAD_BYTES_MAX);
    let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(to_reason)?;
    let response = async {
        let response = sender.send_request(request).await.map_err(to_reason)?;
        read_response(response, body_bytes_max).await
    };
    // The connection future may finish before the last bytes of the response have been read, so its completion must not end
    // the wait for the response.
    let drive_connection = async {
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        response = response => response,
        never = drive_connection => never,
    }
}

async fn read_response(response: Response<Incoming>, body_bytes_max: usize) -> Result<Response<Bytes>, String> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, body_bytes_max).collect().await;
    Ok(Response::from_parts(head, body.map_err(to_reason)?.to_bytes()))
}

fn to_reason(error: impl std::fmt::Display) -> String {
    error.to_string()
}

const HEAD_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of a response body. Key sets, tokens and schemas are usually a few kilobytes.
const BODY_BYTES_MAX: usize = 1024 * 1024;
