//! Passes arbitrary bytes to the readers of Klamm's own tagged fields, and formats what they report.
//!
//! Checks that nothing panics, and that the queries and reports of an election are encoded without loss.

#![no_main]

use bytes::Bytes;
use klamm_channels::{BrokerQuery, BrokerQueryResponse};
use klamm_client::{ReachabilityProbe, read_software_version};
use klamm_metadata::{LogQuery, LogReport};
use klamm_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let data = Bytes::copy_from_slice(data);
    let fields = Vec::from_iter(TAGS.map(|tag| (tag, data.clone())));
    let _ = BrokerQuery::from_request(&DescribeLogDirsRequest {
        unknown_tagged_fields: fields.clone(),
        ..Default::default()
    });
    read_response(DescribeLogDirsResponse {
        unknown_tagged_fields: fields.clone(),
        ..Default::default()
    });
    let _ = read_software_version(&ApiVersionsResponse {
        unknown_tagged_fields: fields.clone(),
        ..Default::default()
    });
    let _ = ReachabilityProbe::response_padding(&ApiVersionsRequest {
        unknown_tagged_fields: fields.clone(),
        ..Default::default()
    });

    let queries = LogQuery::read_all(&fields);
    assert_eq!(LogQuery::read_all(&[LogQuery::to_tagged_field(&queries)]), queries);
    let reports = LogReport::read_all(&fields).unwrap();
    assert_eq!(
        LogReport::read_all(&[LogReport::to_tagged_field(&reports)]).unwrap(),
        reports
    );
    let logs = Vec::from_iter(reports.iter().filter_map(|report| report.log.as_ref()));
    for pair in logs.windows(2) {
        let _ = (
            pair[0].shared_end(pair[1]),
            pair[0].contains(pair[1]),
            pair[0].to_string(),
        );
    }
});

fn read_response(response: DescribeLogDirsResponse) {
    let Ok(response) = BrokerQueryResponse::from_response(response) else {
        return;
    };
    let _ = response.health.map(|report| report.problems());
    let missing = response.storage.iter().flat_map(|report| &report.missing_segments);
    let _ = Vec::from_iter(missing.map(ToString::to_string));
}

/// Includes every private tag.
const TAGS: std::ops::Range<u32> = 0x4b4c..0x4b90;
