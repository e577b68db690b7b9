//! Request latency by API and phase: `TotalTimeMs` and its parts, as in Kafka's `RequestMetrics`.
//!
//! ```text
//! read ─ RequestQueue ─ handler ─ Local ─ returns ─ Remote ─ reply ─ ResponseQueue ─ write ─ ResponseSend ─ written
//! ```
//! A connection captures these timestamps and records them once its responses are sent. Threads record under striped
//! locks. Quantiles cover the last one to two minutes, provided that metrics are read that often.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::metrics::{Collect, LocalHistogram, Metric, Reading, Sample};
use klamm_io::{Clock, Io, Monotonic};
use klamm_protocol::ApiKey;
use parking_lot::Mutex;

use crate::metrics::{self, Striped};
use crate::request::{Delay, SlowRequest, SlowRequestLog};
use crate::usage::ConnectionUsage;

/// The request latencies of all connections of a node.
#[derive(Debug)]
pub(crate) struct RequestPhases {
    clock: Arc<dyn Clock>,
    stripes: Striped<Mutex<BTreeMap<RequestKind, Box<Phases>>>>,
    window: Mutex<Window>,
}

/// Microseconds per phase in the order of the diagram above, then the total, then the throttle time.
type Phases = [LocalHistogram; PHASES];
const PHASES: usize = 7;
/// An API, and whether the request comes from a follower.
type RequestKind = (ApiKey, bool);
/// The phase times, keyed by the `request` label.
type Totals = BTreeMap<&'static str, Phases>;

/// Two earlier snapshots of the totals. The reported quantiles cover the requests since the older snapshot.
#[derive(Debug, Default)]
struct Window {
    older: Totals,
    newer: Totals,
    newer_at: Monotonic,
}

/// Times one connection's requests. Does nothing on a controller that does not expose metrics.
pub(crate) struct PhaseTimer(Option<Box<Timer>>);

struct Timer {
    clock: Arc<dyn Clock>,
    recorder: Option<Arc<RequestPhases>>,
    /// `None` on a controller.
    client: Option<(Arc<ConnectionUsage>, Arc<SlowRequestLog>)>,
    /// When the next request became ready to be handled.
    arrived: Monotonic,
    /// The request being handled.
    current: Option<RequestTiming>,
    /// The timings of the requests whose responses have not been sent yet.
    unsent: Vec<RequestTiming>,
    /// The latest reading of the clock.
    latest: Monotonic,
    sending: Monotonic,
}

/// The timing of a request that waits while its connection handles later ones.
#[derive(Default)]
pub(crate) struct SuspendedTiming(Option<RequestTiming>);

struct RequestTiming {
    kind: RequestKind,
    throttle_ms: u32,
    has_waited: bool,
    arrived: Monotonic,
    started: Monotonic,
    handled: Monotonic,
    replied: Monotonic,
    delay: Option<Box<Delay>>,
}

impl RequestTiming {
    fn phases(&self, sending: Monotonic, sent: Monotonic) -> [Duration; 5] {
        [
            self.started.since(self.arrived),
            self.handled.since(self.started),
            self.replied.since(self.handled),
            sending.since(self.replied),
            sent.since(sending.max(self.replied)),
        ]
    }
}

impl RequestPhases {
    pub(crate) fn start(io: &Io) -> Arc<Self> {
        let phases = Arc::new(Self {
            clock: io.clock.clone(),
            stripes: Default::default(),
            window: Mutex::default(),
        });
        io.metrics.register(&phases);
        phases
    }

    /// Returns the name, total count and recent phase times of each request type seen.
    fn recent(&self) -> Vec<(&'static str, u64, Phases)> {
        let totals = self.totals();
        let mut window = self.window.lock();
        let now = self.clock.monotonic();
        if now.since(window.newer_at) >= WINDOW {
            window.older = std::mem::replace(&mut window.newer, totals.clone());
            window.newer_at = now;
        }
        let recent = |(request, phases): (&'static str, Phases)| {
            let count = phases[0].count();
            match window.older.get(request) {
                Some(older) => (request, count, std::array::from_fn(|at| phases[at].since(&older[at]))),
                None => (request, count, phases),
            }
        };
        totals.into_iter().map(recent).collect()
    }

