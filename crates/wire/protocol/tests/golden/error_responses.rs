//! Tests that the error response for a whole request encodes in every version and contains the error.

use klamm_protocol::{Decoder, ErrorResponder, Json, Message, requests};
use klamm_types::ErrorCode;

use super::vectors;

/// Checks the error responses for `R`. `fragment` is the JSON fragment that shows the error.
fn check<R: ErrorResponder<Response: Json>>(vectors: &[vectors::Vector], fragment: &str) {
    let mut total = 0;
    let mut with_error = 0;
    for vector in vectors.iter().filter(|vector| vector.message.name == R::NAME) {
        let request = R::decode(&mut Decoder::new(&vector.bytes), vector.version).unwrap();
        let response = request.error_response(vector.version, ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
        let bytes = response.to_bytes(vector.version);
        assert!(bytes.is_ok(), "{vector}: {bytes:?}");
        let json = response.to_json(vector.version).to_string();
        total += 1;
        with_error += usize::from(json.contains(fragment));
    }
    // Require the error in only some of the responses, because the response to an empty request has no item that could
    // carry an error code.
    assert!(with_error > 0, "{}: none of {total}", R::NAME);
}

macro_rules! check_all {
    ($fragment:literal in $($api:ident)+) => {{
        let vectors = vectors::load();
        $(check::<requests::$api>(&vectors, $fragment);)+
    }};
}

#[test]
fn error_responses_encode_in_every_version() {
    check_all! { "\"errorCode\":31" in
        CreateTopics DeleteTopics CreatePartitions AlterConfigs IncrementalAlterConfigs ElectLeaders
        AlterPartitionReassignments ListPartitionReassignments OffsetCommit TxnOffsetCommit Metadata
        DescribeTopicPartitions DescribeConfigs ConsumerGroupDescribe DescribeGroups DeleteGroups Vote BeginQuorumEpoch
        EndQuorumEpoch Fetch FetchSnapshot DescribeQuorum UpdateFeatures AlterPartition Envelope BrokerRegistration
        BrokerHeartbeat UnregisterBroker UnregisterController AllocateProducerIds ControllerRegistration
        AssignReplicasToDirs AddRaftVoter RemoveRaftVoter UpdateRaftVoter DescribeLogDirs ListConfigResources
        AlterReplicaLogDirs CreateAcls DeleteAcls DescribeAcls
        AlterClientQuotas DescribeClientQuotas
    }
}

#[test]
fn share_group_state_error_responses_include_a_message() {
    check_all! { "\"errorCode\":31,\"errorMessage\":\"Cluster authorization failed.\"" in
        InitializeShareGroupState ReadShareGroupState WriteShareGroupState DeleteShareGroupState ReadShareGroupStateSummary
    }
}

/// The Java client replaces a null message with that of the error code, but reports an empty one as it is.
#[test]
fn error_responses_have_no_empty_message() {
    check_all! { "\"errorCode\":31,\"errorMessage\":null" in
        CreateTopics CreatePartitions AlterConfigs IncrementalAlterConfigs ElectLeaders DescribeConfigs
        AlterPartitionReassignments ListPartitionReassignments DescribeQuorum UpdateFeatures UnregisterBroker
        UnregisterController AddRaftVoter RemoveRaftVoter CreateAcls DeleteAcls DescribeAcls AlterClientQuotas
        DescribeClientQuotas AlterUserScramCredentials DescribeUserScramCredentials
    }
}
