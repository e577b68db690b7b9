//! Per-IP connection rate limits: the `connection_creation_rate` quota of `ip` entities (KIP-612).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use klamm_config::keys::quota;
use klamm_io::Monotonic;
use klamm_metadata::{ClientQuotaEntity, ClientQuotas, IP, USER};

use super::connection_rate::ConnectionRate;
use super::eviction::lightest_quarter;

/// The limits, and the recent connection rate of each limited address.
#[derive(Debug, Default)]
pub(crate) struct AddressRates {
    /// The quotas from which the limits were derived.
    applied: ClientQuotas,
    default_max: Option<u32>,
    max: BTreeMap<IpAddr, u32>,
    /// Limits configured by host name; `by_host_address` has them by resolved address.
    hosts: Vec<(String, u32)>,
    by_host_address: BTreeMap<IpAddr, u32>,
    recent: BTreeMap<IpAddr, ConnectionRate>,
}

impl AddressRates {
    /// Applies new quotas and returns the limits that are configured by host name, which the caller must resolve. Returns
    /// an empty list if those limits are unchanged, because resolving the names again would needlessly block metadata
    /// updates.
    pub(crate) fn apply(&mut self, quotas: &ClientQuotas) -> Vec<(String, u32)> {
        if self.applied.ptr_eq(quotas) {
            return Vec::new();
        }
        self.applied = quotas.clone();
        (self.default_max, self.max) = (None, BTreeMap::new());
        let mut hosts = Vec::new();
        // The entities are sorted by type, and `ip` is never combined with another one.
        let first = |entity_type: &str| ClientQuotaEntity(vec![(entity_type.to_owned(), None)]);
        for (entity, quotas) in quotas.range(first(IP)..first(USER)) {
            let limit = quotas.get(quota::CONNECTION_CREATION_RATE.name());
            let (Some(ip), Some(limit)) = (entity.name_of_type(IP), limit) else {
                continue;
            };
            // The cast from `f64` saturates.
            let max = *limit as u32;
            match ip.map(|ip| (ip, ip.parse::<IpAddr>())) {
                None => self.default_max = Some(max),
                Some((_, Ok(ip))) => drop(self.max.insert(ip.to_canonical(), max)),
                Some((host, Err(_))) => hosts.push((host.to_owned(), max)),
            }
        }
        if hosts == self.hosts {
            return Vec::new();
        }
        self.by_host_address.clear();
        self.hosts.clone_from(&hosts);
        hosts
    }

    /// Sets the limit for the resolved address of a host name.
    pub(crate) fn set_host_limit(&mut self, ip: IpAddr, max: u32) {
        self.by_host_address.insert(ip, max);
    }

    /// Records a connection from `ip` and returns zero. If the connection would exceed the rate limit, returns the throttle
    /// time instead and does not record the connection.
    pub(crate) fn try_record(&mut self, now: Monotonic, ip: IpAddr, new: impl Fn() -> ConnectionRate) -> Duration {
        let specific = self.max.get(&ip).or_else(|| self.by_host_address.get(&ip));
        let Some(max) = specific.copied().or(self.default_max) else {
            return Duration::ZERO;
        };
        if self.recent.len() >= ADDRESSES_MAX && !self.recent.contains_key(&ip) {
            let counts = self.recent.iter_mut().map(|(ip, rate)| (rate.count(now), *ip));
            for evicted in Vec::from_iter(lightest_quarter(counts)) {
                self.recent.remove(&evicted);
            }
        }
        self.recent.entry(ip).or_insert_with(new).try_record(now, max)
    }
}

/// Maximum number of addresses whose rate is tracked.
const ADDRESSES_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use klamm_metadata::ClientQuotaEntity;

    use super::*;

    fn quotas(entries: &[(Option<&str>, f64)]) -> ClientQuotas {
        let mut quotas = ClientQuotas::new();
        for (ip, max) in entries {
            let entity = ClientQuotaEntity(vec![(IP.to_owned(), ip.map(str::to_owned))]);
            let values = quotas.entry(entity).or_default();
            values.insert("connection_creation_rate".to_owned(), *max);
        }
        quotas
    }

    #[test]
    fn hosts_are_resolved_again_only_if_their_limits_change() {
        let mut rates = AddressRates::default();
        let host = (Some("near.example"), 7.0);
        assert_eq!(rates.apply(&quotas(&[host])), [("near.example".to_owned(), 7)]);
        rates.set_host_limit([10, 0, 0, 1].into(), 7);
        assert!(rates.apply(&quotas(&[host, (None, 2.0)])).is_empty());
        assert_eq!(rates.by_host_address.len(), 1);
        let changed = quotas(&[(Some("near.example"), 8.0)]);
        assert_eq!(rates.apply(&changed), [("near.example".to_owned(), 8)]);
        assert!(rates.by_host_address.is_empty());
    }

    #[test]
    fn an_address_has_its_own_limit_or_the_default() {
        let mut rates = AddressRates::default();
        let set = [(None, 2.0), (Some("10.0.0.1"), 5.0), (Some("near.example"), 7.0)];
        assert_eq!(rates.apply(&quotas(&set)), [("near.example".to_owned(), 7)]);
        let new = || ConnectionRate::new(11, Duration::from_secs(1));
        let mut accepted = |ip: &str| {
            let ip = ip.parse().unwrap();
            (0..)
                .take_while(|_| rates.try_record(Monotonic(1), ip, new).is_zero())
                .count()
        };
        // A burst of ten seconds' quota is allowed.
        assert_eq!(
            [accepted("10.0.0.1"), accepted("10.0.0.2"), accepted("10.0.0.3")],
            [50, 20, 20]
        );
        assert_eq!(accepted("10.0.0.1"), 0);
        rates.apply(&ClientQuotas::new());
        assert!(
            rates
                .try_record(Monotonic(1), "10.0.0.1".parse().unwrap(), new)
                .is_zero()
        );
    }
}
