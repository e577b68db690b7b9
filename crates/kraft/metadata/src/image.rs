//! The complete cluster metadata at one offset.

use imbl::OrdMap;
use klamm_authorizer::Acls;
use klamm_sasl::ScramCredential;
use klamm_types::ProducerId;

use crate::{
    ClientQuotas, ClusterImage, ConfigsImage, DelegationToken, ELIGIBLE_LEADER_REPLICAS_VERSION, METADATA_VERSION,
    MetadataVersion, TopicsImage,
};

/// The cluster metadata at one offset. Clones share structure, so modifying a clone copies only the changed parts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MetadataImage {
    pub features: FeaturesImage,
    pub cluster: ClusterImage,
    pub topics: TopicsImage,
    pub configs: ConfigsImage,
    pub client_quotas: ClientQuotas,
    /// The first producer ID not yet allocated to a broker, or `None` before the first block is allocated.
    pub next_producer_id: Option<ProducerId>,
    pub acls: Acls,
    /// SCRAM credentials, by mechanism (1 SCRAM-SHA-256, 2 SCRAM-SHA-512), then by user.
    pub scram: OrdMap<(i8, String), ScramCredential>,
    /// Delegation tokens, by token ID.
    pub delegation_tokens: OrdMap<String, DelegationToken>,
}

/// The finalized levels of the features.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeaturesImage {
    /// The finalized `metadata.version`, or `None` before the first record of the log is replayed.
    pub metadata_version: Option<MetadataVersion>,
    /// The levels of the other features. Omits features at level 0, and `kraft.version`, which the quorum stores.
    pub levels: OrdMap<String, i16>,
}

impl MetadataImage {
    /// Returns the finalized `metadata.version`, or the minimum version if none is finalized yet.
    pub fn metadata_version(&self) -> MetadataVersion {
        self.features.metadata_version.unwrap_or(MetadataVersion::MINIMUM)
    }
}

impl FeaturesImage {
    /// Returns the finalized level of a feature, or 0 if it is disabled.
    pub fn level(&self, name: &str) -> i16 {
        if name == METADATA_VERSION {
            return self.metadata_version.map_or(0, MetadataVersion::level);
        }
        self.levels.get(name).copied().unwrap_or(0)
    }

    /// Returns whether the finalized `metadata.version` is below 4.0, so that Kafka 3.x can be part of the cluster.
    pub fn has_kafka_3_level(&self) -> bool {
        self.metadata_version
            .is_some_and(|version| version < MetadataVersion::V4_0_IV0)
    }

    /// Returns whether eligible leader replicas (ELR) are enabled (KIP-966).
    pub fn elr_enabled(&self) -> bool {
        self.level(ELIGIBLE_LEADER_REPLICAS_VERSION) >= 1
    }
}
