//! Tracks the ACL changes with which an operator keeps producers from writing to the source during a cutover.
//!
//! The sync cannot distinguish them from permanent revocations, so it copies them and records their time. A promotion undoes
//! the recent ones in this cluster, unless the source has continued to receive records.

use std::collections::{BTreeMap, BTreeSet};

use klamm_authorizer::{Acl, Operation, ResourceType};

use super::acls::{AclPlan, decode_acl, encode_acl, is_allow, prefix_of};
use crate::{History, MirrorId, Record, SyncedKind};

pub struct Revocations {
    mirror: MirrorId,
    /// The deleted grants and the added denials, with the times at which the sync copied them.
    times_ms: BTreeMap<Acl, i64>,
}

impl Revocations {
    pub fn load(history: &History, mirror: MirrorId) -> Result<Self, String> {
        let mut times_ms = BTreeMap::new();
        for name in history.synced_names(mirror, SyncedKind::Revocation) {
            times_ms.insert(
                decode_acl(name)?,
                history.synced(mirror, SyncedKind::Revocation, name)?.unwrap_or(0),
            );
        }
        Ok(Self { mirror, times_ms })
    }

    /// Adds the revocations of `plan`, and returns the records to store before it is executed. A denial that arrives with or
    /// before the grant that it restricts is part of the source's policy, and no revocation.
    pub fn add(&mut self, plan: &AclPlan, created: &BTreeSet<Acl>, now_ms: i64) -> Vec<Record> {
        let is_revocation = |deny: &&Acl| {
            created
                .iter()
                .chain(self.times_ms.keys())
                .any(|grant| overrides_grant(deny, grant))
        };
        let denied = plan.created_denies.iter().filter(is_revocation);
        let revoked: Vec<&Acl> = plan
            .deleted_allows
            .iter()
            .filter(|acl| covers_writes(acl))
            .chain(denied)
            .collect();
        self.times_ms.extend(revoked.iter().map(|&acl| (acl.clone(), now_ms)));
        revoked
            .into_iter()
            .map(|acl| Record::synced(self.mirror, SyncedKind::Revocation, &encode_acl(acl), &now_ms))
            .collect()
    }

    /// Returns the recent revocations that affect the producers of `topics` in a cluster with the ACLs `local`.
    pub fn find_recent(&self, topics: &BTreeSet<&str>, local: &BTreeSet<Acl>, now_ms: i64) -> Vec<Acl> {
        let recent = self
            .times_ms
            .iter()
            .filter(|(_, time_ms)| now_ms.saturating_sub(**time_ms) <= AGE_MS_MAX);
        recent
            .map(|(acl, _)| acl)
            .filter(|acl| is_allow(acl) != local.contains(acl) && applies_to_writers(acl, topics))
            .cloned()
            .collect()
    }

    /// Returns the timestamp from which a record shows that a revocation was not part of the cutover, because the producers
    /// stop before that one.
    pub fn last_write_limit_ms(&self, acl: &Acl) -> i64 {
        self.times_ms
            .get(acl)
            .map_or(0, |time_ms| time_ms.saturating_add(CLOCK_SKEW_MS_MAX))
    }
}

/// Returns whether `topic` has ACLs, and they let only super users write to it.
pub fn lacks_writer(topic: &str, acls: &BTreeSet<Acl>) -> bool {
    let applies = |acl: &&Acl| acl.resource_type == ResourceType::TOPIC && covers_name(acl, topic);
    let matching: Vec<&Acl> = acls.iter().filter(applies).collect();
    let writes = matching.iter().copied().filter(|acl| covers_writes(acl));
    let (grants, denials): (Vec<&Acl>, Vec<&Acl>) = writes.partition(|acl| is_allow(acl));
    let cancels = |deny: &Acl, grant: &Acl| {
        (deny.principal == grant.principal || deny.principal == "User:*")
            && (deny.host == grant.host || deny.host == "*")
    };
    !matching.is_empty()
        && grants
            .iter()
            .all(|grant| denials.iter().any(|deny| cancels(deny, grant)))
}

/// Returns whether an ACL denies only writes, as an operator's fence of the source does.
pub fn restricts_writes(acl: &Acl) -> bool {
    !is_allow(acl) && acl.operation == Operation::WRITE
}

/// Returns whether an ACL can apply to a producer of `topics`, which may use any transactional ID.
pub fn applies_to_writers(acl: &Acl, topics: &BTreeSet<&str>) -> bool {
    match acl.resource_type {
        ResourceType::TOPIC => topics.iter().any(|topic| covers_name(acl, topic)),
        ResourceType::TRANSACTIONAL_ID => !topics.is_empty(),
        _ => false,
    }
}

/// Returns whether `deny` removes some of the write access that `grant` allows.
pub(super) fn overrides_grant(deny: &Acl, grant: &Acl) -> bool {
    is_allow(grant)
        && covers_writes(deny)
        && covers_writes(grant)
        && deny.resource_type == grant.resource_type
        && (deny.principal == grant.principal || [deny, grant].iter().any(|acl| acl.principal == "User:*"))
        && (covers_name(deny, &grant.resource_name) || covers_name(grant, &deny.resource_name))
}

fn covers_writes(acl: &Acl) -> bool {
    [Operation::WRITE, Operation::ALL].contains(&acl.operation)
}

fn covers_name(acl: &Acl, name: &str) -> bool {
    prefix_of(acl).map_or(acl.resource_name == name, |prefix| name.starts_with(prefix))
}

/// The age up to which a revocation counts as part of the cutover.
const AGE_MS_MAX: i64 = 86_400_000;
const CLOCK_SKEW_MS_MAX: i64 = 300_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_revocation_of_a_copied_grant_is_undone() {
        let [grant, deny] =
            [3, 2].map(|permission| decode_acl(&format!(r#"[[2,3,4,{permission}],"orders","User:a","*"]"#)).unwrap());
        let plan = AclPlan {
            created_denies: vec![deny.clone()],
            ..AclPlan::default()
        };
        for (created, topic, now_ms, count) in [
            (Some(&grant), "orders", AGE_MS_MAX, 1),
            (Some(&grant), "orders", AGE_MS_MAX + 1, 0),
            (Some(&grant), "other", 0, 0),
            (None, "orders", 0, 0),
        ] {
            let mut history = History::default();
            let load = |history: &History| Revocations::load(history, MirrorId(1)).unwrap();
            for record in load(&history).add(&plan, &BTreeSet::from_iter(created.cloned()), 0) {
                history.apply(record);
            }
            assert_eq!(
                load(&history)
                    .find_recent(&[topic].into(), &[deny.clone()].into(), now_ms)
                    .len(),
                count
            );
        }
    }
}
