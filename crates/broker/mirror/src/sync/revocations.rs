//! Finds the ACL changes of the source that keep producers from writing to this cluster.
//!
//! The sync cannot distinguish the revocations for a cutover from permanent ones, so it copies all of them. The operator
//! names those that a promotion undoes in this cluster. The sync records each revocation, because a deleted grant leaves no
//! trace in the ACLs, and an added denial looks like one that the source has always had.

use std::collections::BTreeSet;

use klamm_authorizer::{Acl, Operation, ResourceType};

use super::acls::{AclPlan, decode_acl, encode_acl, is_allow, prefix_of};
use crate::{History, MirrorId, Record, SyncedKind};

pub struct Revocations {
    mirror: MirrorId,
    /// The deleted grants and the added denials.
    acls: BTreeSet<Acl>,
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
        let acls = names.map(decode_acl).collect::<Result<_, _>>()?;
        Ok(Self { mirror, acls })
    }

    /// Adds the revocations of `plan`, and returns the records to store before it is executed. A denial that arrives with or
    /// before the grant that it restricts is part of the source's policy, and no revocation.
    pub fn add(&mut self, plan: &AclPlan, created: &BTreeSet<Acl>) -> Vec<Record> {
        let is_revocation = |deny: &&Acl| {
            created
                .iter()
                .chain(&self.acls)
                .any(|grant| overrides_grant(deny, grant))
        };
        let deleted = plan.deleted_allows.iter().filter(|acl| covers_writes(acl));
        let revoked = Vec::from_iter(deleted.chain(plan.created_denies.iter().filter(is_revocation)));
        self.acls.extend(revoked.iter().copied().cloned());
        revoked
            .into_iter()
            .map(|acl| Record::synced(self.mirror, SyncedKind::Revocation, &encode_acl(acl), &true))
            .collect()
    }

    /// Returns the revocations that affect the producers of `topics` in a cluster with the ACLs `local`. A denial for one host
    /// does not fence the source, so it is none.
    pub fn find(&self, topics: &BTreeSet<&str>, local: &BTreeSet<Acl>) -> Vec<Acl> {
        let is_in_effect = |acl: &Acl| {
            if is_allow(acl) {
                !local.contains(acl)
            } else {
                local.contains(acl) && acl.host == "*"
            }
        };
        let found = self
            .acls
            .iter()
            .filter(|acl| is_in_effect(acl) && applies_to_writers(acl, topics));
        found.cloned().collect()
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
    fn deleted_grants_and_later_denials_for_all_hosts_are_revocations() {
        let acl = |permission, principal, host| {
            decode_acl(&format!(
                r#"[[2,3,4,{permission}],"orders","User:{principal}","{host}"]"#
            ))
            .unwrap()
        };
        let [grant, policy, fence, host_ban] = [acl(3, "a", "*"), acl(2, "a", "*"), acl(2, "*", "*"), acl(2, "*", "h")];
        let first = AclPlan {
            created_allows: vec![grant.clone()],
            created_denies: vec![policy.clone()],
            ..AclPlan::default()
        };
        let second = AclPlan {
            deleted_allows: vec![grant.clone()],
            created_denies: vec![fence.clone(), host_ban.clone()],
            ..AclPlan::default()
        };
        let mut history = History::default();
        let load = |history: &History| Revocations::load(history, MirrorId(1)).unwrap();
        for (plan, created) in [(first, BTreeSet::new()), (second, [grant.clone()].into())] {
            for record in load(&history).add(&plan, &created) {
                history.apply(record);
            }
        }
        let find = |topic, local: &[&Acl]| {
            let local = local.iter().copied().cloned().collect();
            BTreeSet::from_iter(load(&history).find(&[topic].into(), &local))
        };
        let denials = [&policy, &fence, &host_ban];
        assert_eq!(find("orders", &denials), [grant.clone(), fence.clone()].into());
        assert_eq!(find("other", &denials), BTreeSet::new());
        assert_eq!(find("orders", &[&grant]), BTreeSet::new());
    }
}
