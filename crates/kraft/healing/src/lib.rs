//! Self-healing: decides when a fault that closes no connection moves a leadership or shrinks an ISR (decision 31).
//!
//! Each broker runs one [`Healer`]. It receives a [`Tick`] four times a second and an [`Observation`] for each of its queries,
//! and returns [`Action`]s and the broker's [`BrokerHealth`]. Other crates only measure and execute.
//!
//! | symptom | remedy | rules |
//! |---|---|---|
//! | A disk hangs. | Its replicas are reported as offline. | `healer/hangs`, `hung_replica` |
//! | A thread hangs. | The broker requests to be fenced. | `healer/hangs` |
//! | One follower stalls. | It leaves the ISRs. | `healer/replication`, `healer/stalls` |
//! | One follower is often late. | It is excluded from the ISRs. | `healer/replication`, `healer/delays` |
//! | No follower can replicate. | The broker hands over its leaderships. | `healer/reachability` |
//! | The broker reaches no other node. | It disconnects its clients. | `healer/isolation` |
//! | The broker is silent, or its metadata is stuck. | The controller fences or demotes it. | `arbiter` |
//!
//! A broker cannot detect its own silence, and does not know whether other brokers are being healed. The active controller's
//! [`Arbiter`] therefore handles the last row, and approves each request to be fenced.
//!
//! Four rules apply to all remedies:
//! - **A leader is replaced early only with its [`FailoverConsent`]**, because that loses its newest writes without `acks=all`.
//! - **Only an outlier is healed** (`outlier`). If most brokers look the same, no other replica would do better.
//! - **A pause is no evidence.** The healer's time is the number of its ticks, and the arbiter skips its own pauses.
//! - **A fault that recurs is forgiven later** (`backoff`).
//!
//! With `klamm.self.healing.enable=false`, faults are still reported, but no remedy is applied.

mod action;
mod arbiter;
mod backoff;
mod consent;
mod healer;
mod hung_replica;
mod observation;
mod outlier;
mod verdict;

pub use action::{Action, BrokerHealth, DiskOrders, DiskState, Event, Query};
pub use arbiter::{Arbiter, Dependence, Heartbeat};
pub use consent::{Consent, ConsentResponse, FailoverConsent, STALL_PATIENCE};
pub use healer::{Healer, TICK_INTERVAL};
pub use hung_replica::{HungReplica, ReplicaRemedy, is_outlier_in_isr};
pub use observation::{
    DiskSample, FetchTiming, FollowerSample, LagSample, Observation, PartitionKey, PeerContact, PeerStatus, PlanResult,
    Progress, Software, TcpCounters, Tick,
};
pub use verdict::{Remedy, Symptom};
