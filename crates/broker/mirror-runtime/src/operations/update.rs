//! Changes the settings of a mirror, and acknowledges its gaps. All checks run before the first change.

use klamm_client::Client;
use klamm_mirror::status::{DELETION_REMEDY, Finding, FindingKind, TopicStatus, describe_gap};
use klamm_mirror::{Mirror, Record};

use super::destination::{Destination, Observation, names_of};
use super::{OperationError, Outcome, Result, Selection, UpdateRequest, creation, cutover};
use crate::sync::MirrorSync;

pub(super) async fn update(
    destination: &Destination,
    source: Option<&Client>,
    request: UpdateRequest,
) -> Result<Outcome> {
    let updated = Mirror {
        definition: request.settings.clone(),
        ..request.mirror.clone()
    };
    let mut outcome = Box::pin(check(destination, source, &request, &updated)).await?;
    let all = Selection::default();
    let observation = destination.observe(&all).await?;
    if outcome.problems.is_empty() {
        outcome.problems = check_topics(&observation, &request)?;
    }
    if !outcome.problems.is_empty() {
        return Ok(Outcome::rejected(outcome.problems));
    }
    if request.is_dry_run {
        outcome.topics.extend(names_of(observation.status.read_only_topics()));
        return Ok(outcome);
    }
    if observation.status.mirror != request.mirror {
        return Err(concurrent_change());
    }
    if request.acknowledges_gaps {
        outcome.notes.extend(acknowledge_gaps(destination, &observation).await?);
    }
    // A new revision restarts the leaders' tasks, which read the source's file and the acknowledgements again.
    let entry = request.mirror.with_definition(request.settings);
    let stored = destination.find_mirror(&destination.write(&observation.state, &[entry]).await?)?;
    if stored.definition != updated.definition {
        return Err(concurrent_change());
    }
    if let Some(source) = source
        && stored.definition.topics != request.mirror.definition.topics
        && !stored.definition.is_paused
    {
        let created = Box::pin(MirrorSync::new(source, &destination.store, &stored).create_topics()).await;
        outcome.problems = Outcome::from(created).problems;
    }
    destination.wait_for_brokers().await;
    let check = if request.acknowledges_gaps {
        find_open_gaps
    } else {
        |_: &TopicStatus| Vec::new()
    };
    let (observation, gaps) = Box::pin(destination.wait_for(&all, check)).await?;
    outcome.problems.extend(gaps);
    outcome.topics = names_of(observation.status.read_only_topics());
    Ok(outcome)
}

/// Checks the new settings. The outcome lists the topics that they add.
async fn check(
    destination: &Destination,
    source: Option<&Client>,
    request: &UpdateRequest,
    updated: &Mirror,
) -> Result<Outcome> {
    let Some(source) = source else {
        let problems = request.settings.problems().into_iter();
        return Ok(Outcome::rejected(
            problems
                .map(|message| Finding::new(FindingKind::Setting, message))
                .collect(),
        ));
    };
    let mut outcome = creation::check_destination(destination, &request.settings).await;
    if outcome.problems.is_empty() && request.changes_scope() {
        let mut checked = Outcome::from(Box::pin(MirrorSync::new(source, &destination.store, updated).check()).await);
        outcome.topics = std::mem::take(&mut checked.topics);
        outcome.add_findings(checked);
    }
    if outcome.problems.is_empty() {
        let sync = MirrorSync::new(source, &destination.store, updated);
        let mut checked = Outcome::from(Box::pin(sync.check_access()).await);
        checked
            .notes
            .retain(|note| !outcome.notes.iter().any(|known| known.message == note.message));
        outcome.add_findings(checked);
    }
    Ok(outcome)
}

impl UpdateRequest {
    /// Returns whether the mirror may read other objects of the source, which needs a check of the source.
    pub fn changes_scope(&self) -> bool {
        let old = &self.mirror.definition;
        self.settings.topics != old.topics
            || self.settings.groups != old.groups
            || (self.settings.syncs_acls && !old.syncs_acls)
    }
}

/// Rejects patterns that omit a read-only copy, which no command could then make writable with a proof.
fn check_topics(observation: &Observation, request: &UpdateRequest) -> Result<Vec<Finding>> {
    if request.settings.topics == request.mirror.definition.topics {
        return Ok(Vec::new());
    }
    if observation.status.mirror.is_closed {
        return Err(OperationError::Rejected(
            "the mirror was promoted or failed over; create another one for more topics".to_owned(),
        ));
    }
    let filter = request.settings.topics.compile().map_err(OperationError::Rejected)?;
    let message =
        format!("the new patterns omit this read-only copy; first promote it, fail it over, or {DELETION_REMEDY}");
    let omitted = observation
        .status
        .read_only_topics()
        .filter(|topic| filter.matches(&topic.entry.name) != Ok(true));
    Ok(omitted
        .map(|topic| Finding::new(FindingKind::State, &message).for_topic(&topic.entry.name))
        .collect())
}

/// Stores that the reported gaps are acknowledged, and returns a note for each.
async fn acknowledge_gaps(destination: &Destination, observation: &Observation) -> Result<Vec<Finding>> {
    let mut records = Vec::new();
    let mut notes = Vec::new();
    for topic in observation.status.read_only_topics() {
        for report in topic.partitions.iter().flat_map(|status| &status.report) {
            let end = report.gaps.iter().map(|gap| gap.end_offset).max();
            records.extend(end.map(|end| Record::acknowledged_gaps(topic.entry.partition_key(report.partition), end)));
            for gap in &report.gaps {
                let note = Finding::new(FindingKind::Gap, format!("acknowledged that {}", describe_gap(gap)));
                notes.push(note.for_partition(&topic.entry.name, report.partition));
            }
        }
    }
    Box::pin(destination.store.append(&records)).await?;
    Ok(notes)
}

fn find_open_gaps(topic: &TopicStatus) -> Vec<Finding> {
    let gaps = topic.check_partitions(|status| status.report.as_ref().ok()?.gaps.last().map(Finding::from));
    [gaps, cutover::check_reported(topic)].concat()
}

fn concurrent_change() -> OperationError {
    OperationError::Rejected("another command changed the mirror concurrently; repeat this one".to_owned())
}
