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
    CreateRequest, CutoverRequest, OperationError, Operator, Outcome, Selection, UpdateRequest, Verification,
};
use klamm_mirror_runtime::source::{Source, SourceError, TokenCache};

use super::args::{Action, CreateArgs, MirrorArgs, PromoteArgs, SourceConfigArgs, TargetArgs, UpdateArgs};
use super::settings;
use super::status::POLL_INTERVAL;
use crate::connection::ClusterTarget;
use crate::failure::Failure;
use crate::progress_bar::ProgressBar;
use crate::terminal::Terminal;
use crate::{admin, properties};

pub(super) struct Session<'a> {
    pub(super) args: &'a MirrorArgs,
    pub(super) destination: Client,
}

impl<'a> Session<'a> {
    pub(super) fn open(args: &'a MirrorArgs, target: &ClusterTarget, terminal: &Terminal<'_>) -> Result<Self, Failure> {
        let waits = args.timeout.is_some() || matches!(&args.action, Action::Status(query) if query.wait);
        let mut properties = target.prepare_properties(waits, terminal)?;
        properties::set_default(&mut properties, "client.id", "klamm-mirror");
        properties::set_default(&mut properties, "default.api.timeout.ms", "15000");
        Ok(Self {
            args,
            destination: admin::broker_client(&terminal.io, &target.servers, &properties)?,
        })
    }

    pub(super) fn operator(&self, name: &str) -> Operator {
        let default = if self.args.action.is_dry_run() {
            DRY_RUN_TIMEOUT
        } else {
            DEFAULT_TIMEOUT
        };
        Operator::new(self.destination.clone(), name, self.args.timeout.unwrap_or(default))
    }

    /// Promotes topics, or cancels their promotion.
    pub(super) async fn promote(
        &self,
        args: &PromoteArgs,
        terminal: &mut Terminal<'_>,
    ) -> Result<Outcome, OperationError> {
        let operator = self.operator(&args.target.name);
        if args.cancel {
            return operator.cancel_promotion(&args.target.selection()).await;
        }
        let request = CutoverRequest {
            accepts_gaps: args.accept_gaps,
            follows_log_start: args.follow_log_start,
            keeps_deleted_records: args.keep_deleted_records,
            revocations: RevocationChoice {
                undone_principals: args.undo_revocations.iter().cloned().collect(),
                keeps_others: args.keep_revocations,
            },
            comparison: args.compare,
            ..self.cutover_request(&args.target)
        };
        match Box::pin(self.open_stored_source(&operator, &args.source)).await {
            Ok(source) => {
                operator
                    .promote(source.client(), &request, show_progress(terminal))
                    .await
            }
            Err(rejection) => Ok(rejection),
        }
    }

    pub(super) async fn fail_over(&self, target: &TargetArgs) -> Result<Outcome, OperationError> {
        self.operator(&target.name)
            .failover(&self.cutover_request(target))
            .await
    }

    fn cutover_request(&self, target: &TargetArgs) -> CutoverRequest {
        CutoverRequest {
            selection: target.selection(),
            is_dry_run: self.args.action.is_dry_run(),
            new_topic_timeout: self.args.timeout,
            ..CutoverRequest::default()
        }
    }

    pub(super) async fn create(&self, args: &CreateArgs) -> Result<Outcome, OperationError> {
        let operator = self.operator(&args.settings.name);
        let (mut settings, mut problems) = settings::parse(args, self.destination.io().clock.wall().0);
        let source = match self.open_source(&settings.source, &args.settings.file, None).await {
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
            is_reverse: args.reverse,
            is_dry_run: args.settings.dry_run || !problems.is_empty(),
        };
        let outcome = operator.create(source.client(), request).await.unwrap_or_else(reject);
        if problems.is_empty() {
            return Ok(outcome);
        }
        Ok(Outcome::rejected([problems, outcome.problems].concat()))
    }

    pub(super) async fn update(&self, args: &UpdateArgs) -> Result<Outcome, OperationError> {
        let operator = self.operator(&args.settings.name);
        let mirror = operator.mirror().await?;
        let request = UpdateRequest {
            settings: settings::parse_update(&mirror.definition, args),
            mirror,
            acknowledges_gaps: args.acknowledge_gaps,
            is_dry_run: args.settings.dry_run,
        };
        let mut source = None;
        let file = &args.settings.file;
        if request.changes_scope() || args.settings.source.is_some() || file.source_config.is_some() {
            match self
                .open_source(
                    &request.settings.source,
                    file,
                    Some(&request.settings.source_cluster_id),
                )
                .await
            {
                Ok(opened) => source = Some(opened),
                Err(rejection) => return Ok(rejection),
            }
        }
        operator.update(source.as_ref().map(Source::client), request).await
    }

    /// Resumes topics, and waits until the metadata sync has re-created deleted copies. Until then, `status` omits them.
    pub(super) async fn resume(&self, target: &TargetArgs) -> Result<Outcome, OperationError> {
        let operator = self.operator(&target.name);
        let mut outcome = operator.resume(&target.selection()).await?;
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
            if clock.monotonic().since(start) >= self.args.timeout.unwrap_or(DEFAULT_TIMEOUT) {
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

    pub(super) async fn verify(
        &self,
        target: &TargetArgs,
        file: &SourceConfigArgs,
        terminal: &mut Terminal<'_>,
    ) -> Verification {
        let operator = self.operator(&target.name);
        let progress = show_progress(terminal);
        let verification = Box::pin(async {
            let source = self.open_stored_source(&operator, file).await?;
            operator
                .verify(source.client(), &target.selection(), progress)
                .await
                .map_err(reject)
        });
        let timed_out = |_| {
            Err(Outcome::rejected(vec![Finding::new(
                FindingKind::Unknown,
                "the comparison timed out",
            )]))
        };
        let result = match self.args.timeout {
            Some(timeout) => time::timeout(timeout, verification).await.unwrap_or_else(timed_out),
            None => verification.await,
        };
        result.unwrap_or_else(|outcome| Verification {
            outcome,
            compared_records: 0,
        })
    }

    async fn open_stored_source(&self, operator: &Operator, file: &SourceConfigArgs) -> Result<Source, Outcome> {
        let definition = operator.mirror().await.map_err(reject)?.definition;
        self.open_source(&definition.source, file, Some(&definition.source_cluster_id))
            .await
    }

    /// Connects with `--source-config` if it is given, and otherwise to the address, without credentials.
    async fn open_source(
        &self,
        location: &SourceLocation,
        file: &SourceConfigArgs,
        cluster_id: Option<&str>,
    ) -> Result<Source, Outcome> {
        let io = self.destination.io();
        let tokens = TokenCache::default();
        let result = match (&file.source_config, location) {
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

fn show_progress(terminal: &mut Terminal<'_>) -> impl FnMut(u64, u64) {
    let mut bar = None;
    move |offsets, total| {
        let bar = bar.get_or_insert_with(|| ProgressBar::new("offsets compared", total, terminal));
        // Printing the result reports a broken output.
        let _ = bar.advance(offsets, terminal);
    }
}

pub(super) fn reject(error: OperationError) -> Outcome {
    Outcome::rejected(vec![error.into()])
}

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(1);
