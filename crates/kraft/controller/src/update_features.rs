//! UpdateFeatures, versions 0 to 2: upgrades feature levels, or downgrades them if that is lossless (KIP-584, KIP-778).
//!
//! The updates of a request are atomic. Every broker and controller must support the new level. A `metadata.version`
//! downgrade across a metadata format change is rejected. The quorum owns `kraft.version` and has already upgraded it,
//! so it is only validated here. Enabling eligible leader replicas sets `min.insync.replicas` at the cluster level and
//! removes broker-level overrides (KIP-966).

use std::collections::BTreeMap;

use klamm_machine::Outcome;
use klamm_metadata::{
    ConfigResource, ELIGIBLE_LEADER_REPLICAS_VERSION, Feature, KRAFT_VERSION, METADATA_VERSION, MetadataVersion,
    PartitionRegistration, ResourceType, VersionRange,
};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use klamm_protocol::messages::update_features_response::{UpdatableFeatureResult, UpdateFeaturesResponse};
use klamm_protocol::messages::{ConfigRecord, NoOpRecord};
use klamm_types::{ErrorCode, NodeId};

use crate::alter_configs::clear_elr_record;
use crate::controller::Decision;
use crate::leadership::partitions_of;
use crate::{ApiError, Controller, ControllerResponse, RequestContext};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UpgradeType {
    Upgrade,
    SafeDowngrade,
    UnsafeDowngrade,
}

impl Controller {
    pub(crate) fn update_features(&self, context: &RequestContext, request: UpdateFeaturesRequest) -> Decision {
        let mut records = Vec::new();
        let mut response = UpdateFeaturesResponse {
            error_message: None,
            ..Default::default()
        };
        match FeatureUpdates::new(self, context, &request).into_records() {
            Ok(updates) => {
                records = updates;
                if context.api_version <= 1 {
                    let result = |update: &FeatureUpdateKey| UpdatableFeatureResult {
                        feature: update.feature.clone(),
                        error_message: None,
                        ..Default::default()
                    };
                    response.results = request.feature_updates.iter().map(result).collect();
                }
            }
            Err(error) => {
                let reason = error.message.unwrap_or_default();
                response.error_code = error.code.0;
                response.error_message = Some(format!(
                    "The update failed for all features since the following feature had an error: {reason}"
                ));
            }
        }
        if request.validate_only {
            records.clear();
        }
        Outcome::new(records, ControllerResponse::UpdateFeatures(response))
    }
}

/// The atomic set of updates in one request.
struct FeatureUpdates<'a> {
    controller: &'a Controller,
    context: &'a RequestContext,
    request: &'a UpdateFeaturesRequest,
    /// The levels after all updates, against which dependencies are checked.
    proposed: BTreeMap<&'a str, i16>,
    records: Vec<MetadataRecord>,
}

impl<'a> FeatureUpdates<'a> {
    fn new(controller: &'a Controller, context: &'a RequestContext, request: &'a UpdateFeaturesRequest) -> Self {
        let features = &controller.image().features;
        let mut proposed: BTreeMap<&str, i16> = features
            .levels
            .iter()
            .map(|(name, level)| (name.as_str(), *level))
            .collect();
        proposed.insert(METADATA_VERSION, controller.version().level());
        let updates = request.feature_updates.iter();
        proposed.extend(updates.map(|update| (update.feature.as_str(), update.max_version_level)));
        Self {
            controller,
            context,
            request,
            proposed,
            records: Vec::new(),
        }
    }

    fn into_records(mut self) -> Result<Vec<MetadataRecord>, ApiError> {
        let request = self.request;
        if requested_level(request, ELIGIBLE_LEADER_REPLICAS_VERSION) > 0 {
            self.move_min_isr_to_cluster_level();
            if !self.controller.image().features.elr_enabled() {
                self.clear_stale_elrs();
            }
        }
        for update in &request.feature_updates {
            let record = self.update_feature(update)?;
            self.records.extend(record);
        }
        Ok(self.records)
    }

