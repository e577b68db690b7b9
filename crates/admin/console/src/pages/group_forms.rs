//! `/group/delete?id=ID`: deletes a group of any type that has no members, after confirmation.

use std::collections::BTreeSet;

use axum::extract::Query;
use maud::html;
use serde::Deserialize;

use super::{FormResult, Page, PageResult, Visit, finish_form, group};
use crate::cluster::groups::Group;
use crate::failure::Failure;
use crate::render::{first_few, plural, topic_link, url};
use crate::visitor::{Permission, Visitor};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    id: String,
}

pub(crate) async fn delete_page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    visitor.require(Permission::DeleteGroup(&params.id))?;
    let group = group::load(&console.cluster, &visitor, &params.id).await?;
    Ok(deletion_form(&visitor, &group, None))
}

pub(crate) async fn delete(Visit(console, visitor): Visit, Query(params): Query<Params>) -> FormResult {
    visitor.require(Permission::DeleteGroup(&params.id))?;
    let group = group::load(&console.cluster, &visitor, &params.id).await?;
    let deleted = console.cluster.on_behalf_of(&visitor).delete_group(&group).await;
    if deleted.is_ok() {
        // Log the deletion, because it leaves no metadata record.
        tracing::info!(user = visitor.user, group = ?group.id, "group deleted from the console");
    }
    let deleted = deleted.map(|()| "/groups?done=group-deleted".to_owned());
    finish_form(deleted, |failure| deletion_form(&visitor, &group, failure))
}

/// Describes the members of a non-empty group. If they are hidden, the protocol reveals only the group's state.
pub(super) fn describe_members(group: &Group) -> String {
    if group.has_hidden_members {
        "active members".to_owned()
    } else {
        plural(group.members.len(), "member")
    }
}

fn deletion_form(visitor: &Visitor, group: &Group, failure: Option<&Failure>) -> Page {
    let topics: BTreeSet<&str> = group
        .positions
        .iter()
        .map(|position| position.partition.topic.as_str())
        .collect();
    let topics: Vec<&str> = topics.into_iter().collect();
    let body = html! {
        h2 { "Delete this group?" }
        @if let Some(failure) = failure { (failure) }
        @else if !group.members.is_empty() {
            p.notice.warn { "The group has " (describe_members(group)) ". Stop all members before you delete it." }
        }
        p.prose {
            "The group and all its offsets will be deleted permanently. If its consumers start again, they continue according to "
            @if group.kind == "share" { "share.auto.offset.reset" } @else { "auto.offset.reset" } ", and may skip or repeat records."
            @if group.kind == "streams" { " The application's repartition and changelog topics are not deleted." }
        }
        @if !topics.is_empty() { p.prose { "It has offsets in " (first_few(&topics, TOPICS_SHOWN, |topic| topic_link(topic))) "." } }
        @if group.has_hidden_topics { p.notice.warn { "The group also uses topics that your ACLs do not allow you to describe." } }
        form.row method="post" action=(url("/group/delete", &[("id", &group.id)])) {
            button.danger disabled[!group.members.is_empty()] { "Delete the group" }
        }
    };
    group::group_layout(visitor, &group.id, "/delete", body)
}

const TOPICS_SHOWN: usize = 10;

#[cfg(test)]
mod tests {
    use klamm_types::NodeId;

    use super::*;

    #[test]
    fn hidden_members_are_not_counted() {
        for (has_hidden_members, expected) in [(false, "1 member"), (true, "active members")] {
            let group = Group {
                id: "g".to_owned(),
                coordinator: NodeId(1),
                kind: "consumer".to_owned(),
                state: "Stable".to_owned(),
                details: Default::default(),
                members: vec![Default::default()],
                positions: Vec::new(),
                has_hidden_topics: has_hidden_members,
                has_hidden_members,
            };
            assert_eq!(describe_members(&group), expected);
        }
    }
}
