//! Connects to both clusters and runs an operation. Errors become findings, so that `--json` also reports them.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use klamm_client::Client;
use klamm_io::time;
use klamm_mirror::SourceLocation;
use klamm_mirror::status::{Finding, FindingKind};
use klamm_mirror::sync::RevocationChoice;
use klamm_mirror_runtime::operations::{
    ComparisonScope, CreateRequest, CutoverRequest, OperationError, Operator, Outcome, Selection, UpdateRequest,
    Verification,
};
use klamm_mirror_runtime::source::{Source, SourceError, TokenCache};

use super::settings;
use super::status::POLL_INTERVAL;
use crate::balance::number;
use crate::failure::{Failure, bail_usage, failure};
use crate::options::Options;
use crate::progress_bar::ProgressBar;
use crate::terminal::Terminal;
use crate::{admin, client_properties, properties};

pub(super) struct Session<'a> {
    pub(super) options: &'a Options,
    pub(super) destination: Client,
    pub(super) selection: Selection,
    pub(super) timeout: Option<Duration>,
    source_config: Option<&'a str>,
}

impl<'a> Session<'a> {
    pub(super) fn open(action: &str, options: &'a Options, terminal: &Terminal<'_>) -> Result<Self, Failure> {
        // The patterns of `create` and `update` are settings, which they check together with the others.
        let pattern = if matches!(action, "create" | "update") {
            None
        } else {
            options.value("topics")?
        };
        let selection = pattern
            .map(|list| Selection::matching(&settings::join_patterns(list)))
            .transpose()
            .map_err(|error| failure!("Invalid --topics: {error}"))?;
        let servers = options.value("bootstrap-server")?.unwrap_or_default();
        let properties = properties::from_option(options, "command-config", terminal)?;
        let mut properties = client_properties::prepare(terminal, &properties)?;
        properties::set_default(&mut properties, "client.id", "klamm-mirror");
        properties::set_default(&mut properties, "default.api.timeout.ms", "15000");
        Ok(Self {
            options,
            destination: admin::broker_client(&terminal.io, servers, &properties)?,
            selection: selection.unwrap_or_default(),
            timeout: number(options, "timeout", 0..=u32::MAX)?.map(|seconds| Duration::from_secs(seconds.into())),
            source_config: options.value("source-config")?,
        })
    }

    pub(super) fn operator(&self, name: &str) -> Operator {
        let default = if self.options.has("dry-run") {
            DRY_RUN_TIMEOUT
        } else {
            DEFAULT_TIMEOUT
        };
        Operator::new(self.destination.clone(), name, self.timeout.unwrap_or(default))
    }

    /// Runs an action that changes the mirror.
    pub(super) async fn change(
        &self,
        action: &str,
        name: &str,
        terminal: &mut Terminal<'_>,
    ) -> Result<Outcome, Failure> {
        let operator = self.operator(name);
        let request = CutoverRequest {
            selection: self.selection.clone(),
            is_dry_run: self.options.has("dry-run"),
            accepts_gaps: self.options.has("accept-gaps"),
            follows_log_start: self.options.has("follow-log-start"),
            keeps_deleted_records: self.options.has("keep-deleted-records"),
            revocations: RevocationChoice {
                undone_principals: parse_principals(self.options)?,
                keeps_others: self.options.has("keep-revocations"),
            },
            new_topic_timeout: self.timeout,
            comparison: match self.options.value("compare")? {
                Some("all") => ComparisonScope::All,
                Some("compacted") | None => ComparisonScope::Compacted,
                Some("none") => ComparisonScope::None,
                Some(_) => return Err(failure!("--compare must be all, compacted or none.")),
            },
        };
        let result = match action {
            "create" => return Box::pin(self.create(&operator, name)).await,
            "update" => return Box::pin(self.update(&operator, name)).await,
            "cancel" => operator.cancel_promotion(&self.selection).await,
            "pause" => operator.pause(&self.selection).await,
            "resume" => Box::pin(self.resume(&operator)).await,
            "promote" => match Box::pin(self.open_stored_source(&operator)).await {
                Ok(source) => {
                    operator
                        .promote(source.client(), &request, show_progress(terminal))
                        .await
                }
                Err(rejection) => Ok(rejection),
            },
            "failover" => operator.failover(&request).await,
            _ => operator.delete().await,
        };
        Ok(result.unwrap_or_else(reject))
    }

    async fn create(&self, operator: &Operator, name: &str) -> Result<Outcome, Failure> {
        let (mut settings, mut problems) = settings::parse(name, self.options, self.destination.io().clock.wall().0)?;
        let source = match self.open_source(&settings.source, None).await {
            Ok(source) => source,
            Err(rejection) => {
                problems.extend(rejection.problems);
                problems.extend(operator.check_destination(&settings).await);
                problems.dedup();
                return Ok(Outcome::rejected(problems));
            }
        };
        settings.source_cluster_id = source.cluster_id().to_owned();
        let request = CreateRequest {
            settings,
            is_reverse: self.options.has("reverse"),
            is_dry_run: self.options.has("dry-run") || !problems.is_empty(),
        };
        let outcome = operator.create(source.client(), request).await.unwrap_or_else(reject);
        if problems.is_empty() {
            return Ok(outcome);
        }
        Ok(Outcome::rejected([problems, outcome.problems].concat()))
    }

