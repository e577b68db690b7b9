//! Client telemetry (KIP-714): clients push the metrics that an operator subscribed to, and the broker exports the latest
//! values with its own metrics.
//!
//! | module | responsibility |
//! |---|---|
//! | `client` | the attributes of the client that sent a request |
//! | `subscriptions` | which metrics a client must push, and how often |
//! | `instances` | the table of client instances, with their values |
//! | `pacing` | Kafka's rules for the timing of an instance's requests |
//! | `otlp` | decoding a push |
//! | `series` | the labels and values of one instance |
//!
//! Any client may push, so everything that it sends is limited in size and number. Its text appears only in label values,
//! never in the name of a metric or a label. All state is in memory, and a restarted broker starts counters at zero.

mod client;
mod instances;
mod otlp;
mod pacing;
mod series;
mod subscriptions;

use std::sync::Arc;

use klamm_channels::{GroupTelemetry, TelemetryQuery};
use klamm_config::{NodeConfig, keys};
use klamm_io::metrics::{Collect, Sample};
use klamm_io::{Io, LogRateLimiter};
use klamm_protocol::ErrorResponder;
use klamm_protocol::messages::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse, PushTelemetryRequest, PushTelemetryResponse,
};
use klamm_quorum::MetadataCache;
use klamm_records::{CompressionError, CompressionType, decompress};
use klamm_types::{ErrorCode, Uuid};
use parking_lot::Mutex;

use self::instances::Instances;
use self::series::Push;
use self::subscriptions::{Subscription, Subscriptions};

pub(crate) use client::TelemetryClient;
pub(crate) use series::label_value;

/// The client telemetry of one broker.
pub(crate) struct ClientTelemetry {
    io: Io,
    /// `telemetry.max.bytes`, which limits a push both before and after decompression.
    push_bytes_max: i32,
    subscriptions: Subscriptions,
    instances: Mutex<Instances>,
    rejection_log: LogRateLimiter,
}

impl ClientTelemetry {
    /// Returns `None` unless `klamm.client.telemetry.enable` is set.
    pub(crate) fn start(io: &Io, config: &NodeConfig, metadata: MetadataCache) -> Option<Arc<Self>> {
        if !config.get(keys::KLAMM_CLIENT_TELEMETRY_ENABLE) {
            return None;
        }
        let series_max = usize::try_from(config.get(keys::KLAMM_CLIENT_TELEMETRY_MAX_SERIES)).unwrap_or(0);
        let telemetry = Arc::new(Self {
            io: io.clone(),
            push_bytes_max: config.get(keys::TELEMETRY_MAX_BYTES),
            subscriptions: Subscriptions::new(metadata),
            instances: Mutex::new(Instances::new(INSTANCES_MAX, series_max)),
            rejection_log: LogRateLimiter::new(),
        });
        io.metrics.register(&telemetry);
        Some(telemetry)
    }

    /// Responds to GetTelemetrySubscriptions.
    pub(crate) fn subscribe(
        &self,
        client: &TelemetryClient,
        request: &GetTelemetrySubscriptionsRequest,
    ) -> GetTelemetrySubscriptionsResponse {
        let id = match request.client_instance_id {
            Uuid::ZERO => self.io.random.uuid(),
            id => id,
        };
        let subscription = self.subscriptions.resolve(id, client);
        let now = self.io.clock.monotonic();
        if let Err(error) = self
            .instances
            .lock()
            .touch(id, client, &subscription, now)
            .admit_get(now)
        {
            return request.error_response(0, error);
        }
        GetTelemetrySubscriptionsResponse {
            client_instance_id: id,
            subscription_id: subscription.id,
            accepted_compression_types: CODECS.iter().map(|codec| codec.id().cast_signed()).collect(),
            push_interval_ms: subscription.interval_ms,
            telemetry_max_bytes: self.push_bytes_max,
            delta_temporality: true,
            requested_metrics: subscription.metrics,
            ..Default::default()
        }
    }

