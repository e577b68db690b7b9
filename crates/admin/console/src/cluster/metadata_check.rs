//! Checks that this broker's metadata is current. A broker that cannot follow the metadata log still responds to requests, and
//! its outdated image may show a healthy cluster.

use std::time::Duration;

use klamm_client::{CurrentBroker, LeaderCheck, UnknownView};

use super::Cluster;

pub(super) async fn query(cluster: Cluster) -> Result<(), UnknownView> {
    let local = [cluster.config().node_id().0];
    CurrentBroker::find(&cluster.io, &cluster.brokers, &local, LeaderCheck::Lease, TIMEOUT)
        .await
        .map(drop)
}

/// The time for which a successful check supports a verdict. It spans two refreshes of a page.
pub(crate) const VALIDITY: Duration = Duration::from_secs(5);
/// The time for which a failed check causes a warning. It exceeds the interval at which a slow survey repeats.
pub(crate) const WARNING_AGE_MAX: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(2);
const _: () = assert!(WARNING_AGE_MAX.as_millis() > TIMEOUT.as_millis() + crate::survey::IDLE_MAX.as_millis());
