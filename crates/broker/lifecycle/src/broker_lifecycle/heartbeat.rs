//! Builds the heartbeat request of a registered broker, and decides when the broker must be fenced.

use std::time::Duration;

use klamm_healing::{Consent, ConsentResponse, STALL_PATIENCE};
use klamm_metadata::{LogQuery, LogReport};
use klamm_protocol::UnknownTaggedFields;
use klamm_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use klamm_protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use klamm_protocol::private_tags::{
    CONSENT_TAG, FORCE_FENCING_TAG, HANDOVER_PENDING_TAG, SESSION_TIMEOUT_TAG, STALLED_DISK_TAG, STAY_DEMOTED_TAG,
    WITHDRAWAL_TAG,
};
use klamm_types::{BrokerEpoch, Offset, Uuid};
use tracing::warn;

use super::{BrokerState, Lifecycle, TARGET};

impl Lifecycle {
    pub(super) fn build_heartbeat(&self, epoch: BrokerEpoch, reports_impairment: bool) -> BrokerHeartbeatRequest {
        let cannot_lead = self.has_stale_metadata() || reports_impairment;
        if cannot_lead {
            // End the session now, because the controller moves this broker's leaderships before the response arrives.
            self.config.session.relinquish();
        }
        let mut unknown_tagged_fields = UnknownTaggedFields::new();
        if self.config.session.health().is_demoted {
            unknown_tagged_fields.push((STAY_DEMOTED_TAG, Default::default()));
        }
        if reports_impairment && self.would_miss_demotion() {
            unknown_tagged_fields.push((FORCE_FENCING_TAG, Default::default()));
        }
        unknown_tagged_fields.push((SESSION_TIMEOUT_TAG, Default::default()));
        if self.config.session.health().has_stalled_disk {
            unknown_tagged_fields.push((STALLED_DISK_TAG, Default::default()));
        }
        unknown_tagged_fields.push(LogReport::to_tagged_field(&self.config.log_mailbox.take_reports()));
        match self.config.session.early_failover().start_heartbeat() {
            Consent::Given => unknown_tagged_fields.push((CONSENT_TAG, Default::default())),
            Consent::Withdrawing => unknown_tagged_fields.push((WITHDRAWAL_TAG, Default::default())),
            Consent::Withdrawn => {}
        }
        BrokerHeartbeatRequest {
            broker_id: self.config.node_id.0,
            broker_epoch: epoch.0,
            current_metadata_offset: self.metadata.last_offset.0,
            want_fence: !self.is_ready_to_unfence || cannot_lead,
            want_shut_down: self.state == BrokerState::PendingControlledShutdown,
            offline_log_dirs: self.offline.ids(),
            cordoned_log_dirs: self.reportable_cordoned_directories(),
            unknown_tagged_fields,
        }
    }

    /// Applies the fields that a Klamm controller adds to its response.
    pub(super) fn read_tagged_fields(&mut self, response: &BrokerHeartbeatResponse) {
        let fields = &response.unknown_tagged_fields;
        let session = &self.config.session;
        if let Some(timeout_ms) = read_i64(fields, SESSION_TIMEOUT_TAG).and_then(|ms| u64::try_from(ms).ok()) {
            session.set_controller_timeout_ms(timeout_ms);
        }
        let has_field = |wanted: u32| fields.iter().any(|(tag, _)| *tag == wanted);
        let consent_response = match read_i64(fields, WITHDRAWAL_TAG) {
            Some(offset) => ConsentResponse::Confirmed(Offset(offset)),
            None if has_field(SESSION_TIMEOUT_TAG) && !has_field(CONSENT_TAG) => ConsentResponse::Ignored,
            None => ConsentResponse::Honored,
        };
        session.early_failover().finish_heartbeat(consent_response);
        self.config.log_mailbox.set_queries(LogQuery::read_all(fields));
        self.is_handover_pending = has_field(HANDOVER_PENDING_TAG);
    }

    /// Returns the time until the next regular heartbeat.
    pub(super) fn take_heartbeat_delay(&mut self, has_succeeded: bool) -> Duration {
        let interval = self.config.heartbeat_interval;
        if std::mem::take(&mut self.is_handover_pending) {
            interval.min(HANDOVER_RETRY_BACKOFF)
        } else if has_succeeded && self.config.session.early_failover().is_withdrawn() {
            interval.min(INTERVAL_WITHOUT_CONSENT_MAX)
        } else {
            interval
        }
    }

    /// Returns the heartbeat that replaces `request` for a Kafka controller, or `None` if it may receive `request`. Kafka fences
    /// even the last in-sync replica, and may then run an unclean election. A broker therefore requests that only where a Kafka
    /// broker would be fenced too: at startup, and when its metadata writes fail.
    pub(super) fn build_fallback(&self, request: &BrokerHeartbeatRequest) -> Option<BrokerHeartbeatRequest> {
        let needs_klamm = request.want_fence && self.is_ready_to_unfence && !self.channel.has_disk_shortage();
        needs_klamm.then(|| BrokerHeartbeatRequest {
            want_fence: false,
            unknown_tagged_fields: UnknownTaggedFields::new(),
            ..request.clone()
        })
    }

    /// Returns whether this broker's metadata has stalled while it leads a partition that another replica could take over.
    fn would_miss_demotion(&self) -> bool {
        if self.io.clock.monotonic().since(self.metadata_updated_at) < METADATA_GAP_MAX {
            return false;
        }
        let topics = self.metadata.image.topics.by_id.values();
        topics
            .flat_map(|topic| topic.partitions.values())
            .any(|partition| partition.leader == self.config.node_id && partition.isr.len() > 1)
    }

    /// Returns the cordoned directories, or `None` while they cannot be reported.
    pub(super) fn reportable_cordoned_directories(&self) -> Option<Vec<Uuid>> {
        let has_caught_up = self.state >= BrokerState::Recovery;
        (has_caught_up && self.supports_cordoned_directories).then(|| (self.cordoned_directories)())
    }

    /// Returns whether this broker has received no metadata for at least a session timeout. A broker with stale metadata could
    /// be elected as a partition leader without noticing.
    fn has_stale_metadata(&self) -> bool {
        let now = self.io.clock.monotonic();
        let since = self.channel.metadata_stalled_since();
        let session = &self.config.session;
        // A Kafka broker exits if its disk is full, and waits if it is stalled.
        let timeout = if self.channel.has_disk_shortage() || session.early_failover().is_allowed() {
            session.timeout()
        } else {
            session.timeout().max(STALL_PATIENCE)
        };
        let is_stale = since.is_some_and(|since| now.since(since) >= timeout);
        if is_stale && self.stale_metadata_warnings.is_due(now) {
            warn!(
                target: TARGET,
                "{} Requesting to be fenced while the disk of the metadata log is full or stalled.", self.prefix()
            );
        }
        is_stale
    }
}

fn read_i64(fields: &UnknownTaggedFields, wanted: u32) -> Option<i64> {
    let (_, field) = fields.iter().find(|(tag, _)| *tag == wanted)?;
    Some(i64::from_be_bytes(*field.first_chunk()?))
}

/// Three times the default `metadata.max.idle.interval.ms`.
const METADATA_GAP_MAX: Duration = Duration::from_millis(1500);
/// A session ends a fixed time after the last heartbeat. Frequent heartbeats therefore let a broker with writes that a failover
/// would lose survive nearly the longest pause that a Kafka broker can survive.
const INTERVAL_WITHOUT_CONSENT_MAX: Duration = Duration::from_millis(250);
const HANDOVER_RETRY_BACKOFF: Duration = Duration::from_millis(100);
