//! Connects to the cluster that a mirror copies.
//!
//! Every connection rejects the requests that could change the source, and verifies the cluster ID before its first use.
//! An address and its credentials always come from the same file, so a client that can change the stored state cannot
//! redirect a broker's credentials.

mod settings;
mod token_cache;

use std::path::Path;
use std::time::Duration;

use klamm_client::{Client, ClientConfig, ClientError, ClusterIdPin, Target, requests};

use klamm_config::keys::KLAMM_MIRROR_SOURCES_DIR;
use klamm_io::{Io, time};
use klamm_mirror::SourceLocation;
use klamm_protocol::ApiKey;

pub use token_cache::TokenCache;

/// A read-only client of a source cluster. Clones share their connections.
#[derive(Clone, Debug)]
pub struct Source {
    client: Client,
    cluster_id: String,
}

/// The reason why a source cannot be used. No message contains credentials.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SourceError {
    #[error("{}", .0.join("; "))]
    Settings(Vec<String>),
    #[error("cannot connect to the source: {0}")]
    Connection(#[from] ClientError),
    #[error("the source {0}; mirroring needs the protocol of Kafka 2.1 or later, so use MirrorMaker 2 instead")]
    Unsupported(String),
    #[error("the source has the cluster ID {actual}, but the mirror copies the cluster {expected}; check its address")]
    OtherCluster { expected: String, actual: String },
}

impl Source {
    /// Connects to a mirror's source. Each call reads the source's file again, so new credentials need no restart.
    pub async fn open(
        io: &Io,
        location: &SourceLocation,
        sources_dir: &str,
        tokens: &TokenCache,
        expected_cluster_id: Option<&str>,
    ) -> Result<Self, SourceError> {
        // Any client that may alter the cluster's configs can have written the location.
        location.validate().map_err(SourceError::setting)?;
        match location {
            SourceLocation::Address(servers) => {
                Box::pin(Self::connect(io, settings::for_address(servers)?, expected_cluster_id)).await
            }
            SourceLocation::File(_) if sources_dir.is_empty() => Err(SourceError::setting(format!(
                "{} is not set; set it to the directory with {location} on every broker",
                KLAMM_MIRROR_SOURCES_DIR.name()
            ))),
            SourceLocation::File(_) => {
                Self::from_file(
                    io,
                    &Path::new(sources_dir).join(location.to_string()),
                    tokens,
                    expected_cluster_id,
                )
                .await
            }
        }
    }

    /// Connects with a client properties file, which must have `bootstrap.servers`.
    pub async fn from_file(
        io: &Io,
        path: &Path,
        tokens: &TokenCache,
        expected_cluster_id: Option<&str>,
    ) -> Result<Self, SourceError> {
        let properties = settings::read_file(io, path).await?;
        let mut outcome = Box::pin(settings::load(io, properties, tokens)).await;
        if let Err(SourceError::Settings(problems)) = &mut outcome {
            for problem in problems {
                *problem = format!("{}: {problem}", path.display());
            }
        }
        Box::pin(Self::connect(io, outcome?, expected_cluster_id)).await
    }

    async fn connect(io: &Io, mut config: ClientConfig, expected: Option<&str>) -> Result<Self, SourceError> {
        config.connection.is_read_only = true;
        config.connection.negotiates_sasl_version = true;
        config.detects_missing_sasl = true;
        config.authentication_retries = AUTHENTICATION_RETRIES;
        let discovery = Client::new(io.clone(), config.clone());
        let Ok(identified) = time::timeout(CONNECT_TIMEOUT, identify(&discovery)).await else {
            let servers: Vec<String> = config.bootstrap.iter().map(ToString::to_string).collect();
            return Err(ClientError::Timeout(format!("no connection to {} was established", servers.join(","))).into());
        };
        let cluster_id = identified?;
        if let Some(expected) = expected.filter(|expected| *expected != cluster_id) {
            return Err(SourceError::OtherCluster {
                expected: expected.to_owned(),
                actual: cluster_id,
            });
        }
        config.connection.expected_cluster_id = Some(ClusterIdPin::new(&cluster_id));
        let client = Client::new(io.clone(), config);
        Ok(Self { client, cluster_id })
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }
}

impl SourceError {
    /// Returns whether a later attempt can succeed without an operator's help.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Connection(error) if error.is_retriable() || matches!(error, ClientError::Timeout(_)))
    }

    /// Returns one message for each problem.
    pub fn problems(&self) -> Vec<String> {
        match self {
            Self::Settings(problems) => problems.clone(),
            error => vec![error.to_string()],
        }
    }

    fn setting(problem: String) -> Self {
        Self::Settings(vec![problem])
    }
}

/// Checks the source's API versions and returns its cluster ID.
async fn identify(client: &Client) -> Result<String, SourceError> {
    let mut retry = client.retry();
    let connection = loop {
        match client.connection(Target::Any).await {
            Ok(connection) => break connection,
            Err(error) => retry.backoff_after(error).await?,
        }
    };
    for (api, version) in VERSIONS_MIN {
        if connection
            .versions()
            .get(&(api as i16))
            .is_none_or(|(_, highest)| *highest < version)
        {
            return Err(SourceError::Unsupported(format!(
                "does not support {api} version {version}"
            )));
        }
    }
    let response = client
        .send_metadata_request(&requests::metadata(Some([""; 0]), false))
        .await?;
    let cluster_id = response.cluster_id.filter(|id| !id.is_empty());
    cluster_id.ok_or_else(|| SourceError::Unsupported("has no cluster ID".to_owned()))
}

/// The versions that add leader epochs (KIP-320) and zstd (KIP-110), all from Kafka 2.1.
const VERSIONS_MIN: [(ApiKey, i16); 3] = [(ApiKey::Metadata, 7), (ApiKey::Fetch, 10), (ApiKey::ListOffsets, 4)];
/// This is below the default request timeout, so that a broker responds to a probe of a silent source in time.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Wrong credentials are reported after about six seconds.
pub(crate) const AUTHENTICATION_RETRIES: u32 = 5;
