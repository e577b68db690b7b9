//! Starts, stops and kills the nodes of a fixture.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use klamm_config::{NodeConfig, Properties, keys};
use klamm_io::{Io, OsRandom, Random, time};
use serde_json::{Value, json};

use super::directory::TemporaryDirectory;
use super::node::FixtureNode;
use super::readiness::{Expectation, Topic};
use super::{FixtureOptions, POLL_INTERVAL, SharedOptions, settings};
use crate::dev_cluster::count_formatted_members;
use crate::{cluster_id, dev_member, server};

pub(super) struct Cluster {
    /// The first field, so that the nodes are killed before their directory is removed.
    nodes: Vec<FixtureNode>,
    directory: TemporaryDirectory,
    data_dir: PathBuf,
    io: Io,
    /// The ID for directories that are not formatted yet.
    cluster_id: String,
    has_registry: bool,
    overrides: Properties,
    /// The topics that are not created yet. A restart does not recreate a topic that the test has deleted.
    pending_topics: Vec<Topic>,
    creates_internal_topics: bool,
    timeout: Duration,
    /// The failed start of a node for which no request has waited, because it had no majority.
    unreported_failure: Option<anyhow::Error>,
}

impl Cluster {
    pub(super) fn new(options: &FixtureOptions, shared: &SharedOptions<'_>) -> anyhow::Result<Self> {
        let mut names = BTreeSet::new();
        if let Some(topic) = options.topics.iter().find(|topic| !names.insert(&topic.name)) {
            bail!("the topic {} is listed twice; remove one entry", topic.name);
        }
        if let Some(data_dir) = shared.data_dir {
            ensure!(
                shared.nodes_count == 1 && count_formatted_members(data_dir)? == 0,
                "a fixture can keep only the data of a single node; remove --data-dir"
            );
        }
        let directory = TemporaryDirectory::create()?;
        let data_dir = std::path::absolute(shared.data_dir.unwrap_or(&directory.path.join("data")))?;
        ensure!(
            data_dir.to_str().is_some_and(|path| !path.contains(',')),
            "{} contains a comma or invalid UTF-8, which log.dirs cannot hold. Choose another data directory or TMPDIR.",
            data_dir.display()
        );
        let nodes = (1..=shared.nodes_count).map(|id| FixtureNode::new(id, &directory.path));
        Ok(Self {
            nodes: nodes.collect::<anyhow::Result<_>>()?,
            directory,
            data_dir,
            io: Io::real(1)?,
            cluster_id: OsRandom.uuid().to_string(),
            has_registry: shared.has_registry,
            overrides: settings::read_overrides(shared.overrides, shared.nodes_count)?,
            pending_topics: options.topics.clone(),
            creates_internal_topics: !options.no_internal_topics,
            timeout: Duration::from_millis(options.timeout_ms.into()),
            unreported_failure: None,
        })
    }

    /// Starts one node or all stopped nodes, and waits until the cluster is ready. After a failure, they are stopped again,
    /// and the earlier settings still apply.
    pub(super) async fn start(
        &mut self,
        id: Option<u16>,
        settings: Option<Vec<(String, String)>>,
    ) -> anyhow::Result<()> {
        let mut selected = self.select(id)?;
        if let Some(failure) = self.unreported_failure.take() {
            return Err(failure.context("an earlier start has failed, so repeat this request with working settings"));
        }
        selected.retain(|index| !self.nodes[*index].is_running());
        if selected.is_empty() {
            let name = id.map_or("every node".to_owned(), |id| format!("node {id}"));
            bail!("{name} is already running; kill or stop it first");
        }
        let earlier = self.overrides.clone();
        if let Some(pairs) = settings {
            self.overrides = settings::read_overrides(&pairs, u16::try_from(self.nodes.len())?)?;
        }
        let outcome = self.start_selected(&selected).await;
        if outcome.is_err() {
            self.overrides = earlier;
            selected.iter().for_each(|index| self.nodes[*index].kill());
        }
        outcome
    }

    /// Shuts down one node or all nodes cleanly.
    pub(super) async fn stop(&mut self, id: Option<u16>) -> anyhow::Result<()> {
        for index in self.select(id)? {
            let node = &mut self.nodes[index];
            match time::timeout(self.timeout, stop_node(node)).await {
                Ok(outcome) => outcome?,
                Err(_) => {
                    node.kill();
                    return Err(node.explain(&format!("did not stop within {:?}", self.timeout)));
                }
            }
        }
        Ok(())
    }

    pub(super) fn kill(&mut self, id: Option<u16>) -> anyhow::Result<()> {
        for index in self.select(id)? {
            self.nodes[index].kill();
        }
        Ok(())
    }

    /// Removes the cluster. The node is shut down cleanly only if its data is kept.
    pub(super) async fn close(mut self) -> anyhow::Result<()> {
        if self.data_dir.starts_with(&self.directory.path) {
            return Ok(());
        }
        self.stop(None).await
    }

    pub(super) fn describe(&mut self) -> Value {
        self.reap();
        let servers = Vec::from_iter(self.nodes.iter().map(|node| node.client.endpoint.to_string()));
        let registries = Vec::from_iter(self.nodes.iter().filter_map(|node| self.registry_url(node)));
        json!({
            "bootstrapServers": servers.join(","),
            "schemaRegistryUrl": (!registries.is_empty()).then(|| registries.join(",")),
            "dataDir": self.data_dir,
            "pids": Vec::from_iter(self.nodes.iter().map(FixtureNode::process_id)),
        })
    }