    fn totals(&self) -> Totals {
        let mut totals = Totals::new();
        for stripe in self.stripes.iter() {
            for ((api, is_follower), phases) in &*stripe.lock() {
                // As in Kafka, a fetch is counted under `Fetch` and also under `FetchFollower` or `FetchConsumer`.
                let fetch_label = if *is_follower { "FetchFollower" } else { "FetchConsumer" };
                for request in [api.name()]
                    .into_iter()
                    .chain((*api == ApiKey::Fetch).then_some(fetch_label))
                {
                    let total = totals.entry(request).or_default();
                    total
                        .iter_mut()
                        .zip(&**phases)
                        .for_each(|(total, phase)| total.add(phase));
                }
            }
        }
        totals
    }

    fn record(&self, requests: &[RequestTiming], sending: Monotonic, sent: Monotonic) {
        let mut stripe = self.stripes.local().lock();
        for timing in requests {
            let sums = [
                sent.since(timing.arrived),
                Duration::from_millis(timing.throttle_ms.into()),
            ];
            let times = timing
                .phases(sending, sent)
                .into_iter()
                .chain(sums)
                .map(|time| time.as_micros() as u64);
            for (phase, time) in stripe.entry(timing.kind).or_default().iter_mut().zip(times) {
                phase.record(time, 1);
            }
        }
    }
}

impl Collect for RequestPhases {
    fn collect(&self, samples: &mut Vec<Sample>) {
        static METRICS: [&Metric; PHASES] = [
            &metrics::REQUEST_QUEUE_TIME,
            &metrics::LOCAL_TIME,
            &metrics::REMOTE_TIME,
            &metrics::RESPONSE_QUEUE_TIME,
            &metrics::RESPONSE_SEND_TIME,
            &metrics::TOTAL_TIME,
            &metrics::THROTTLE_TIME,
        ];
        for (request, count, phases) in self.recent() {
            samples.extend(METRICS.into_iter().zip(phases).map(|(metric, recent)| Sample {
                metric,
                labels: vec![("request", request.to_owned())],
                reading: Reading::Durations {
                    count,
                    recent: Box::new(recent),
                },
            }));
        }
    }
}

impl PhaseTimer {
    pub(crate) fn new(
        clock: &Arc<dyn Clock>,
        recorder: Option<&Arc<RequestPhases>>,
        client: Option<(Arc<ConnectionUsage>, Arc<SlowRequestLog>)>,
    ) -> Self {
        Self((recorder.is_some() || client.is_some()).then(|| {
            Box::new(Timer {
                clock: clock.clone(),
                recorder: recorder.cloned(),
                client,
                arrived: Monotonic::default(),
                current: None,
                unsent: Vec::new(),
                latest: Monotonic::default(),
                sending: Monotonic::default(),
            })
        }))
    }

    pub(crate) fn usage(&self) -> Option<&ConnectionUsage> {
        Some(&self.0.as_ref()?.client.as_ref()?.0)
    }

    /// Records that bytes were read.
    pub(crate) fn arrived(&mut self) {
        if let Some(timer) = &mut self.0 {
            timer.arrived = timer.now();
        }
    }

    /// Records that a request is being dispatched.
    pub(crate) fn begin(&mut self, api: Option<ApiKey>) {
        let Some(timer) = &mut self.0 else { return };
        let now = timer.now();
        timer.current = api.map(|api| RequestTiming {
            kind: (api, false),
            throttle_ms: 0,
            has_waited: false,
            arrived: timer.arrived,
            started: now,
            handled: now,
            replied: now,
            delay: None,
        });
    }

    /// Records that the handler has returned.
    pub(crate) fn handled(&mut self, is_follower: bool) {
        let Some(timer) = &mut self.0 else { return };
        let now = timer.now();
        if let Some(current) = &mut timer.current {
            (current.handled, current.replied) = (now, now);
            current.kind.1 = is_follower;
        }
    }

    /// Restarts the timing of a request that has waited for earlier responses, because Kafka would have read it only now.
    pub(crate) fn dequeued(&mut self) {
        let Some(timer) = &mut self.0 else { return };
        let now = timer.now();
        if let Some(current) = &mut timer.current {
            (current.arrived, current.started) = (now, now);
        }
    }

    /// Records that the response is deferred.
    pub(crate) fn deferred(&mut self) {
        if let Some(current) = self.0.as_mut().and_then(|timer| timer.current.as_mut()) {
            current.has_waited = true;
        }
    }

    /// Exchanges the current request with `other`.
    pub(crate) fn swap(&mut self, other: &mut SuspendedTiming) {
        if let Some(timer) = &mut self.0 {
            std::mem::swap(&mut timer.current, &mut other.0);
        }
    }

