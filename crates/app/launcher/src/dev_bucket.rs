//! The bucket of `klamm dev --tiered`: a directory next to the data directory, because a log directory may contain only logs.

use std::path::{Path, PathBuf};

use anyhow::Context;
use klamm_config::{Properties, keys};

use crate::dev::shell_quote;

/// The bucket's directory, or `None` without tiered storage.
#[derive(Debug)]
pub(crate) struct DevBucket(Option<PathBuf>);

impl DevBucket {
    /// Tiered storage stays enabled while the bucket and the data exist, because a node with tiered topics cannot start without it.
    pub(crate) fn new(data_dir: &Path, is_requested: bool) -> anyhow::Result<Self> {
        let absolute = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let mut name = absolute.components().collect::<PathBuf>().into_os_string();
        name.push("-remote");
        let directory = PathBuf::from(name);
        let is_enabled = is_requested || (directory.is_dir() && data_dir.is_dir());
        anyhow::ensure!(
            !is_enabled || directory.to_str().is_some(),
            "--tiered requires a --data-dir that is valid UTF-8"
        );
        Ok(Self(is_enabled.then_some(directory)))
    }

    /// Adds the bucket to a node's properties, with intervals that make tiering visible within seconds.
    pub(crate) fn configure(&self, mut properties: Properties) -> Properties {
        if let Some(url) = self.url() {
            properties.set(keys::KLAMM_REMOTE_STORAGE_URL.name(), url);
            properties.set(keys::REMOTE_LOG_MANAGER_TASK_INTERVAL_MS.name(), "1000");
            properties.set(keys::LOG_RETENTION_CHECK_INTERVAL_MS.name(), "1000");
            properties.set(keys::LOG_INITIAL_TASK_DELAY_MS.name(), "1000");
            properties.set("rlmm.config.remote.log.metadata.topic.num.partitions", "3");
        }
        properties
    }

    pub(crate) fn create(&self) -> anyhow::Result<()> {
        let Some(directory) = &self.0 else { return Ok(()) };
        std::fs::create_dir_all(directory)
            .with_context(|| format!("cannot create the directory {}", directory.display()))
    }

    /// Returns the paragraph for the banner.
    pub(crate) fn describe(&self) -> String {
        self.url().map_or_else(String::new, |url| {
            format!(
                "Topics with --config remote.storage.enable=true upload their segments to {}.\n\n",
                shell_quote(&url)
            )
        })
    }

    fn url(&self) -> Option<String> {
        self.0
            .as_ref()
            .map(|directory| format!("file://{}", directory.display()))
    }
}
