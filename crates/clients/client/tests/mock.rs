//! The framing and the canned responses that the mock brokers share.

use std::sync::{Arc, Mutex};

use bytes::{Buf, BytesMut};
use klamm_io::{Io, ListenOptions, Part, Stream, TaskKind};
use klamm_protocol::header::{decode_request_header, encode_response_header};
use klamm_protocol::messages::api_versions_response::{ApiVersion, ApiVersionsResponse};
use klamm_protocol::messages::find_coordinator_response::{Coordinator, FindCoordinatorResponse};
use klamm_protocol::messages::metadata_response::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use klamm_protocol::{ApiKey, Decoder, Encoder, Message};
use klamm_types::Uuid;

pub(crate) const HOST: &str = "broker";
pub(crate) const PORT: u16 = 9092;
pub(crate) const TOPIC: &str = "t";
pub(crate) const TOPIC_ID: Uuid = Uuid::from_u64_pair(7, 7);

pub(crate) struct ReceivedRequest<'a> {
    pub(crate) api: ApiKey,
    pub(crate) version: i16,
    correlation_id: i32,
    frame: &'a [u8],
}

impl<'a> ReceivedRequest<'a> {
    pub(crate) fn parse(frame: &'a [u8]) -> Self {
        let (api, header) = decode_request_header(&mut Decoder::new(frame)).unwrap();
        Self {
            api,
            version: header.request_api_version,
            correlation_id: header.correlation_id,
            frame,
        }
    }

    pub(crate) fn body<M: Message>(&self) -> M {
        let mut d = Decoder::new(self.frame);
        decode_request_header(&mut d).unwrap();
        M::decode(&mut d, self.version).unwrap()
    }

    /// Returns the response frame.
    pub(crate) fn respond(&self, response: &impl Message) -> Vec<u8> {
        self.respond_with(|e| response.encode(e, self.version).unwrap())
    }

    pub(crate) fn respond_with(&self, write_body: impl FnOnce(&mut Encoder)) -> Vec<u8> {
        let mut e = Encoder::new();
        e.i32(0);
        encode_response_header(&mut e, self.api, self.version, self.correlation_id).unwrap();
        write_body(&mut e);
        e.set_i32(0, i32::try_from(e.size() - 4).unwrap());
        e.into_vec()
    }
}

/// Handles a request frame. Returns the response frame, an empty frame for no response, or `None` to close the connection.
pub(crate) trait Responder: Send + 'static {
    fn respond(&mut self, frame: &[u8]) -> Option<Vec<u8>>;
}

/// Serves pipelined requests on [`PORT`].
pub(crate) async fn serve(io: Io, broker: Arc<Mutex<impl Responder>>) {
    let address = "0.0.0.0:9092".parse().unwrap();
    let listener = io.net.bind(address, &ListenOptions::default()).unwrap();
    while let Ok(accepted) = listener.accept().await {
        let stream = accepted.into_stream().unwrap();
        io.tasks
            .spawn(TaskKind::Workload, serve_connection(stream, broker.clone()));
    }
}

async fn serve_connection(mut stream: Stream, broker: Arc<Mutex<impl Responder>>) {
    let mut buffer = BytesMut::new();
    loop {
        while buffer.len() >= 4 {
            let length = i32::from_be_bytes(buffer[..4].try_into().unwrap()) as usize;
            if buffer.len() < 4 + length {
                break;
            }
            buffer.advance(4);
            let Some(response) = broker.lock().unwrap().respond(&buffer.split_to(length).freeze()) else {
                return;
            };
            if !response.is_empty() && stream.send(&[Part::Bytes(&response)]).await.is_err() {
                return;
            }
        }
        buffer.reserve(4096);
        if !matches!(stream.read_buf(&mut buffer).await, Ok(1..)) {
            return;
        }
    }
}

/// Advertises ApiVersions, Metadata and the `other` APIs, each with its highest version.
pub(crate) fn api_versions(other: &[(ApiKey, i16)]) -> ApiVersionsResponse {
    let common = [(ApiKey::ApiVersions, 4), (ApiKey::Metadata, 12)];
    let apis = common.iter().chain(other).map(|&(key, max_version)| ApiVersion {
        api_key: key as i16,
        max_version,
        ..Default::default()
    });
    ApiVersionsResponse {
        api_keys: apis.collect(),
        ..Default::default()
    }
}

/// Describes a cluster whose only broker leads the only partition of [`TOPIC`].
pub(crate) fn metadata(is_topic_visible: bool) -> MetadataResponse {
    let topic = MetadataResponseTopic {
        name: Some(TOPIC.to_owned()),
        topic_id: TOPIC_ID,
        partitions: vec![MetadataResponsePartition {
            leader_id: 1,
            ..Default::default()
        }],
        ..Default::default()
    };
    let broker = MetadataResponseBroker {
        node_id: 1,
        host: HOST.to_owned(),
        port: i32::from(PORT),
        ..Default::default()
    };
    MetadataResponse {
        brokers: vec![broker],
        controller_id: 1,
        topics: is_topic_visible.then_some(topic).into_iter().collect(),
        ..Default::default()
    }
}

pub(crate) fn coordinator() -> FindCoordinatorResponse {
    let coordinator = Coordinator {
        node_id: 1,
        host: HOST.to_owned(),
        port: i32::from(PORT),
        ..Default::default()
    };
    FindCoordinatorResponse {
        coordinators: vec![coordinator],
        ..Default::default()
    }
}
