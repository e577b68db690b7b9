//! AlterUserScramCredentials, version 0: sets and deletes SCRAM credentials (KIP-554).
//!
//! The client sends the salted password, never the password itself, and the record stores only the keys needed to
//! verify it. Each user may appear once in a request and has one result.

use std::collections::BTreeMap;

use klamm_machine::Outcome;
use klamm_metadata::scram_record;
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use klamm_protocol::messages::alter_user_scram_credentials_response::{
    AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
};
use klamm_protocol::messages::remove_user_scram_credential_record::RemoveUserScramCredentialRecord;
use klamm_sasl::{ITERATIONS_MAX, ITERATIONS_MIN, ScramMechanism};
use klamm_types::ErrorCode;

use crate::controller::Decision;
use crate::error::code_and_message;
use crate::{ApiError, Controller, ControllerResponse, RECORDS_PER_REQUEST_MAX};

type ChangeResult = Result<MetadataRecord, ApiError>;

impl Controller {
    pub(crate) fn alter_user_scram_credentials(&self, request: AlterUserScramCredentialsRequest) -> Decision {
        let mut changes = BTreeMap::new();
        for deletion in request.deletions {
            let name = deletion.name.clone();
            add_change(&mut changes, name, || self.remove_credential(deletion));
        }
        for upsertion in request.upsertions {
            let name = upsertion.name.clone();
            add_change(&mut changes, name, || self.set_credential(upsertion));
        }
        if changes.len() > RECORDS_PER_REQUEST_MAX {
            changes
                .values_mut()
                .for_each(|change| *change = Err(ApiError::excessively_large()));
        }
        let mut records = Vec::new();
        let mut results = Vec::with_capacity(changes.len());
        for (user, change) in changes {
            let (error_code, error_message) = code_and_message(change.map(|record| records.push(record)));
            results.push(AlterUserScramCredentialsResult {
                user,
                error_code,
                error_message,
                ..Default::default()
            });
        }
        let response = AlterUserScramCredentialsResponse {
            results,
            ..Default::default()
        };
        Outcome::new(records, ControllerResponse::AlterUserScramCredentials(response))
    }

    fn remove_credential(&self, deletion: ScramCredentialDeletion) -> ChangeResult {
        let mechanism = self.check_user(&deletion.name, deletion.mechanism)?;
        let known = self
            .image()
            .scram
            .contains_key(&(mechanism as i8, deletion.name.clone()));
        if !known {
            return Err(ApiError::new(
                ErrorCode::RESOURCE_NOT_FOUND,
                "Attempt to delete a user credential that does not exist",
            ));
        }
        Ok(MetadataRecord::RemoveUserScramCredential(
            RemoveUserScramCredentialRecord {
                name: deletion.name,
                mechanism: mechanism as i8,
                ..Default::default()
            },
        ))
    }

    fn set_credential(&self, upsertion: ScramCredentialUpsertion) -> ChangeResult {
        let mechanism = self.check_user(&upsertion.name, upsertion.mechanism)?;
        let unacceptable = |message: &str| Err(ApiError::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, message));
        match upsertion.iterations {
            ..ITERATIONS_MIN => return unacceptable("Too few iterations"),
            ITERATIONS_MIN..=ITERATIONS_MAX => {}
            _ => return unacceptable("Too many iterations"),
        }
        let salt = upsertion.salt.to_vec();
        let credential = mechanism.credential(salt, &upsertion.salted_password, upsertion.iterations);
        Ok(scram_record(upsertion.name, mechanism as i8, credential))
    }

    fn check_user(&self, name: &str, mechanism: i8) -> Result<ScramMechanism, ApiError> {
        if !self.version().supports_scram() {
            return Err(ApiError::new(
                ErrorCode::UNSUPPORTED_VERSION,
                "The current metadata.version does not support SCRAM",
            ));
        }
        if name.is_empty() {
            return Err(ApiError::new(
                ErrorCode::UNACCEPTABLE_CREDENTIAL,
                "Username must not be empty",
            ));
        }
        ScramMechanism::from_code(mechanism)
            .ok_or_else(|| ApiError::new(ErrorCode::UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism"))
    }
}

/// Records a user's change. A repeated user gets `DUPLICATE_RESOURCE`, unless the first change already failed.
fn add_change(changes: &mut BTreeMap<String, ChangeResult>, name: String, change: impl FnOnce() -> ChangeResult) {
    match changes.get_mut(&name) {
        None => drop(changes.insert(name, change())),
        Some(Err(_)) => {}
        Some(known) => {
            *known = Err(ApiError::new(
                ErrorCode::DUPLICATE_RESOURCE,
                "A user credential cannot be altered twice in the same request",
            ));
        }
    }
}