    async fn update(&self, operator: &Operator, name: &str) -> Result<Outcome, Failure> {
        let mirror = match operator.mirror().await {
            Ok(mirror) => mirror,
            Err(error) => return Ok(reject(error)),
        };
        let request = UpdateRequest {
            settings: settings::parse_update(name, &mirror.definition, self.options)?,
            mirror,
            acknowledges_gaps: self.options.has("acknowledge-gaps"),
            is_dry_run: self.options.has("dry-run"),
        };
        let mut source = None;
        if request.changes_scope() || self.options.has_any(&["source", "source-config"]) {
            match self
                .open_source(&request.settings.source, Some(&request.settings.source_cluster_id))
                .await
            {
                Ok(opened) => source = Some(opened),
                Err(rejection) => return Ok(rejection),
            }
        }
        Ok(operator
            .update(source.as_ref().map(Source::client), request)
            .await
            .unwrap_or_else(reject))
    }

    /// Resumes topics, and waits until the metadata sync has re-created deleted copies. Until then, `status` omits them.
    async fn resume(&self, operator: &Operator) -> Result<Outcome, OperationError> {
        let mut outcome = operator.resume(&self.selection).await?;
        let mut missing: BTreeSet<String> = outcome.topics.iter().cloned().collect();
        let clock = &self.destination.io().clock;
        let start = clock.monotonic();
        let all = Selection::default();
        loop {
            let status = Box::pin(operator.status(&all)).await?;
            for topic in &status.topics {
                missing.remove(topic.entry.name.as_str());
            }
            // A paused mirror creates no topics, and the outcome has a note about that.
            if missing.is_empty() || status.mirror.definition.is_paused {
                return Ok(outcome);
            }
            if clock.monotonic().since(start) >= self.timeout.unwrap_or(DEFAULT_TIMEOUT) {
                break;
            }
            time::sleep(POLL_INTERVAL).await;
        }
        let message =
            "the copy was not re-created yet; check that the source has the topic, and run klamm mirror status";
        for topic in &missing {
            outcome
                .problems
                .push(Finding::new(FindingKind::Unknown, message).for_topic(topic));
        }
        Ok(outcome)
    }

    pub(super) async fn verify(&self, name: &str, terminal: &mut Terminal<'_>) -> Verification {
        let operator = self.operator(name);
        let progress = show_progress(terminal);
        let verification = Box::pin(async {
            let source = self.open_stored_source(&operator).await?;
            operator
                .verify(source.client(), &self.selection, progress)
                .await
                .map_err(reject)
        });
        let timed_out = |_| {
            Err(Outcome::rejected(vec![Finding::new(
                FindingKind::Unknown,
                "the comparison timed out",
            )]))
        };
        let result = match self.timeout {
            Some(timeout) => time::timeout(timeout, verification).await.unwrap_or_else(timed_out),
            None => verification.await,
        };
        result.unwrap_or_else(|outcome| Verification {
            outcome,
            compared_records: 0,
        })
    }

    async fn open_stored_source(&self, operator: &Operator) -> Result<Source, Outcome> {
        let definition = operator.mirror().await.map_err(reject)?.definition;
        self.open_source(&definition.source, Some(&definition.source_cluster_id))
            .await
    }

    /// Connects with `--source-config` if it is given, and otherwise to the address, without credentials.
    async fn open_source(&self, location: &SourceLocation, cluster_id: Option<&str>) -> Result<Source, Outcome> {
        let io = self.destination.io();
        let tokens = TokenCache::default();
        let result = match (self.source_config, location) {
            (Some(path), _) => Box::pin(Source::from_file(io, Path::new(path), &tokens, cluster_id)).await,
            (None, SourceLocation::Address(_)) => Box::pin(Source::open(io, location, "", &tokens, cluster_id)).await,
            (None, SourceLocation::File(_)) => Err(SourceError::Settings(vec![format!(
                "this command reads the source; pass a copy of {location} with --source-config"
            )])),
        };
        result.map_err(|error| {
            let kind = match error {
                SourceError::Settings(_) => FindingKind::Setting,
                _ if error.is_transient() => FindingKind::Unknown,
                _ => FindingKind::Source,
            };
            Outcome::rejected(
                error
                    .problems()
                    .into_iter()
                    .map(|problem| Finding::new(kind, problem))
                    .collect(),
            )
        })
    }
}

/// Returns the arguments of `--undo-revocations`. They are not split at commas, which the names of certificates contain.
fn parse_principals(options: &Options) -> Result<BTreeSet<String>, Failure> {
    let parse = |principal: &str| {
        if !principal.contains(':') {
            bail_usage!("--undo-revocations takes a principal with its type, such as 'User:{principal}'");
        }
        Ok(principal.to_owned())
    };
    options.values("undo-revocations").map(parse).collect()
}

fn show_progress(terminal: &mut Terminal<'_>) -> impl FnMut(u64, u64) {
    let mut bar = None;
    move |offsets, total| {
        let bar = bar.get_or_insert_with(|| ProgressBar::new("offsets compared", total, terminal));
        // Printing the result reports a broken output.
        let _ = bar.advance(offsets, terminal);
    }
}

fn reject(error: OperationError) -> Outcome {
    Outcome::rejected(vec![error.into()])
}

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(1);
