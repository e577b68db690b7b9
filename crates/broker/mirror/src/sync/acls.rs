//! Selects the ACLs to copy, and orders the changes so that no intermediate state grants more than the source does.
//!
//! ACLs on the cluster, on users and on delegation tokens are not copied, because they would give the source's
//! administrators control of this cluster, or lock out its brokers.

use std::collections::{BTreeMap, BTreeSet};

use klamm_authorizer::{Acl, Operation, PatternType, PermissionType, ResourceType, WILDCARD};

use super::revocations::{applies_to_writers, overrides_grant};
use crate::{HISTORY_TOPIC, History, Matcher, MirrorId, Record, RecordKey, SyncedKind};

/// The resources of a mirror.
pub struct AclScope<'a> {
    /// The topics that follow the source.
    pub topics: BTreeSet<&'a str>,
    pub groups: &'a Matcher,
    /// The topics whose applications may already run here. Changing their ACLs at the source must not lock them out.
    pub moved_topics: BTreeSet<&'a str>,
}

/// The changes in the order of their execution. Each step requires the success of the previous ones.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AclPlan {
    pub deleted_allows: Vec<Acl>,
    pub created_denies: Vec<Acl>,
    pub created_allows: Vec<Acl>,
    pub deleted_denies: Vec<Acl>,
    /// The source's grants that this cluster already has without a record. Recording them lets their revocation be copied.
    pub adopted_allows: Vec<Acl>,
    /// The deleted ACLs and new denials of the source that are not applied, because of a moved topic.
    pub withheld: Vec<Acl>,
}

impl AclScope<'_> {
    /// Compares complete listings of both clusters. Only ACLs that the mirror has `created` or adopted are deleted.
    pub fn plan(
        &self,
        source: &BTreeSet<Acl>,
        local: &BTreeSet<Acl>,
        created: &BTreeSet<Acl>,
    ) -> Result<AclPlan, String> {
        let mut plan = AclPlan::default();
        let mut allowed_prefixes: BTreeMap<ResourceType, BTreeSet<&str>> = BTreeMap::new();
        for acl in source.iter().filter(|acl| is_allow(acl)) {
            let is_selected = self.selects(acl)?;
            if is_selected || created.contains(acl) {
                allowed_prefixes
                    .entry(acl.resource_type)
                    .or_default()
                    .extend(prefix_of(acl));
            }
            if is_selected && !local.contains(acl) {
                plan.created_allows.push(acl.clone());
            } else if is_selected && !created.contains(acl) {
                plan.adopted_allows.push(acl.clone());
            }
        }
        for acl in source.difference(local).filter(|acl| !is_allow(acl)) {
            let name = &acl.resource_name;
            let restricts_allow = allowed_prefixes.get(&acl.resource_type).is_some_and(|allowed| {
                (0..=name.len())
                    .filter_map(|end| name.get(..end))
                    .any(|prefix| allowed.contains(prefix))
            });
            if !restricts_allow && !self.selects(acl)? {
                continue;
            }
            // A denial that restricts only new grants is part of the source's policy, and must arrive with them.
            let is_overridden = |grant: &Acl| overrides_grant(acl, grant);
            let locks_out = acl.operation == Operation::WRITE
                && applies_to_writers(acl, &self.moved_topics)
                && (created.iter().any(is_overridden) || !plan.created_allows.iter().any(is_overridden));
            if locks_out {
                plan.withheld.push(acl.clone());
            } else {
                plan.created_denies.push(acl.clone());
            }
        }
        for acl in created.difference(source) {
            let is_for_one_topic = acl.resource_type == ResourceType::TOPIC && prefix_of(acl).is_none();
            let may_delete = self.moved_topics.is_empty() || (is_for_one_topic && self.selects(acl)?);
            if !may_delete {
                // A missing ACL is not deleted either, because a promotion records a grant before it restores it.
                plan.withheld.extend(local.get(acl).cloned());
            } else if is_allow(acl) {
                // A missing grant keeps its record, because the request that creates it may be delayed.
                plan.deleted_allows.extend(local.get(acl).cloned());
            } else {
                plan.deleted_denies.push(acl.clone());
            }
        }
        Ok(plan)
    }

    /// Returns whether an ACL applies to one of the topics or groups, or to a transactional ID.
    pub fn selects(&self, acl: &Acl) -> Result<bool, String> {
        Ok(match (acl.resource_type, prefix_of(acl)) {
            (ResourceType::TOPIC, Some(prefix)) => self
                .topics
                .range(prefix..)
                .next()
                .is_some_and(|topic| topic.starts_with(prefix)),
            (ResourceType::TOPIC, None) => self.topics.contains(acl.resource_name.as_str()),
            (ResourceType::GROUP, None) => self.groups.matches(&acl.resource_name)?,
            (ResourceType::GROUP | ResourceType::TRANSACTIONAL_ID, _) => true,
            _ => false,
        })
    }
}

