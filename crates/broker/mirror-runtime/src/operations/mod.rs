//! The operations of `klamm mirror`.
//!
//! An operation reads metadata that is proven current, checks everything before its first change, and stores its intent
//! before it acts. Repeating an interrupted operation therefore finishes it.

mod creation;
mod cutover;
mod deletion;
mod destination;
mod log_starts;
mod new_topics;
mod outcome;
mod partition_reader;
mod pausing;
mod promotion;
mod proof;
mod reversal;
mod source_topics;
mod topic_configs;
mod update;
mod verification;

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_client::Client;
use klamm_mirror::status::{Finding, FindingKind, MirrorStatus};
use klamm_mirror::sync::RevocationChoice;
use klamm_mirror::{Definition, Filter, Matcher, Mirror};

use self::destination::{Destination, Observation};

pub use outcome::{OperationError, Outcome};
pub use verification::Verification;

/// Runs the operations on one mirror.
pub struct Operator(Destination);

/// The topics of a mirror to which an operation applies. The default is the whole mirror.
#[derive(Clone, Debug, Default)]
pub struct Selection(Option<(Filter, Matcher)>);

#[derive(Clone, Debug)]
pub struct CreateRequest {
    pub settings: Definition,
    /// Whether to continue on the existing topics that the source has promoted from this cluster.
    pub is_reverse: bool,
    pub is_dry_run: bool,
}

#[derive(Clone, Debug)]
pub struct UpdateRequest {
    /// The mirror from which `settings` are derived.
    pub mirror: Mirror,
    pub settings: Definition,
    pub acknowledges_gaps: bool,
    pub is_dry_run: bool,
}

#[derive(Clone, Debug, Default)]
pub struct CutoverRequest {
    pub selection: Selection,
    pub is_dry_run: bool,
    /// Whether a promotion accepts records of the source that the copy lacks, and transactions whose outcome is unproven.
    pub accepts_gaps: bool,
    /// Whether a promotion deletes the copied records that the source has deleted, even if they have not expired.
    pub follows_log_start: bool,
    /// Whether a promotion keeps the copied records that the source has deleted, even if they have expired.
    pub keeps_deleted_records: bool,
    pub revocations: RevocationChoice,
    pub comparison: ComparisonScope,
    /// The limit on the wait for the copies of new topics, or `None` for a default that suits the metadata sync.
    pub new_topic_timeout: Option<Duration>,
}

/// The partitions whose records a promotion compares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ComparisonScope {
    None,
    /// The partitions that are compacted or were copied with holes.
    #[default]
    Compacted,
    All,
}

type Result<T, E = OperationError> = std::result::Result<T, E>;

impl Operator {
    /// `timeout` limits each wait for the brokers. Requests have the client's timeouts.
    pub fn new(destination: Client, name: &str, timeout: Duration) -> Self {
        Self(Destination::new(destination, name, timeout))
    }

    /// Returns the names of all mirrors of a cluster, sorted.
    pub async fn list(destination: Client) -> Result<Vec<String>> {
        let state = Destination::new(destination, "", Duration::ZERO).read_state().await?;
        let mut names: Vec<String> = state.mirrors().map(|mirror| mirror.name.clone()).collect();
        names.sort();
        Ok(names)
    }

    pub async fn mirror(&self) -> Result<Mirror> {
        self.0.find_mirror(&self.0.read_state().await?)
    }

    /// Runs those checks of [`Self::create`] that need no connection from this process to the source.
    pub async fn check_destination(&self, settings: &Definition) -> Vec<Finding> {
        Box::pin(creation::check_destination(&self.0, settings)).await.problems
    }

    pub async fn create(&self, source: &Client, request: CreateRequest) -> Result<Outcome> {
        Box::pin(creation::create(&self.0, source, request)).await
    }

    /// Changes the settings. With a `source`, it first runs the checks of [`Self::create`] that the change affects.
    pub async fn update(&self, source: Option<&Client>, request: UpdateRequest) -> Result<Outcome> {
        Box::pin(update::update(&self.0, source, request)).await
    }

    pub async fn status(&self, selection: &Selection) -> Result<MirrorStatus> {
        let observation = self.0.observe(selection).await?;
        selection.require_match(observation.status.topics.len())?;
        Ok(observation.status)
    }

    /// Compares the records of both clusters. `progress` receives the number of newly compared offsets, and of all.
    pub async fn verify(
        &self,
        source: &Client,
        selection: &Selection,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<Verification> {
        Box::pin(verification::verify(&self.0, source, selection, &mut progress)).await
    }

    pub async fn pause(&self, selection: &Selection) -> Result<Outcome> {
        Box::pin(pausing::set_paused(&self.0, selection, true)).await
    }

    /// Resumes paused topics and retries failed partitions. A pattern also copies deleted topics again.
    pub async fn resume(&self, selection: &Selection) -> Result<Outcome> {
        Box::pin(pausing::set_paused(&self.0, selection, false)).await
    }

    /// `progress` receives the progress of the comparison, as in [`Self::verify`].
    pub async fn promote(
        &self,
        source: &Client,
        request: &CutoverRequest,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<Outcome> {
        Box::pin(promotion::promote(&self.0, source, request, &mut progress)).await
    }

    /// Resumes the copying of the topics whose promotion has not finished.
    pub async fn cancel_promotion(&self, selection: &Selection) -> Result<Outcome> {
        Box::pin(promotion::cancel(&self.0, selection, true)).await
    }

    pub async fn failover(&self, request: &CutoverRequest) -> Result<Outcome> {
        Box::pin(cutover::fail_over(&self.0, request)).await
    }

    pub async fn delete(&self) -> Result<Outcome> {
        Box::pin(deletion::delete(&self.0)).await
    }
}

impl Selection {
    /// Selects the topics whose whole name matches a Java regular expression.
    pub fn matching(pattern: &str) -> Result<Self> {
        let filter = Filter {
            include: vec![pattern.to_owned()],
            exclude: Vec::new(),
        };
        let matcher = filter.compile().map_err(OperationError::Rejected)?;
        Ok(Self(Some((filter, matcher))))
    }

    fn is_whole_mirror(&self) -> bool {
        self.0.is_none()
    }

    fn contains(&self, topic: &str) -> Result<bool> {
        self.0
            .as_ref()
            .map_or(Ok(true), |(_, matcher)| matcher.matches(topic))
            .map_err(OperationError::Rejected)
    }

    /// Reports the selected names that are neither topics of the mirror nor among those that it has yet to create.
    fn find_unknown_names(&self, observation: &Observation, expected: &BTreeSet<String>) -> Result<Vec<Finding>> {
        let Some((filter, _)) = &self.0 else {
            return Ok(Vec::new());
        };
        let Observation { state, status, .. } = observation;
        let entries = state
            .topics_of(status.mirror.id)
            .chain(state.former_topics_of(status.mirror.id));
        let mut known: BTreeSet<&str> = entries.map(|entry| entry.name.as_str()).collect();
        known.extend(expected.iter().map(String::as_str));
        let unknown = filter.find_unknown_names(&known).map_err(OperationError::Rejected)?;
        let finding = Finding::new(FindingKind::Setting, "the mirror has no such topic; check --topics");
        Ok(unknown.iter().map(|name| finding.clone().for_topic(name)).collect())
    }

    /// Rejects a pattern that selects no topic, so that a typing error is not reported as a success.
    fn require_match(&self, topic_count: usize) -> Result<()> {
        if topic_count == 0 && !self.is_whole_mirror() {
            return Err(OperationError::Rejected(
                "no topic of the mirror matches --topics".to_owned(),
            ));
        }
        Ok(())
    }
}