    fn update_feature(&self, update: &FeatureUpdateKey) -> Result<Option<MetadataRecord>, ApiError> {
        let name = update.feature.as_str();
        let level = update.max_version_level;
        let invalid = |reason: &str| invalid_update(name, level, reason);
        let upgrade_type = upgrade_type(self.context, update)
            .ok_or_else(|| invalid("The controller does not support the given upgrade type."))?;
        let current = match name {
            METADATA_VERSION => self.controller.version().level(),
            KRAFT_VERSION => self.context.kraft_version,
            _ => self.controller.image().features.level(name),
        };
        if level < 0 {
            return Err(invalid("A feature version cannot be less than 0."));
        }
        self.check_supported(name, level).map_err(|reason| invalid(&reason))?;
        if level < current && upgrade_type == UpgradeType::Upgrade {
            return Err(invalid(
                "Can't downgrade the version of this feature without setting the upgrade type to either safe or \
                 unsafe downgrade.",
            ));
        }
        if level > current && upgrade_type != UpgradeType::Upgrade {
            return Err(invalid("Can't downgrade to a newer version."));
        }
        match name {
            METADATA_VERSION => self.check_metadata_version(level, upgrade_type)?,
            KRAFT_VERSION if level < current => {
                return Err(invalid("Can't downgrade the version of this feature."));
            }
            KRAFT_VERSION if upgrade_type == UpgradeType::Upgrade => {
                // Write a no-op record, so that the response is delayed until the quorum's earlier `kraft.version` upgrade
                // records are committed.
                return Ok(Some(MetadataRecord::NoOp(NoOpRecord::default())));
            }
            KRAFT_VERSION => return Ok(None),
            _ => check_dependencies(name, level, &self.proposed).map_err(|reason| invalid(&reason))?,
        }
        Ok(Some(MetadataRecord::feature_level(name, level)))
    }

    fn check_metadata_version(&self, level: i16, upgrade_type: UpgradeType) -> Result<(), ApiError> {
        let current = self.controller.version();
        let Some(requested) = MetadataVersion::from_level(level) else {
            let min = MetadataVersion::MINIMUM.level();
            let max = MetadataVersion::LATEST_PRODUCTION.level();
            let message = format!("Invalid metadata.version {level}. Valid versions are from {min} to {max}.");
            return Err(ApiError::new(ErrorCode::INVALID_UPDATE_VERSION, message));
        };
        if requested >= current || !requested.metadata_changes_between(current) {
            return Ok(());
        }
        let reason = match upgrade_type {
            UpgradeType::UnsafeDowngrade => "Unsafe metadata downgrade is not supported in this version.",
            UpgradeType::Upgrade | UpgradeType::SafeDowngrade => {
                "Refusing to perform the requested downgrade because it might delete metadata information."
            }
        };
        let message = format!(
            "Unsupported metadata.version downgrade from {} to {level}. {reason}",
            current.level()
        );
        Err(ApiError::new(ErrorCode::INVALID_UPDATE_VERSION, message))
    }

    /// Checks that every node supports the level. The error names a node that does not.
    fn check_supported(&self, name: &str, level: i16) -> Result<(), String> {
        let local_id = self.controller.config.node_id;
        check_range(
            &format!("Local controller {local_id}"),
            VersionRange::supported(name),
            level,
        )?;
        let cluster = &self.controller.image().cluster;
        for broker in cluster.brokers.values() {
            let range = broker.features.get(name).copied().unwrap_or(VersionRange::DISABLED);
            check_range(&format!("Broker {}", broker.id), range, level)?;
        }
        if !self.controller.version().supports_controller_registration() {
            return Ok(());
        }
        for controller in cluster
            .controllers
            .values()
            .filter(|controller| controller.id != local_id)
        {
            let range = controller.features.get(name).copied().unwrap_or(VersionRange::DISABLED);
            check_range(&format!("Controller {}", controller.id), range, level)?;
        }
        let is_unknown = |id: &&NodeId| **id != local_id && cluster.controller(**id).is_none();
        match self.context.voters.iter().find(is_unknown) {
            Some(id) => Err(format!(
                "controller {id} has not registered, and may not support this feature"
            )),
            None => Ok(()),
        }
    }