impl AclPlan {
    /// Does not adopt the grants on which the clients of `other_topics` may depend. They can use any group or transactional ID.
    pub fn exclude_shared_grants(&mut self, other_topics: &BTreeSet<&str>) {
        self.adopted_allows.retain(|acl| match acl.resource_type {
            ResourceType::TOPIC => !applies_to_writers(acl, other_topics),
            _ => other_topics.is_empty(),
        });
    }
}

/// Returns the record to store before the mirror creates an ACL, or the tombstone to store after it has deleted one.
pub fn acl_record(mirror: MirrorId, acl: &Acl, is_created: bool) -> Record {
    let name = encode_acl(acl);
    if is_created {
        Record::synced(mirror, SyncedKind::Acl, &name, &true)
    } else {
        Record::tombstone(RecordKey::Synced(mirror, SyncedKind::Acl, name))
    }
}

/// Returns the ACLs that a mirror has created, has started to create, or has adopted.
pub fn created_acls(history: &History, mirror: MirrorId) -> Result<BTreeSet<Acl>, String> {
    history.synced_names(mirror, SyncedKind::Acl).map(decode_acl).collect()
}

pub(super) fn encode_acl(acl: &Acl) -> String {
    let codes = [
        acl.resource_type.0,
        acl.pattern_type.0,
        acl.operation.0,
        acl.permission_type.0,
    ];
    serde_json::json!([codes, acl.resource_name, acl.principal, acl.host]).to_string()
}

pub(super) fn decode_acl(name: &str) -> Result<Acl, String> {
    let ([resource_type, pattern_type, operation, permission_type], resource_name, principal, host): (
        [i8; 4],
        _,
        _,
        _,
    ) = serde_json::from_str(name).map_err(|error| format!("{HISTORY_TOPIC} has an invalid ACL record: {error}"))?;
    Ok(Acl {
        resource_type: ResourceType(resource_type),
        resource_name,
        pattern_type: PatternType(pattern_type),
        principal,
        host,
        operation: Operation(operation),
        permission_type: PermissionType(permission_type),
    })
}

pub(super) fn is_allow(acl: &Acl) -> bool {
    acl.permission_type == PermissionType::ALLOW
}

/// Returns the prefix of the names to which an ACL applies, or `None` if it applies to one name.
pub(super) fn prefix_of(acl: &Acl) -> Option<&str> {
    if acl.pattern_type == PatternType::PREFIXED {
        Some(&acl.resource_name)
    } else {
        (acl.resource_name == WILDCARD).then_some("")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Filter;

    /// Parses topic ACLs: `+name` allows, `-name` denies, and `name~` is a prefix.
    fn acls(text: &str) -> BTreeSet<Acl> {
        let parse = |word: &str| Acl {
            resource_type: ResourceType::TOPIC,
            resource_name: word[1..].trim_end_matches('~').to_owned(),
            pattern_type: if word.ends_with('~') {
                PatternType::PREFIXED
            } else {
                PatternType::LITERAL
            },
            principal: "User:alice".to_owned(),
            host: WILDCARD.to_owned(),
            operation: Operation::READ,
            permission_type: if word.starts_with('+') {
                PermissionType::ALLOW
            } else {
                PermissionType::DENY
            },
        };
        text.split_whitespace().map(parse).collect()
    }

    #[test]
    fn acls_follow_the_source_within_the_scope() {
        for (source, local, created, has_stopped_topics, additions, deletions) in [
            ("+orders -or~", "+orders -or~", "+orders", false, "", ""),
            ("+orders +other -other +x~", "", "", false, "+orders", ""),
            ("+or~ -organs -other", "", "", false, "+or~ -organs", ""),
            ("+* -other", "+*", "+*", false, "-other", ""),
            ("", "+orders +own -or~", "+orders -or~", false, "", "+orders -or~"),
            ("", "+orders +promoted +*", "+orders +promoted +*", true, "", "+orders"),
            ("", "", "+orders -orders +promoted", true, "", "-orders"),
        ] {
            let mut history = History::default();
            acls(created)
                .iter()
                .for_each(|acl| history.apply(acl_record(MirrorId(1), acl, true)));
            let created = created_acls(&history, MirrorId(1)).unwrap();
            let groups = Filter::all().compile().unwrap();
            let scope = AclScope {
                topics: ["orders"].into(),
                groups: &groups,
                moved_topics: BTreeSet::from_iter(has_stopped_topics.then_some("promoted")),
            };
            let plan = scope.plan(&acls(source), &acls(local), &created).unwrap();
            let split = |text| -> (Vec<_>, Vec<_>) { acls(text).into_iter().partition(is_allow) };
            assert_eq!((plan.created_allows, plan.created_denies), split(additions), "{source}");
            assert_eq!((plan.deleted_allows, plan.deleted_denies), split(deletions), "{local}");
        }
    }
}
