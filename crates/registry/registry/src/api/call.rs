//! The inputs of one decision, and the checks that all handlers share.

use std::cell::Cell;
use std::collections::BTreeSet;

use super::permissions::{self, Permission};
use crate::access::Access;
use crate::error::{ApiError, ApiResult, code};
use crate::request::{Query, Request, Selector};
use crate::settings::{Config, Level};
use crate::source::SchemaSource;
use crate::state::{Entry, RegistryState};

pub(super) struct Call<'a> {
    pub(super) state: &'a RegistryState,
    pub(super) access: &'a dyn Access,
    pub(super) query: &'a Query,
    pub(super) default_level: Level,
    pub(super) mirrors: &'a BTreeSet<u64>,
    parsed_bytes: Cell<usize>,
}

impl<'a> Call<'a> {
    pub(super) fn new(state: &'a RegistryState, access: &'a dyn Access, request: &'a Request) -> Self {
        Self {
            state,
            access,
            query: &request.query,
            default_level: request.default_level,
            mirrors: &request.mirrors,
            parsed_bytes: Cell::new(0),
        }
    }

    pub(super) fn can_see(&self, subject: &str) -> bool {
        permissions::allows(self, Permission::Read, subject)
    }

    /// Returns the config that applies to a scope. It always has a level.
    pub(super) fn effective_config(&self, scope: &str) -> Config {
        let mut config = self.state.effective_config(scope);
        config.compatibility_level.get_or_insert(self.default_level);
        config
    }

    pub(super) fn authorize_administration(&self) -> ApiResult<()> {
        if !self.access.can_administer() {
            return Err(ApiError::denied("administer the schema registry"));
        }
        Ok(())
    }

    pub(super) fn check_writable(&self, scope: &str) -> ApiResult<()> {
        match scope {
            _ if !self.state.effective_mode(scope).is_read_only() => Ok(()),
            "" => Err(ApiError::not_permitted("The registry is in read-only mode")),
            _ => Err(ApiError::not_permitted(format!("Subject {scope} is in read-only mode"))),
        }
    }

    /// Returns the latest live version, or else the latest soft-deleted one if those are included.
    pub(super) fn find_latest(&self, subject: &str, includes_deleted: bool) -> ApiResult<Entry<'a>> {
        let deleted = || self.state.versions(subject).next_back().filter(|_| includes_deleted);
        self.state
            .latest(subject)
            .or_else(deleted)
            .ok_or_else(|| ApiError::subject_not_found(subject))
    }

    pub(super) fn find_version(
        &self,
        subject: &str,
        selector: Selector,
        includes_deleted: bool,
    ) -> ApiResult<Entry<'a>> {
        let latest = self.find_latest(subject, includes_deleted)?;
        let Selector::Number(number) = selector else {
            return Ok(latest);
        };
        let entry = self
            .state
            .version(subject, number)
            .filter(|entry| includes_deleted || entry.is_live());
        entry.ok_or_else(|| ApiError::version_not_found(number))
    }

    /// Rejects a version whose ID stands for another schema, because a producer would write that ID into its records.
    pub(super) fn check_owns_id(&self, entry: Entry<'_>) -> ApiResult<()> {
        if self.state.owns_id(&entry) {
            return Ok(());
        }
        let message = format!(
            "Another registry stored version {} of subject '{}' with ID {}, which already belonged to a different schema. \
             Register the schema again, and delete this version permanently",
            entry.number, entry.subject, entry.id.number
        );
        Err(ApiError::new(code::STORE_ERROR, message))
    }

    /// Accounts for parsing a stored schema. Returns `false` once the request has reached [`PARSED_BYTES_MAX`].
    pub(super) fn may_parse(&self, source: &SchemaSource) -> bool {
        self.parsed_bytes.replace(self.parsed_bytes.get() + source.size_bytes()) < PARSED_BYTES_MAX
    }
}

/// The limit on the stored text that one request parses.
pub(super) const PARSED_BYTES_MAX: usize = 32 << 20;
