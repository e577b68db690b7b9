//! Passes arbitrary bytes to the readers of Klamm's own tagged fields, and formats what they report.
//!
//! Checks that nothing panics, and that the queries and reports of an election are encoded without loss.

#![no_main]

use bytes::Bytes;
use klamm_client::{
    HealthReport, LoadQuery, LoadReport, MissingSegment, ReachabilityProbe, StorageReport, VoterProbe,
    read_software_version,
};
use klamm_metadata::{LogQuery, LogReport};
use klamm_mirror::{BrokerReport, SourceProbe};
use klamm_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
};
use klamm_server::{Activity, ClientList, GroupTelemetry};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let data = Bytes::copy_from_slice(data);
    let fields = Vec::from_iter(TAGS.map(|tag| (tag, data.clone())));
    read_request(&DescribeLogDirsRequest {
        unknown_tagged_fields: fields.clone(),
        ..Default::default()
    });
    read_response(&DescribeLogDirsResponse {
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

fn read_request(request: &DescribeLogDirsRequest) {
    let _ = LoadQuery::of(request);
    let _ = ReachabilityProbe::requested_broker(request);
    let _ = SourceProbe::requested(request);
    let _ = VoterProbe::requested_voter(request);
}

fn read_response(response: &DescribeLogDirsResponse) {
    let _ = Activity::from_response(response);
    let _ = BrokerReport::of(response);
    let _ = ClientList::from_response(response);
    let _ = GroupTelemetry::from_response(response);
    let _ = HealthReport::of(response).map(|report| report.problems());
    let _ = LoadReport::of(response);
    let _ = Vec::from_iter(MissingSegment::all_of(response).iter().map(ToString::to_string));
    let _ = (
        ReachabilityProbe::read_result(response),
        VoterProbe::read_result(response),
    );
    let _ = SourceProbe::of(response);
    let _ = (StorageReport::of(response), StorageReport::problems_of(response));
}

/// Includes every private tag.
const TAGS: std::ops::Range<u32> = 0x4b4c..0x4b80;
