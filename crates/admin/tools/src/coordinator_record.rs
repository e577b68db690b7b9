//! Decodes the records of the coordinators' internal topics as JSON. Group records are formatted separately, and
//! differently, by [`crate::dump_log`] and [`crate::internal_formatter`].

use klamm_protocol::{DecodeError, ShareRecordKey, ShareRecordValue, TransactionRecordKey, TransactionRecordValue};
use serde_json::Value;

/// A decoded coordinator record: the record type, the key, and the value with its version (`None` for a tombstone).
pub(crate) type DecodedRecord = (i16, Value, Option<(Value, i16)>);

/// Decodes a record of `__transaction_state`.
pub(crate) fn decode_transaction(key: &[u8], value: Option<&[u8]>) -> Result<DecodedRecord, DecodeError> {
    let key = TransactionRecordKey::decode(key)?;
    let decode = |bytes: &[u8]| {
        let (value, version) = TransactionRecordValue::decode(key.record_type(), bytes)?;
        let mut value = value.to_json(version);
        name_transaction_status(&mut value);
        Ok((value, version))
    };
    Ok((key.record_type(), key.to_json(0), value.map(decode).transpose()?))
}

/// Replaces the numeric transaction state with its name, as Kafka does since 4.4. An unknown state is printed as a quoted
/// number.
fn name_transaction_status(value: &mut Value) {
    if let Some(status) = value.get_mut("transactionStatus") {
        let index = status.as_u64().and_then(|number| usize::try_from(number).ok());
        let name = index.and_then(|index| TRANSACTION_STATES.get(index));
        *status = Value::String(name.map_or_else(|| status.to_string(), |name| (*name).to_owned()));
    }
}

/// Decodes a record of `__share_group_state`.
pub(crate) fn decode_share_state(key: &[u8], value: Option<&[u8]>) -> Result<DecodedRecord, DecodeError> {
    let key = ShareRecordKey::decode(key)?;
    let decode = |bytes: &[u8]| {
        let (value, version) = ShareRecordValue::decode(key.record_type(), bytes)?;
        Ok((value.to_json(version), version))
    };
    Ok((key.record_type(), key.to_json(0), value.map(decode).transpose()?))
}

const TRANSACTION_STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];
