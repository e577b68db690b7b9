//! The facts that clients have observed, against which every later response is checked.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::verdict::Verdict;
use crate::world::World;

pub(super) struct Model {
    verdict: Verdict,
    /// The schema of every ID that was ever observed.
    schemas: RefCell<BTreeMap<i64, String>>,
    /// The ID of each observed subject and version that no client has tried to delete.
    versions: RefCell<BTreeMap<(String, i64), i64>>,
    /// The subjects whose deletion was acknowledged. Clients never use them again.
    deleted: RefCell<BTreeSet<String>>,
    /// The highest ID that may have disappeared from the topic.
    pub(super) deleted_id_max: Cell<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) subject: String,
    pub(super) number: i64,
    pub(super) id: i64,
    pub(super) schema: String,
}

impl Model {
    pub(super) fn new(world: &World) -> Self {
        Self {
            verdict: world.verdict.clone(),
            schemas: RefCell::default(),
            versions: RefCell::default(),
            deleted: RefCell::default(),
            deleted_id_max: Cell::new(0),
        }
    }

    pub(super) fn observe(&self, version: &Version) {
        let schema = self.schemas.borrow_mut().insert(version.id, version.schema.clone());
        if let Some(schema) = schema.filter(|schema| *schema != version.schema) {
            self.verdict
                .report("schema IDs", format!("the ID of {version:?} also means {schema}"));
        }
        let id = self
            .versions
            .borrow_mut()
            .insert((version.subject.clone(), version.number), version.id);
        if let Some(id) = id.filter(|id| *id != version.id) {
            self.verdict
                .report("lost schemas", format!("{version:?} replaced ID {id}"));
        }
        if self.deleted.borrow().contains(&version.subject) {
            self.verdict
                .report("deleted schemas", format!("{version:?} was deleted"));
        }
    }

    pub(super) fn start_deletion(&self, version: &Version) {
        self.versions
            .borrow_mut()
            .remove(&(version.subject.clone(), version.number));
        self.deleted_id_max.set(self.deleted_id_max.get().max(version.id));
    }

    pub(super) fn finish_deletion(&self, version: &Version) {
        self.deleted.borrow_mut().insert(version.subject.clone());
    }

    /// Checks a listing of all versions, including the soft-deleted ones.
    pub(super) fn check_listing(&self, host: &str, listed: &[Version]) {
        let expected = self.versions.borrow().clone();
        let mut missing = expected.clone();
        for version in listed {
            self.observe(version);
            missing.remove(&(version.subject.clone(), version.number));
        }
        if !missing.is_empty() {
            self.verdict
                .report("lost schemas", format!("{host} does not list {missing:?}"));
        }
        // A deletion without a response may still take effect.
        self.versions.replace(expected);
    }
}

impl Version {
    /// Reads a response or a record's value.
    pub(super) fn from_json(value: &Value) -> Self {
        Self {
            subject: value["subject"].as_str().unwrap_or_default().to_owned(),
            number: value["version"].as_i64().unwrap_or(-1),
            id: value["id"].as_i64().unwrap_or(-1),
            schema: value["schema"].as_str().unwrap_or_default().to_owned(),
        }
    }
}
