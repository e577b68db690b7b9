//! Queries a running cluster on behalf of `klamm check`, and connects `klamm remote` to it.

use std::collections::BTreeMap;

use klamm_client::{Admin, Client, ClientConfig, ClientError, Target, resource_type, software_version_request};
use klamm_io::Io;

use super::report::{ClusterStatus, StopRequest};
use super::{brokers, client_config};
use crate::config_overrides::read_overrides;
use crate::terminal::Terminal;
use crate::{ConnectionArgs, java};

/// A client for the cluster of the node that is being checked. All errors are messages for the user.
pub struct ClusterProbe {
    /// The profile and the address, for messages.
    pub name: String,
    io: Io,
    config: ClientConfig,
}

/// The settings of a running cluster that apply to all its nodes.
#[derive(Debug, Default)]
pub struct ClusterSettings {
    pub cluster_id: String,
    /// The finalized feature levels.
    pub features: BTreeMap<String, i16>,
    /// The cluster-wide dynamic configs. A value is `None` if the broker hides it.
    pub default_configs: BTreeMap<String, Option<String>>,
}

impl ClusterProbe {
    /// Creates a client without connecting.
    pub fn new(io: &Io, connection: &ConnectionArgs) -> Result<Self, String> {
        let mut out = Vec::new();
        let mut err = Vec::new();
        let terminal = Terminal::in_memory(&mut out, &mut err, io.clone());
        let target = connection.resolve(&terminal).map_err(|failure| failure.to_string())?;
        let config = client_config(&target, true, &terminal);
        Ok(Self {
            name: target.to_string(),
            io: io.clone(),
            config: config.map_err(|failure| failure.to_string())?,
        })
    }

    pub fn client(&self) -> Client {
        Client::new(self.io.clone(), self.config.clone())
    }

    pub async fn settings(&self) -> Result<ClusterSettings, String> {
        let admin = Admin::new(self.client());
        read_settings(&admin).await.map_err(|error| java::error_message(&error))
    }

    /// Returns the cluster's current problems, and the outages that stopping `node` would cause.
    pub async fn risks_of_stopping(&self, node: i32) -> Result<Vec<String>, String> {
        let stop = StopRequest {
            node,
            accepts_downtime: false,
        };
        let status = ClusterStatus::read(&self.io, &self.config, Some(stop)).await;
        let status = status.map_err(|error| java::error_message(&error))?;
        let verdicts = status.safe_to_stop.into_iter();
        let outages = verdicts.flat_map(|verdict| verdict.reasons.into_iter().chain(verdict.unavoidable));
        let outages = outages.filter(|outage| !status.unknown.causes.contains(outage));
        let outages = outages.map(|outage| format!("If node {node} stops now: {outage}"));
        Ok(status.problems.into_iter().chain(outages).collect())
    }
}

async fn read_settings(admin: &Admin) -> Result<ClusterSettings, ClientError> {
    let cluster = brokers::describe_cluster(admin).await?;
    let versions = admin.client.send_once(Target::Any, &software_version_request()).await?;
    ClientError::check(versions.error_code, None)?;
    let mut overrides = read_overrides(admin, resource_type::BROKER, &[""]).await?;
    Ok(ClusterSettings {
        cluster_id: cluster.cluster_id,
        features: brokers::finalized_levels(&versions),
        default_configs: overrides.remove("").unwrap_or_default(),
    })
}