    /// Responds to PushTelemetry.
    pub(crate) fn push(&self, client: &TelemetryClient, request: &PushTelemetryRequest) -> PushTelemetryResponse {
        request.error_response(0, self.accept(client, request).err().unwrap_or(ErrorCode::NONE))
    }

    /// Validates a push in the same order as Kafka's `ClientMetricsManager`, and stores its values.
    fn accept(&self, client: &TelemetryClient, request: &PushTelemetryRequest) -> Result<(), ErrorCode> {
        let id = request.client_instance_id;
        if RESERVED_IDS.contains(&id) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let subscription = self.subscriptions.resolve(id, client);
        let now = self.io.clock.monotonic();
        let content = self.check_content(request, &subscription);
        let codec = {
            let mut instances = self.instances.lock();
            let pacing = instances.touch(id, client, &subscription, now);
            pacing.admit_push(now, request.terminating, content)?
        };
        if request.metrics.is_empty() {
            return Ok(());
        }
        let push = self.decode(codec, &request.metrics, &subscription).map_err(|(code, reason)| {
            if self.rejection_log.is_due(now) {
                tracing::warn!(
                    client_id = ?client.client_id,
                    client_instance_id = %id,
                    %reason,
                    "rejected client telemetry that is malformed or, after decompression, larger than telemetry.max.bytes"
                );
            }
            code
        })?;
        self.instances.lock().store(id, client, push, now);
        Ok(())
    }

    fn check_content(
        &self,
        request: &PushTelemetryRequest,
        subscription: &Subscription,
    ) -> Result<CompressionType, ErrorCode> {
        if request.subscription_id != subscription.id {
            return Err(ErrorCode::UNKNOWN_SUBSCRIPTION_ID);
        }
        let codec = CompressionType::from_id(request.compression_type.cast_unsigned());
        let codec = codec.map_err(|_| ErrorCode::UNSUPPORTED_COMPRESSION_TYPE)?;
        if request.metrics.len() > self.push_bytes_max.unsigned_abs() as usize {
            return Err(ErrorCode::TELEMETRY_TOO_LARGE);
        }
        Ok(codec)
    }

    /// Decodes a push. A Java client retries after `TELEMETRY_TOO_LARGE`, but stops pushing after `INVALID_RECORD`.
    fn decode(
        &self,
        codec: CompressionType,
        bytes: &[u8],
        subscription: &Subscription,
    ) -> Result<Push, (ErrorCode, String)> {
        let bytes =
            decompress(codec, bytes, self.push_bytes_max.unsigned_abs().into()).map_err(|error| match error {
                CompressionError::TooLarge { .. } => (ErrorCode::TELEMETRY_TOO_LARGE, error.to_string()),
                _ => (ErrorCode::INVALID_RECORD, error.to_string()),
            })?;
        otlp::decode(&bytes, &|name| subscription.includes(name))
            .map_err(|error| (ErrorCode::INVALID_RECORD, error.to_string()))
    }

    pub(crate) fn query(&self, query: &TelemetryQuery) -> GroupTelemetry {
        let now = self.io.clock.monotonic();
        self.instances
            .lock()
            .query(&label_value(&query.group_id), &query.search, now)
    }
}

impl Collect for ClientTelemetry {
    fn collect(&self, samples: &mut Vec<Sample>) {
        self.instances.lock().collect(self.io.clock.monotonic(), samples);
    }
}

/// The accepted codecs in Kafka's order of preference.
const CODECS: [CompressionType; 4] = [
    CompressionType::Zstd,
    CompressionType::Lz4,
    CompressionType::Gzip,
    CompressionType::Snappy,
];
const RESERVED_IDS: [Uuid; 2] = [Uuid::ZERO, Uuid::METADATA_TOPIC];
/// The maximum number of client instances, as in Kafka.
const INSTANCES_MAX: usize = 16_384;
