//! Formats record keys and values as plain text, or as JSON for Kafka's internal topics.

use klamm_protocol::messages::consumer_protocol_assignment::ConsumerProtocolAssignment;
use klamm_protocol::messages::consumer_protocol_subscription::ConsumerProtocolSubscription;
use klamm_protocol::{DecodeError, Decoder, GroupRecordKey, GroupRecordValue, Json, Message, MetadataRecord};
use klamm_records::Record;
use klamm_remote_metadata::RemoteRecord;
use serde_json::{Value, json};

use crate::coordinator_record::{self, DecodedRecord};
use crate::failure::{Failure, bail, failure};
use crate::options::Options;

/// The format in which records are decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordDecoder {
    Plain { key: PlainDecoder, value: PlainDecoder },
    Metadata,
    Groups,
    Transactions,
    Share,
    RemoteLogMetadata,
}

/// The decoders for plain keys and values, which correspond to Kafka's `Decoder` classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PlainDecoder {
    Text,
    Integer,
    Long,
}

impl RecordDecoder {
    pub(super) fn from_options(options: &Options) -> Result<Self, Failure> {
        Ok(if options.has("offsets-decoder") {
            Self::Groups
        } else if options.has("transaction-log-decoder") {
            Self::Transactions
        } else if options.has("cluster-metadata-decoder") {
            Self::Metadata
        } else if options.has("remote-log-metadata-decoder") {
            Self::RemoteLogMetadata
        } else if options.has("share-group-state-decoder") {
            Self::Share
        } else {
            let class = |name: &str| PlainDecoder::from_class(options.value(name)?.unwrap_or("StringDecoder"));
            Self::Plain {
                key: class("key-decoder-class")?,
                value: class("value-decoder-class")?,
            }
        })
    }

    /// Returns the key and payload to print.
    pub(super) fn decode(self, record: &Record<'_>) -> Result<(Option<String>, Option<String>), Failure> {
        match self {
            Self::Plain { key, value } => Ok((
                record.key.map(|bytes| key.decode(bytes)),
                record.value.map(|bytes| value.decode(bytes)),
            )),
            Self::Metadata => Ok((None, Some(decode_metadata(record)))),
            Self::RemoteLogMetadata => Ok((None, Some(decode_remote_log_metadata(record)))),
            Self::Groups => decode_coordinator_record(record, decode_group),
            Self::Transactions => decode_coordinator_record(record, coordinator_record::decode_transaction),
            Self::Share => decode_coordinator_record(record, coordinator_record::decode_share_state),
        }
    }
}

impl PlainDecoder {
    fn from_class(class: &str) -> Result<Self, Failure> {
        match class.rsplit('.').next() {
            Some("StringDecoder") => Ok(Self::Text),
            Some("IntegerDecoder") => Ok(Self::Integer),
            Some("LongDecoder") => Ok(Self::Long),
            _ => Err(failure!("Failed to load decoder class {class}")),
        }
    }

    fn decode(self, bytes: &[u8]) -> String {
        let mut d = Decoder::new(bytes);
        let number = match self {
            Self::Text => return String::from_utf8_lossy(bytes).into_owned(),
            Self::Integer => d.i32().map(i64::from),
            Self::Long => d.i64(),
        };
        number.map_or_else(|error| error.to_string(), |number| number.to_string())
    }
}

fn decode_metadata(record: &Record<'_>) -> String {
    match MetadataRecord::decode(record.value.unwrap_or_default()) {
        Ok((message, version)) => {
            json!({"type": constant_name(message.name()), "version": version, "data": message.to_json(version)})
                .to_string()
        }
        Err(error) => format!("Error at {}, skipping. {error}", record.offset),
    }
}

fn decode_remote_log_metadata(record: &Record<'_>) -> String {
    match RemoteRecord::decode(record.value.unwrap_or_default()) {
        Ok(decoded) => decoded.to_string(),
        Err(error) => format!("Error at offset {}, skipping. {error}", record.offset),
    }
}

/// Converts a name like `TopicRecord` to `TOPIC_RECORD`.
fn constant_name(name: &str) -> String {
    let mut constant = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !constant.is_empty() {
            constant.push('_');
        }
        constant.push(c.to_ascii_uppercase());
    }
    constant
}

fn decode_coordinator_record(
    record: &Record<'_>,
    decode: impl Fn(&[u8], Option<&[u8]>) -> Result<DecodedRecord, DecodeError>,
) -> Result<(Option<String>, Option<String>), Failure> {
    let offset = record.offset;
    let Some(key) = record.key else {
        bail!("Failed to decode message at offset {offset} using the specified decoder (message had a missing key)");
    };
    Ok(match decode(key, record.value) {
        Ok((record_type, key, value)) => {
            let value = match value {
                Some((data, version)) => json!({"version": version.to_string(), "data": data}).to_string(),
                None => "<DELETE>".to_owned(),
            };
            (
                Some(json!({"type": record_type.to_string(), "data": key}).to_string()),
                Some(value),
            )
        }
        Err(DecodeError::Unknown { value, .. }) => (
            Some(format!("Unknown record type {value} at offset {offset}, skipping.")),
            None,
        ),
        Err(error) => (Some(format!("Error at offset {offset}, skipping. {error}")), None),
    })
}

fn decode_group(key: &[u8], value: Option<&[u8]>) -> Result<DecodedRecord, DecodeError> {
    let key = GroupRecordKey::decode(key)?;
    let value = value.map(|bytes| {
        let (value, version) = GroupRecordValue::decode(key.record_type(), bytes)?;
        let mut json = value.to_json(version);
        if let GroupRecordValue::GroupMetadata(group) = &value
            && group.protocol_type == "consumer"
        {
            for (i, member) in group.members.iter().enumerate() {
                embed_json::<ConsumerProtocolSubscription>(
                    &mut json["members"][i]["subscription"],
                    &member.subscription,
                );
                embed_json::<ConsumerProtocolAssignment>(&mut json["members"][i]["assignment"], &member.assignment);
            }
        }
        Ok((json, version))
    });
    Ok((key.record_type(), key.to_json(0), value.transpose()?))
}

/// Replaces `target` with the JSON form of the version-prefixed message in `bytes`. Leaves `target` unchanged if the
/// message cannot be decoded.
fn embed_json<M: Message + Json>(target: &mut Value, bytes: &[u8]) {
    let mut d = Decoder::new(bytes);
    if let Ok(version) = d.i16()
        && let Ok(message) = M::decode(&mut d, version)
    {
        *target = message.to_json(version);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_names_convert_to_java_constants() {
        let check = |name: &str, expected: &str| assert_eq!(constant_name(name), expected);
        check("TopicRecord", "TOPIC_RECORD");
        check("ProducerIdsRecord", "PRODUCER_IDS_RECORD");
        check("NoOpRecord", "NO_OP_RECORD");
    }

    #[test]
    fn plain_decoders_read_numbers() {
        assert_eq!(PlainDecoder::Long.decode(&7i64.to_be_bytes()), "7");
        assert_eq!(PlainDecoder::Integer.decode(&7i32.to_be_bytes()), "7");
        assert_eq!(
            PlainDecoder::from_class("org.apache.kafka.tools.api.LongDecoder").unwrap(),
            PlainDecoder::Long
        );
        assert!(PlainDecoder::from_class("x.Y").is_err());
    }
}
