//! A transport with fixed responses, for unit tests.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use klamm_io::Io;
use parking_lot::Mutex;
use serde_json::Value;

use crate::{ErrorKind, Method, RegistryClient, RegistryError, Transport};

/// The response for each path, or `Value::Null` during an outage.
#[derive(Clone)]
pub(crate) struct MockTransport(pub(crate) Arc<Mutex<Value>>);

impl MockTransport {
    pub(crate) fn connect(io: &Io, responses: Value) -> (Self, RegistryClient) {
        let transport = Self(Arc::new(Mutex::new(responses)));
        (transport.clone(), RegistryClient::new(io, transport))
    }
}

impl Transport for MockTransport {
    fn send<'a>(&'a self, _: Method, path: &'a str, _: Bytes) -> BoxFuture<'a, Result<Bytes, RegistryError>> {
        let responses = self.0.lock();
        let kind = if responses.is_null() {
            ErrorKind::Unavailable
        } else {
            ErrorKind::NotFound
        };
        let response = responses.get(path).map(|body| Bytes::from(body.to_string()));
        Box::pin(std::future::ready(
            response.ok_or_else(|| RegistryError::new(kind, path)),
        ))
    }
}
