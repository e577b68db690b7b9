//! Builds the broker registration request.

use klamm_metadata::VersionRange;
use klamm_protocol::messages::broker_registration_request::{BrokerRegistrationRequest, Feature, Listener};

use super::{Lifecycle, supported_features};

impl Lifecycle {
    pub(super) fn build_registration(&self) -> BrokerRegistrationRequest {
        let config = &self.config;
        let mut directories = config.directories.clone();
        directories.sort_unstable();
        let listeners = config.listeners.iter().map(|listener| Listener {
            name: listener.name.clone(),
            host: listener.host.clone(),
            port: listener.port,
            security_protocol: listener.security_protocol,
            ..Listener::default()
        });
        BrokerRegistrationRequest {
            broker_id: config.node_id.0,
            cluster_id: config.cluster_id.clone(),
            incarnation_id: config.incarnation_id,
            listeners: listeners.collect(),
            features: supported_features().map(feature).collect(),
            rack: config.rack.clone(),
            log_dirs: directories,
            previous_broker_epoch: config.previous_epoch.map_or(-1, |epoch| epoch.0),
            ..BrokerRegistrationRequest::default()
        }
    }
}

fn feature((name, range): (&'static str, VersionRange)) -> Feature {
    Feature {
        name: name.to_owned(),
        min_supported_version: range.min,
        max_supported_version: range.max,
        ..Feature::default()
    }
}
