//! Limits on what clients may use: bandwidth, request time, connections and memory.

mod address_rates;
mod client_quotas;
mod connection_quotas;
mod connection_rate;
mod eviction;
mod memory_pool;
mod network_memory;
mod producer_limit;
mod quota_meter;
mod request_time;
mod static_quota;
mod wait_queue;

pub(crate) use client_quotas::{ClientQuotaManager, QuotaKind, truncate_client_id};
pub use connection_quotas::ConnectionQuotas;
pub(crate) use connection_quotas::{AdmissionError, ConnectionActivity, ConnectionPermit};
pub(crate) use memory_pool::{MemoryPool, MemoryReservation};
pub(crate) use network_memory::{BLOCKED_MAX, NetworkMemory, PoolKind};
pub(crate) use producer_limit::ProducerLimit;
pub(crate) use request_time::{Stopwatch, measure, measure_polls};
pub(crate) use static_quota::StaticQuota;