    pub(super) fn read_logs(&self, lines_max: usize) -> String {
        let read = |node: &FixtureNode| {
            let log = node.read_log(0);
            let lines = Vec::from_iter(log.split_inclusive('\n'));
            let end = lines[lines.len().saturating_sub(lines_max)..].concat();
            if self.nodes.len() == 1 {
                end
            } else {
                format!("== node {}\n{end}", node.id)
            }
        };
        self.nodes.iter().map(read).collect()
    }

    /// Returns the indexes of one node or all nodes, whose process state is then current.
    fn select(&mut self, id: Option<u16>) -> anyhow::Result<Vec<usize>> {
        self.reap();
        let count = self.nodes.len();
        let Some(id) = id else { return Ok((0..count).collect()) };
        let index = self.nodes.iter().position(|node| node.id == id);
        let index = index.with_context(|| format!("node {id} does not exist; use an ID from 1 to {count}"))?;
        Ok(vec![index])
    }

    fn reap(&mut self) {
        for node in &mut self.nodes {
            if let Some(status) = node.poll_exit()
                && !dev_member::has_started(&node.properties_file)
            {
                self.unreported_failure = Some(node.explain_exit(status));
            }
        }
    }

    async fn start_selected(&mut self, selected: &[usize]) -> anyhow::Result<()> {
        let mut config = None;
        for index in selected {
            config = Some(self.prepare(&self.nodes[*index])?);
            self.nodes[*index].spawn()?;
        }
        let running = Vec::from_iter(self.nodes.iter().filter(|node| node.is_running()));
        // Without a majority, the nodes cannot become ready before the test starts another one.
        let Some(config) = config.filter(|_| 2 * running.len() > self.nodes.len()) else {
            return Ok(());
        };
        let files = Vec::from_iter(running.iter().map(|node| node.properties_file.clone()));
        let expectation = Expectation {
            brokers: (running
                .iter()
                .map(|node| (node.id.into(), node.internal.endpoint.clone())))
            .collect(),
            is_complete: running.len() == self.nodes.len(),
            topics: &self.pending_topics,
            creates_internal_topics: self.creates_internal_topics,
            config,
        };
        let ready = async {
            while !files.iter().all(|file| dev_member::has_started(file)) {
                time::sleep(POLL_INTERVAL).await;
            }
            expectation.establish(&self.io, self.timeout).await
        };
        let outcome = tokio::select! {
            biased;
            error = wait_for_exit(&mut self.nodes) => return Err(error),
            outcome = time::timeout(self.timeout, ready) => outcome,
        };
        let Ok(outcome) = outcome else {
            let timeout = self.timeout;
            let is_starting =
                |node: &&FixtureNode| node.is_running() && !dev_member::has_started(&node.properties_file);
            return Err(match self.nodes.iter().find(is_starting) {
                Some(node) => node.explain(&format!("was not ready within {timeout:?}")),
                None => {
                    anyhow!("the running nodes were not all registered and in sync within {timeout:?}; see their log")
                }
            });
        };
        outcome?;
        if expectation.is_complete {
            self.pending_topics.clear();
        }
        Ok(())
    }

    /// Writes the node's properties, and formats its directories if they are new.
    fn prepare(&self, node: &FixtureNode) -> anyhow::Result<NodeConfig> {
        let file = &node.properties_file;
        let written = std::fs::write(file, self.properties(node).to_text());
        written.with_context(|| format!("cannot write {}", file.display()))?;
        let (config, _) = dev_member::read_config(file)?;
        let cluster_id = cluster_id::read_stored(&config).unwrap_or_else(|| self.cluster_id.clone());
        server::format_missing_directories(&config, &cluster_id, None, drop)?;
        Ok(config)
    }

    fn properties(&self, node: &FixtureNode) -> Properties {
        let own_directory = self.data_dir.join(node.id.to_string());
        let data_dir: &Path = if self.nodes.len() == 1 {
            &self.data_dir
        } else {
            &own_directory
        };
        let mut properties = settings::build_properties(node, &self.nodes, data_dir, &self.overrides);
        if !self.has_registry {
            properties.remove(keys::KLAMM_SCHEMA_REGISTRY_LISTENERS.name());
        }
        properties
    }

    /// Returns the URL that the node has reported, or the reserved one if it has not started yet.
    fn registry_url(&self, node: &FixtureNode) -> Option<String> {
        if dev_member::has_started(&node.properties_file) {
            let urls = dev_member::read_urls(&node.properties_file, dev_member::REGISTRY)?;
            return urls.split(' ').next().map(str::to_owned);
        }
        self.has_registry.then(|| format!("http://{}", node.registry.endpoint))
    }
}

/// Returns the error of the next node that exits.
async fn wait_for_exit(nodes: &mut [FixtureNode]) -> anyhow::Error {
    loop {
        for node in nodes.iter_mut() {
            if let Some(status) = node.poll_exit() {
                return node.explain_exit(status);
            }
        }
        time::sleep(POLL_INTERVAL).await;
    }
}

async fn stop_node(node: &mut FixtureNode) -> anyhow::Result<()> {
    while node.is_running() {
        node.terminate();
        let exit = async {
            loop {
                match node.poll_exit() {
                    Some(status) => return status,
                    None => time::sleep(POLL_INTERVAL).await,
                }
            }
        };
        if let Ok(status) = time::timeout(dev_member::SIGTERM_REPEAT_INTERVAL, exit).await
            // A node that has not installed its signal handlers yet has no exit code.
            && status.code().map_or_else(|| dev_member::has_started(&node.properties_file), |code| code != 0)
        {
            return Err(node.explain(&format!("did not stop cleanly ({status})")));
        }
    }
    Ok(())
}