    /// Clears the ELRs that remain from an earlier period in which ELR was enabled, because leaders have since committed
    /// records that those ELR members lack.
    fn clear_stale_elrs(&mut self) {
        let has_stale_elr = |partition: &PartitionRegistration| partition.has_leader() && !partition.elr.is_empty();
        if partitions_of(self.controller.image().topics.iter()).any(|(_, _, partition)| has_stale_elr(partition)) {
            let all = ConfigResource::default_broker();
            self.records.push(clear_elr_record(&all));
            self.records.extend(self.controller.restore_leaderless_elrs(&all));
        }
    }

    fn move_min_isr_to_cluster_level(&mut self) {
        let configs = &self.controller.image().configs;
        let key = "min.insync.replicas";
        let brokers = configs
            .resources
            .iter()
            .filter(|(resource, _)| resource.kind == ResourceType::Broker);
        let overriding_brokers: Vec<&str> = brokers
            .filter(|(_, values)| values.contains_key(key))
            .map(|(resource, _)| resource.name.as_str())
            .collect();
        if !overriding_brokers.contains(&"") {
            self.records.push(self.controller.cluster_min_isr_record());
        }
        for broker in overriding_brokers.into_iter().filter(|name| !name.is_empty()) {
            self.records.push(MetadataRecord::Config(ConfigRecord {
                resource_type: ResourceType::Broker.id(),
                resource_name: broker.to_owned(),
                name: key.to_owned(),
                value: None,
                ..Default::default()
            }));
        }
    }
}

fn requested_level(request: &UpdateFeaturesRequest, name: &str) -> i16 {
    let update = request.feature_updates.iter().find(|update| update.feature == name);
    update.map_or(0, |update| update.max_version_level)
}

/// Returns the upgrade type, or `None` if it is unknown. Version 0 only has a flag that allows downgrades.
fn upgrade_type(context: &RequestContext, update: &FeatureUpdateKey) -> Option<UpgradeType> {
    match update.upgrade_type {
        _ if context.api_version == 0 && update.allow_downgrade => Some(UpgradeType::SafeDowngrade),
        1 => Some(UpgradeType::Upgrade),
        2 => Some(UpgradeType::SafeDowngrade),
        3 => Some(UpgradeType::UnsafeDowngrade),
        _ => None,
    }
}

fn check_range(node: &str, range: VersionRange, level: i16) -> Result<(), String> {
    match range {
        _ if range.contains(level) => Ok(()),
        VersionRange { max: 0, .. } => Err(format!("{node} does not support this feature.")),
        _ => Err(format!("{node} only supports versions {range}")),
    }
}

fn check_dependencies(name: &str, level: i16, proposed: &BTreeMap<&str, i16>) -> Result<(), String> {
    let feature = Feature::by_name(name).ok_or_else(|| format!("Feature {name} not found."))?;
    let dependencies = feature.level(level).map_or(&[][..], |level| level.dependencies);
    let missing = dependencies
        .iter()
        .find(|(other, required_level)| proposed.get(other).is_none_or(|proposed| proposed < required_level));
    match missing {
        Some((other, required_level)) => Err(format!(
            "{name} could not be set to {level} because it depends on {other} level {required_level}"
        )),
        None => Ok(()),
    }
}

fn invalid_update(name: &str, level: i16, reason: &str) -> ApiError {
    let message = format!("Invalid update version {level} for feature {name}. {reason}");
    ApiError::new(ErrorCode::INVALID_UPDATE_VERSION, message)
}