    /// Records that the response is buffered, and that the client is then throttled for `throttle_ms`.
    pub(crate) fn replied(&mut self, throttle_ms: i32, delay: Option<Box<Delay>>) {
        let Some(timer) = &mut self.0 else { return };
        let Some(mut current) = timer.current.take() else {
            return;
        };
        current.throttle_ms = u32::try_from(throttle_ms).unwrap_or(0);
        current.delay = delay;
        if let Some((usage, _)) = timer.client.as_ref().filter(|_| throttle_ms > 0) {
            usage.throttle(Duration::from_millis(current.throttle_ms.into()));
        }
        if current.has_waited {
            current.replied = timer.now();
        }
        if current.has_waited || throttle_ms > 0 {
            // Start the next request's timing only now. Kafka would not have read that request earlier, so the time that it
            // waited behind the current request does not count.
            timer.arrived = current.replied.plus(Duration::from_millis(current.throttle_ms.into()));
        }
        timer.unsent.push(current);
    }

    /// Records the start of sending. A connection sends its responses before it waits for anything, so the latest reading of
    /// the clock is still current.
    pub(crate) fn sending(&mut self) {
        if let Some(timer) = self.0.as_mut().filter(|timer| !timer.unsent.is_empty()) {
            timer.sending = timer.latest;
        }
    }

    pub(crate) fn sent(&mut self) {
        if let Some(timer) = self.0.as_mut().filter(|timer| !timer.unsent.is_empty()) {
            let now = timer.now();
            timer
                .recorder
                .iter()
                .for_each(|recorder| recorder.record(&timer.unsent, timer.sending, now));
            timer.log_slow_requests(now);
            timer.unsent.clear();
        }
    }

    /// Releases the memory of an idle or waiting connection.
    pub(crate) fn shrink(&mut self) {
        if let Some(timer) = &mut self.0 {
            timer.unsent.shrink_to_fit();
        }
    }
}

impl Timer {
    fn now(&mut self) -> Monotonic {
        self.latest = self.clock.monotonic();
        self.latest
    }

    fn log_slow_requests(&self, now: Monotonic) {
        let Some((usage, log)) = &self.client else { return };
        for timing in self
            .unsent
            .iter()
            .filter(|timing| now.since(timing.arrived) >= log.threshold)
        {
            let request = SlowRequest {
                api: timing.kind.0,
                phases: timing.phases(self.sending, now),
                delay: timing.delay.as_deref(),
            };
            log.report(&request, usage, now);
        }
    }
}

const WINDOW: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use klamm_io::{sim, time};

    use super::*;

    async fn advance(ms: u64) {
        time::sleep(Duration::from_millis(ms)).await;
    }

    /// Checks the count and the phase medians in milliseconds, which may be up to 25% too high.
    fn check(recorder: &RequestPhases, request: &str, expected: [u64; PHASES], count: u64) {
        let recent = recorder.recent();
        let (_, actual_count, phases) = recent.iter().find(|(name, ..)| *name == request).unwrap();
        let medians = phases.each_ref().map(|phase| phase.quantile(0.5) / 1000);
        let fits = |(found, expected): (&u64, u64)| (expected..=expected + expected / 4).contains(found);
        assert!(medians.iter().zip(expected).all(fits), "{request}: {medians:?}");
        assert_eq!(*actual_count, count);
    }

    #[test]
    fn each_phase_is_timed_and_old_requests_leave_the_window() {
        sim::run(1, |simulation| async move {
            let recorder = RequestPhases::start(&simulation.host("node").io());
            let mut timer = PhaseTimer::new(&recorder.clock, Some(&recorder), None);
            timer.arrived();
            advance(10).await;
            timer.begin(Some(ApiKey::Fetch));
            advance(20).await;
            timer.handled(true);
            timer.deferred();
            advance(500).await;
            timer.replied(0, None);
            // This Produce request arrived together with the fetch, but the time that the fetch waited does not count
            // toward its latency.
            timer.begin(Some(ApiKey::Produce));
            advance(40).await;
            timer.handled(false);
            timer.replied(1000, None);
            timer.sending();
            advance(80).await;
            timer.sent();
            check(&recorder, "Fetch", [10, 20, 500, 40, 80, 650, 0], 1);
            check(&recorder, "FetchFollower", [10, 20, 500, 40, 80, 650, 0], 1);
            check(&recorder, "Produce", [0, 40, 0, 0, 80, 120, 1000], 1);
            assert!(recorder.recent().iter().all(|(name, ..)| *name != "FetchConsumer"));

            advance(61_000).await;
            check(&recorder, "Produce", [0, 40, 0, 0, 80, 120, 1000], 1);
            advance(61_000).await;
            check(&recorder, "Produce", [0; PHASES], 1);
        });
    }
}
