//! The effects of a change to this broker's own configuration that the request's handler must wait for.

use std::sync::Arc;

use klamm_config::NodeConfig;

use super::{ListenerChange, NodeSecurity};

/// The effects of the change to one resource.
#[derive(Default)]
pub(crate) struct BrokerChange {
    listeners: Option<ListenerChange>,
    /// The new cordoned log directories, or `None` if they stay the same.
    cordon: Option<Vec<String>>,
}

/// The effects of a request, each with the ID of its resource.
#[derive(Default)]
pub(crate) struct BrokerChanges<Id> {
    pub(crate) listeners: Vec<(Id, ListenerChange)>,
    pub(crate) cordon: Option<(Id, Vec<String>)>,
}

impl BrokerChange {
    pub(crate) fn between(security: &NodeSecurity, current: Arc<NodeConfig>, next: NodeConfig) -> Self {
        Self {
            cordon: Some(next.cordoned_log_dirs()).filter(|paths| *paths != current.cordoned_log_dirs()),
            listeners: ListenerChange::between(security, current, next),
        }
    }
}

impl<Id: Clone> BrokerChanges<Id> {
    pub(crate) fn add(&mut self, id: &Id, change: BrokerChange, is_validation: bool) {
        self.listeners
            .extend(change.listeners.map(|listeners| (id.clone(), listeners)));
        if let Some(paths) = change.cordon.filter(|_| !is_validation) {
            self.cordon = Some((id.clone(), paths));
        }
    }
}
