//! Formats records of Kafka's internal topics like `CoordinatorRecordMessageFormatter` and its subclasses: one JSON
//! object per record, without a trailing newline. A formatter skips record types that it does not handle.

use std::io::{self, Write};

use klamm_client::ConsumedRecord;
use klamm_protocol::{DecodeError, GroupRecordKey, GroupRecordValue};
use serde_json::json;

use crate::coordinator_record::{self, DecodedRecord};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InternalFormatter {
    /// Formats the records of `__consumer_offsets` that have one of the given record types.
    Groups(&'static [i16]),
    Transactions,
    ShareState,
}

impl InternalFormatter {
    /// Finds a formatter by its simple class name, which also matches the inner classes used before Kafka 4.0.
    pub(crate) fn from_class(class: &str) -> Option<Self> {
        Some(match class.rsplit(['.', '$']).next()? {
            "OffsetsMessageFormatter" => Self::Groups(&[0, 1]),
            "GroupMetadataMessageFormatter" => Self::Groups(&[2]),
            "ShareGroupMessageFormatter" => Self::Groups(&[10, 11, 12, 13, 14, 15]),
            "TransactionLogMessageFormatter" => Self::Transactions,
            "ShareGroupStateMessageFormatter" => Self::ShareState,
            _ => return None,
        })
    }

    pub(crate) fn write(self, record: &ConsumedRecord, out: &mut dyn Write) -> io::Result<()> {
        let Some(key) = &record.key else { return Ok(()) };
        let (record_type, key, value) = match self.decode(key, record.value.as_deref()) {
            Ok(Some(decoded)) => decoded,
            Ok(None) | Err(DecodeError::Unknown { .. }) => return Ok(()),
            Err(error) => {
                let offset = record.offset;
                let text = format!("Could not read record at offset {offset} due to: {error}");
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
        };
        let value = value.map(|(data, version)| json!({"version": version, "data": data}));
        let formatted = json!({"key": {"type": record_type, "data": key}, "value": value});
        write!(out, "{formatted}")
    }

    fn decode(self, key: &[u8], value: Option<&[u8]>) -> Result<Option<DecodedRecord>, DecodeError> {
        Ok(Some(match self {
            Self::Groups(types) => {
                let key = GroupRecordKey::decode(key)?;
                let record_type = key.record_type();
                if !types.contains(&record_type) {
                    return Ok(None);
                }
                let value = value
                    .map(|bytes| GroupRecordValue::decode(record_type, bytes))
                    .transpose()?;
                let value = value.map(|(value, version)| (value.to_json(version), version));
                (record_type, key.to_json(0), value)
            }
            Self::Transactions => coordinator_record::decode_transaction(key, value)?,
            Self::ShareState => coordinator_record::decode_share_state(key, value)?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn format_record(class: &str, key: Option<&str>, value: Option<&str>) -> Result<String, String> {
        let bytes = |hex: &str| Bytes::from(const_hex::decode(hex).unwrap());
        let record = crate::testing::record("__consumer_offsets", 0, 7, key.map(bytes), value.map(bytes));
        let mut out = Vec::new();
        let written = InternalFormatter::from_class(class).unwrap().write(&record, &mut out);
        written
            .map(|()| String::from_utf8(out).unwrap())
            .map_err(|e| e.to_string())
    }

    const OFFSET_KEY: &str = "0001000873696d706c652d3100086576656e74732d3100000001";

    const SHARE_UPDATE: &str =
        "00000000000000000000000000000000000002000000000000000000000000000000630000010001000400000000";
    const GROUP: &str = "00030008636f6e73756d6572000000010012636f6f70657261746976652d737469636b7900286b676f2d3031366235623762\
     2d366338652d343531612d386337332d323531643739333264366338000001a1fd5bb7d50000000100286b676f2d30313662\
     356237622d366338652d343531612d386337332d323531643739333264366338ffff00036b676f000a2f3132372e302e302e\
     310000ea600000afc80000002200030000000100086576656e74732d31000000040000000000000000ffffffffffff000000\
     2800000000000100086576656e74732d310000000400000000000000010000000200000003ffffffff";

    /// Tests that records from a real cluster are formatted as the console consumer of Apache Kafka 4.4.0 printed them.
    #[test]
    fn output_matches_kafka() {
        let check = |class: &str, key: &str, value: Option<&str>, expected: &str| {
            assert_eq!(
                format_record(class, Some(key), value).as_deref(),
                Ok(expected),
                "{class}"
            );
        };
        let offset = "0004000000000000002affffffff01000001a1fd5bc41c0100101697f82a038f4863ba6a04232990ed6f";
        let formatted = r#"{"key":{"type":1,"data":{"group":"simple-1","topic":"events-1","partition":1}},"value":{"version":4,"data":{"offset":42,"leaderEpoch":-1,"metadata":"","commitTimestamp":1795252012060,"topicId":"Fpf4KgOPSGO6agQjKZDtbw"}}}"#;
        check(
            "org.apache.kafka.tools.consumer.OffsetsMessageFormatter",
            OFFSET_KEY,
            Some(offset),
            formatted,
        );
        let old = "kafka.coordinator.group.GroupMetadataManager$OffsetsMessageFormatter";
        check(old, OFFSET_KEY, Some(offset), formatted);
        check(
            "org.apache.kafka.tools.consumer.GroupMetadataMessageFormatter",
            "0002001162696c6c696e672d636c61737369632d31",
            Some(GROUP),
            r#"{"key":{"type":2,"data":{"group":"billing-classic-1"}},"value":{"version":3,"data":{"protocolType":"consumer","generation":1,"protocol":"cooperative-sticky","leader":"kgo-016b5b7b-6c8e-451a-8c73-251d7932d6c8","currentStateTimestamp":1795252008917,"members":[{"memberId":"kgo-016b5b7b-6c8e-451a-8c73-251d7932d6c8","groupInstanceId":null,"clientId":"kgo","clientHost":"/127.0.0.1","rebalanceTimeout":60000,"sessionTimeout":45000,"subscription":"AAMAAAABAAhldmVudHMtMQAAAAQAAAAAAAAAAP///////w==","assignment":"AAAAAAABAAhldmVudHMtMQAAAAQAAAAAAAAAAQAAAAIAAAAD/////w=="}]}}}"#,
        );
        let deleted = r#"{"key":{"type":1,"data":{"group":"simple-1","topic":"events-1","partition":1}},"value":null}"#;
        check(old, OFFSET_KEY, None, deleted);
        check(
            "org.apache.kafka.tools.consumer.ShareGroupMessageFormatter",
            "000b0009776f726b6572732d31",
            Some("000000000006000000000000000000"),
            r#"{"key":{"type":11,"data":{"groupId":"workers-1"}},"value":{"version":0,"data":{"epoch":6,"metadataHash":0}}}"#,
        );
        check(
            "org.apache.kafka.tools.consumer.TransactionLogMessageFormatter",
            "0000000874656c6c65722d31",
            Some(
                "00010000000000000007000000009c4001020b7061796d656e74732d31020000000000000001a1fd5ba897000001a1fd5ba8\
                 97020008000000000000000702020002",
            ),
            r#"{"key":{"type":0,"data":{"transactionalId":"teller-1"}},"value":{"version":1,"data":{"producerId":7,"previousProducerId":7,"producerEpoch":0,"transactionTimeoutMs":40000,"transactionStatus":"Ongoing","transactionPartitions":[{"topic":"payments-1","partitionIds":[0]}],"transactionLastUpdateTimestampMs":1795252005015,"transactionStartTimestampMs":1795252005015,"clientTransactionVersion":2}}}"#,
        );
        check(
            "org.apache.kafka.tools.consumer.group.share.ShareGroupStateMessageFormatter",
            "00010009776f726b6572732d3122f73be0d427469b9faf8f9fe612d16300000002",
            Some(SHARE_UPDATE),
            r#"{"key":{"type":1,"data":{"groupId":"workers-1","topicId":"Ivc74NQnRpufr4-f5hLRYw","partition":2}},"value":{"version":0,"data":{"snapshotEpoch":0,"leaderEpoch":0,"startOffset":0,"deliveryCompleteCount":0,"stateBatches":[{"firstOffset":0,"lastOffset":99,"deliveryState":0,"deliveryCount":1}]}}}"#,
        );
    }

    #[test]
    fn other_records_are_skipped_and_corrupt_ones_are_reported() {
        let class = "GroupMetadataMessageFormatter";
        assert_eq!(format_record(class, Some(OFFSET_KEY), None).as_deref(), Ok(""));
        assert_eq!(format_record(class, None, None).as_deref(), Ok(""));
        // A record of an unknown type is skipped.
        assert_eq!(format_record(class, Some("7fff"), None).as_deref(), Ok(""));
        let error = format_record("OffsetsMessageFormatter", Some("00010008"), None).unwrap_err();
        assert!(
            error.starts_with("Could not read record at offset 7 due to: "),
            "{error}"
        );
    }
}
