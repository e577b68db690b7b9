//! The parts of a backup that `--only` selects.

/// The sections, in the order in which they are imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Section {
    /// The cluster-wide broker defaults, and the configs of groups and client metrics subscriptions.
    Configs,
    /// The configs of individual brokers.
    BrokerConfigs,
    /// The topics with their configs.
    Topics,
    /// The contents of the schema registry. They follow the topics, because the registry would create its own topic.
    Schemas,
    Quotas,
    Offsets,
    Acls,
}

impl Section {
    pub(super) const ALL: [Self; 7] = [
        Self::Configs,
        Self::BrokerConfigs,
        Self::Topics,
        Self::Schemas,
        Self::Quotas,
        Self::Offsets,
        Self::Acls,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Configs => "configs",
            Self::BrokerConfigs => "broker-configs",
            Self::Topics => "topics",
            Self::Schemas => "schemas",
            Self::Quotas => "quotas",
            Self::Offsets => "offsets",
            Self::Acls => "acls",
        }
    }
}
