//! Logs the requests that take longer than `klamm.slow.request.ms`, with their client, their phases and the cause of their wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_config::{NodeConfig, keys};
use klamm_io::metrics::Counter;
use klamm_io::{Io, LogRateLimiter, Monotonic};
use klamm_protocol::ApiKey;
use parking_lot::Mutex;

use super::Delay;
use crate::usage::ConnectionUsage;

pub(crate) struct SlowRequestLog {
    pub(crate) threshold: Duration,
    /// The rate limiter of each API, with the number of requests since its last line.
    limiters: Mutex<BTreeMap<ApiKey, (LogRateLimiter, u64)>>,
    count: Counter,
}

pub(crate) struct SlowRequest<'a> {
    pub(crate) api: ApiKey,
    /// The times in the request queue, in the handler, in the wait, in the response queue, and for sending.
    pub(crate) phases: [Duration; 5],
    pub(crate) delay: Option<&'a Delay>,
}

impl SlowRequestLog {
    pub(crate) fn new(io: &Io, config: &NodeConfig) -> Arc<Self> {
        Arc::new(Self {
            threshold: config.duration(keys::KLAMM_SLOW_REQUEST_MS),
            limiters: Mutex::default(),
            count: io.metrics.counter(&crate::metrics::SLOW_REQUESTS, Vec::new()),
        })
    }

    /// Logs a request, unless it is below the threshold without the time for which its client has asked it to wait.
    #[cold]
    pub(crate) fn report(&self, request: &SlowRequest<'_>, client: &ConnectionUsage, now: Monotonic) {
        let SlowRequest { api, phases, delay } = *request;
        let total: Duration = phases.iter().sum();
        let intended = match api {
            ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::JoinGroup | ApiKey::SyncGroup => {
                phases[2].saturating_sub(delay.map_or(Duration::ZERO, |delay| delay.read_time))
            }
            _ => Duration::ZERO,
        };
        if total.saturating_sub(intended) < self.threshold {
            return;
        }
        self.count.add(1);
        let not_logged = {
            let mut limiters = self.limiters.lock();
            let (limiter, suppressed) = limiters.entry(api).or_default();
            if !limiter.is_due(now) {
                *suppressed += 1;
                return;
            }
            std::mem::take(suppressed)
        };
        let [queue_ms, local_ms, remote_ms, response_queue_ms, send_ms] = phases.map(|phase| phase.as_millis());
        let cause = delay
            .map(|delay| format!(", and waited for {delay}"))
            .unwrap_or_default();
        tracing::info!(
            queue_ms,
            local_ms,
            remote_ms,
            response_queue_ms,
            send_ms,
            not_logged,
            "slow request: {} from {} took {} ms{cause}",
            api.name(),
            client.describe(),
            total.as_millis()
        );
    }
}
