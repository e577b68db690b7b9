//! Finds the ACL changes of the source that keep producers from writing to this cluster.
//!
//! The sync cannot distinguish the revocations for a cutover from permanent ones, so it copies all of them. The operator
//! names those that a promotion undoes in this cluster. A deleted grant leaves no trace in the ACLs, so the sync records it.

use std::collections::BTreeSet;

use klamm_authorizer::{Acl, Operation, ResourceType};

use super::acls::{AclPlan, decode_acl, encode_acl, is_allow, prefix_of};
use crate::{History, MirrorId, Record, SyncedKind};

pub struct Revocations {
    mirror: MirrorId,
    deleted_grants: BTreeSet<Acl>,
}

/// The operator's decision on the revocations that affect the producers of a promotion's topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevocationChoice {
    /// The principals whose revocations are undone.
    pub undone_principals: BTreeSet<String>,
    /// Whether the other revocations stay in effect. Otherwise, they prevent the promotion.
    pub keeps_others: bool,
}

impl Revocations {
    pub fn load(history: &History, mirror: MirrorId) -> Result<Self, String> {
        let names = history.synced_names(mirror, SyncedKind::Revocation);
        let mut deleted_grants = names.map(decode_acl).collect::<Result<BTreeSet<_>, _>>()?;
        // Release 0.4.0 also recorded denials.
        deleted_grants.retain(is_allow);
        Ok(Self { mirror, deleted_grants })
    }

    /// Adds the grants that `plan` deletes, and returns the records to store before it is executed.
    pub fn add(&mut self, plan: &AclPlan, now_ms: i64) -> Vec<Record> {
        let revoked = plan.deleted_allows.iter().filter(|acl| covers_writes(acl));
        self.deleted_grants.extend(revoked.clone().cloned());
        revoked
            .map(|acl| Record::synced(self.mirror, SyncedKind::Revocation, &encode_acl(acl), &now_ms))
            .collect()
    }

    /// Returns the deleted grants and the copied denials that affect the producers of `topics` in this cluster.
    pub fn find(&self, topics: &BTreeSet<&str>, source: &BTreeSet<Acl>, local: &BTreeSet<Acl>) -> Vec<Acl> {
        let denials = local.intersection(source).filter(|acl| !is_allow(acl));
        let revoked = self.deleted_grants.difference(local).chain(denials);
        revoked
            .filter(|acl| covers_writes(acl) && applies_to_writers(acl, topics))
            .cloned()
            .collect()
    }
}

/// Returns whether an ACL allows `principal` to write to one of `topics`. It ignores denials.
pub fn has_write_grant(principal: &str, topics: &BTreeSet<&str>, acls: &BTreeSet<Acl>) -> bool {
    acls.iter().any(|acl| {
        is_allow(acl)
            && covers_writes(acl)
            && acl.resource_type == ResourceType::TOPIC
            && applies_to_writers(acl, topics)
            && [principal, "User:*"].contains(&acl.principal.as_str())
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_grants_and_copied_denials_are_revocations() {
        let [grant, deny] =
            [3, 2].map(|permission| decode_acl(&format!(r#"[[2,3,4,{permission}],"orders","User:a","*"]"#)).unwrap());
        let plan = AclPlan {
            deleted_allows: vec![grant.clone()],
            ..AclPlan::default()
        };
        let mut history = History::default();
        let load = |history: &History| Revocations::load(history, MirrorId(1)).unwrap();
        for record in load(&history).add(&plan, 0) {
            history.apply(record);
        }
        let check = |topic: &str, source: &[&Acl], local: &[&Acl], expected: &[&Acl]| {
            let [source, local] = [source, local].map(|acls| acls.iter().copied().cloned().collect());
            let found = load(&history).find(&[topic].into(), &source, &local);
            assert_eq!(Vec::from_iter(&found), expected);
        };
        check("orders", &[&deny], &[&deny], &[&grant, &deny]);
        check("other", &[&deny], &[&deny], &[]);
        check("orders", &[], &[&grant, &deny], &[]);
    }
}
