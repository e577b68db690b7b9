//! The self-healing timeouts. Each default yields to the corresponding Kafka timeout if the operator has set that one.

use std::time::Duration;

use crate::{Key, NodeConfig, keys};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SelfHealingConfig {
    pub is_enabled: bool,
    /// `None` if only the session timeout applies to a silent broker.
    pub silence_timeout: Option<Duration>,
    /// `None` if only the session timeout applies to a broker whose connections to the controller have closed.
    pub disconnect_grace: Option<Duration>,
    /// `None` if only `replica.lag.time.max.ms` applies to a stalled follower. The value is in whole seconds, because the
    /// leader checks once a second.
    pub stall_timeout: Option<Duration>,
    /// The period within which a healthy follower fetches several times.
    pub fetch_period: Duration,
}

impl SelfHealingConfig {
    pub fn new(config: &NodeConfig) -> Self {
        let is_enabled = config.get(keys::KLAMM_SELF_HEALING_ENABLE);
        let timeout = |key: Key<i32>, kafka_key: &str| {
            let applies = config.properties().contains(key.name()) || !config.properties().contains(kafka_key);
            (is_enabled && applies).then(|| config.duration(key))
        };
        let fetch_period = (config.duration(keys::REPLICA_FETCH_WAIT_MAX_MS) * 4).max(Duration::from_secs(2));
        let stall_timeout = timeout(keys::KLAMM_SELF_HEALING_STALL_MS, keys::REPLICA_LAG_TIME_MAX_MS.name());
        let grace = keys::KLAMM_FAILURE_DETECTION_GRACE_MS;
        Self {
            is_enabled,
            silence_timeout: timeout(
                keys::KLAMM_SELF_HEALING_SILENCE_MS,
                keys::BROKER_SESSION_TIMEOUT_MS.name(),
            ),
            disconnect_grace: (is_enabled || config.properties().contains(grace.name()))
                .then(|| config.duration(grace)),
            stall_timeout: stall_timeout.map(|timeout| round_up_to_seconds(timeout.max(fetch_period))),
            fetch_period,
        }
    }
}

fn round_up_to_seconds(duration: Duration) -> Duration {
    Duration::from_secs(duration.as_secs() + u64::from(duration.subsec_nanos() > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_never_shortens_the_stall_timeout() {
        let rounded = [3000, 3001, 3999].map(|ms| round_up_to_seconds(Duration::from_millis(ms)));
        assert_eq!(rounded, [3, 4, 4].map(Duration::from_secs));
    }
}
