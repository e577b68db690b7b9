//! Subscriptions by regular expression.
//!
//! A group stores the topics that each of its expressions matched. The expressions are resolved again when one is added, when
//! topics are created, and periodically, at a limited rate. Resolution runs in a separate tick rather than in
//! the heartbeat that triggers it, because there may be many topics. An unresolved expression matches no topics.
//!
//! As in Kafka's TopicRegexResolver, expressions match only the topics that the triggering member is authorized to describe.

use std::sync::Arc;

use klamm_types::ErrorCode;

use super::decider::Decider;
use super::event::ConsumerChange;
use super::member::MemberMetadata;
use super::state::ResolvedRegularExpression;
use crate::group::modern::{ModernGroup, Rejection};
use crate::group::regex::NameRegex;
use crate::request::{DescribableTopics, RequestContext};
use crate::timers::TimerKey;

/// The effect of a heartbeat on a member's regex subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RegexUpdate {
    Unchanged,
    Changed,
    /// The expression changed, and its matching topics are already known.
    ChangedAndResolved,
}

impl RegexUpdate {
    pub(crate) fn is_changed(self) -> bool {
        self != Self::Unchanged
    }
}

impl Decider<'_> {
    /// Applies a change of the member's regex subscription, and schedules a resolution if one is due.
    pub(crate) fn update_regular_expressions(
        &mut self,
        context: &RequestContext,
        before: &MemberMetadata,
        after: &MemberMetadata,
    ) -> Result<RegexUpdate, Rejection> {
        let subscriptions = self.group.subscriptions();
        let old = before.regex();
        let new = after.regex();
        let mut update = RegexUpdate::Unchanged;
        let mut is_new = false;
        if old != new {
            update = RegexUpdate::Changed;
            if let Some(old) = old.filter(|old| subscriptions.regex_subscribers(old) == 1) {
                self.emit(|records| records.regex(old, None));
            }
            match new {
                None => update = RegexUpdate::ChangedAndResolved,
                Some(new) if subscriptions.regex_subscribers(new) == 0 => {
                    check_regex(new)?;
                    is_new = true;
                }
                Some(new) if self.group.resolved(new).is_some() => update = RegexUpdate::ChangedAndResolved,
                Some(_) => {}
            }
        }
        if (is_new || subscriptions.regexes().len() > 0) && self.must_resolve(is_new, old, new) {
            let group = self.group_id.clone();
            self.soft.describable.insert(group.clone(), context.describable.clone());
            self.decision
                .timers
                .schedule(TimerKey::ConsumerRegexes { group }, self.decision.now, 0);
        }
        Ok(update)
    }

    fn must_resolve(&mut self, is_new: bool, old: Option<&Arc<str>>, new: Option<&Arc<str>>) -> bool {
        let subscriptions = self.group.subscriptions();
        let comparisons = self.decision.image.topics.by_name.len() * subscriptions.regexes().len();
        let interval_ms_min = i64::from(self.intervals().regex_resolution_ms(comparisons));
        let last = self.group.resolved_regexes().next().map(|(_, resolved)| resolved);
        // A negative age means that the clock was set back. In that case the last resolution does not count as recent.
        let age_ms = last.map(|last| self.decision.now.0.saturating_sub(last.timestamp));
        if age_ms.is_some_and(|age_ms| (0..=interval_ms_min).contains(&age_ms)) {
            return false;
        }
        let mut expressions = subscriptions.regexes().len();
        if old != new {
            expressions -= usize::from(old.is_some_and(|old| subscriptions.regex_subscribers(old) == 1));
            expressions += usize::from(is_new);
        }
        let interval_ms = i64::from(self.decision.config.consumer_regex_refresh_interval_ms);
        let has_unresolved = expressions != self.group.resolved_regexes().len();
        let is_stale = last.is_none_or(|last| {
            last.version < self.soft.new_topics_version
                || self.decision.now.0 > last.timestamp.saturating_add(interval_ms)
        });
        expressions > 0 && (has_unresolved || is_stale)
    }

    /// Resolves all regular expressions of the group against the topics in `describable`.
    pub(crate) fn resolve_regular_expressions(&mut self, describable: &DescribableTopics) {
        let group = self.group;
        let mut subscriptions = group.subscriptions().clone();
        let mut has_changed = false;
        for regex in group.subscriptions().regexes() {
            let resolved = ResolvedRegularExpression {
                topics: self.matching_topics(regex, describable),
                version: self.decision.image_version,
                timestamp: self.decision.now.0,
            };
            let before = group.resolved(regex).map_or(&[][..], |before| &before.topics);
            if *before != *resolved.topics {
                has_changed = true;
                subscriptions.remove_resolved(before);
                subscriptions.add_resolved(&resolved.topics);
            }
            has_changed = has_changed || group.resolved(regex).is_none() && self.has_subscriber_with_target(regex);
            self.emit(|records| records.regex(regex, Some(&resolved)));
        }
        self.log_event(ConsumerChange::RegularExpressionsResolved {
            topics: self.decision.image.topics.by_name.len(),
            expressions: group.subscriptions().regexes().cloned().collect(),
        });
        let hash = self.hash_topics(subscriptions.topic_names());
        if has_changed || hash != group.epochs().metadata_hash {
            self.count_rebalance();
            let group_epoch = self.bump_and_log_group_epoch(hash);
            self.mark_hash_current(group_epoch);
        }
    }

    /// Returns whether a member that subscribes to `regex` has a target assignment. If `regex` is new, that target belongs to
    /// the member's previous subscription, so the group needs a new assignment even if `regex` matches no topic.
    fn has_subscriber_with_target(&self, regex: &Arc<str>) -> bool {
        let members = self.group.members();
        members
            .filter(|member| member.metadata.regex() == Some(regex))
            .any(|member| !self.group.target_or_empty(&member.member_id).is_empty())
    }

    fn matching_topics(&self, regex: &str, describable: &DescribableTopics) -> Arc<[Arc<str>]> {
        // Heartbeats with an invalid expression are rejected. An invalid expression that was loaded from the log is
        // skipped, as in Kafka.
        let Ok(regex) = NameRegex::new(regex) else {
            return Arc::default();
        };
        let names = self.decision.image.topics.by_name.keys();
        names
            .filter(|name| regex.is_match(name) && describable.contains(name))
            .map(|name| Arc::from(&**name))
            .collect()
    }
}

fn check_regex(regex: &str) -> Result<(), Rejection> {
    NameRegex::new(regex).map(drop).map_err(|reason| {
        let message = format!("SubscribedTopicRegex `{regex}` is not a valid regular expression: {reason}.");
        Rejection::new(ErrorCode::INVALID_REGULAR_EXPRESSION, message)
    })
}
