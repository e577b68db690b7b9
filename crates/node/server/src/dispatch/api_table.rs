//! A table: every Kafka API, and how this node handles it.
//!
//! A row has the API's name and, for each listener type that offers it, the required permission and the handler. Brokers
//! may forward `forwardable` APIs to the active controller. ApiVersions, dispatch, authorization checks and docs/apis.md
//! are all derived from this table; the versions come from the API's schema. No match has a `_` arm, so an API key
//! without a row does not compile.
//!
//! Permission: none (`anyone`); an operation on the `cluster(…)`, checked before the body is decoded; or `in_handler`,
//! checked for each topic, group, transactional ID or config resource.
//!
//! Handler: a function that returns the response `now` or `later`, that `replies` by itself, or that borrows from the
//! `frame`; the active controller (`forwarded`); the controller's state machine (`decide`); or the Raft node (`quorum`).
//! A `listing` is like `later`, but a compute thread encodes its response if that is large.
//!
//! ```compile_fail,E0004
//! #[macro_use]
//! #[path = "../lib.rs"]
//! mod server;
//! use server::*;
//! # use std::sync::Arc;
//! # use klamm_quorum::RequestOrigin;
//! # use klamm_protocol::{ApiKey, requests};
//! # use audit::Decider;
//! # use authorization::*;
//! # use controller::*;
//! # use dispatch::{api_table::{Permission, Row}, invoke};
//! # use request::*;
//! # use session::Session;
//!
//! apis! {
//!     on brokers { Metadata [in_handler now metadata] }
//!     on controllers { Vote [cluster(ClusterAction) quorum vote] }
//!     on both { ApiVersions [anyone now api_versions] [anyone now api_versions::on_controller] }
//!     forwardable { CreateTopics [forwarded] [in_handler decide] }
//! }
//! # fn main() {}
//! ```

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use klamm_protocol::{ApiKey, requests};
use klamm_quorum::RequestOrigin;

use super::invoke;
use crate::audit::Decider;
use crate::authorization::Operation;
use crate::controller::{AuthorizedRequest, ControllerNode};
use crate::handlers;
use crate::request::{Call, ClusterGate, HandlerOutcome, OpenGate, Origin, RequestError, ResponseBuffer};
use crate::session::Session;

/// The table entry for one API.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    /// Whether brokers may forward requests of this API to the active controller in an envelope (`forwardable` in Kafka).
    pub(crate) is_forwardable: bool,
    /// The permission that the API requires on brokers, or `None` if brokers do not offer the API.
    pub(crate) on_brokers: Option<Permission>,
    pub(crate) on_controllers: Option<Permission>,
}

impl Row {
    pub(crate) const fn new(
        is_forwardable: bool,
        on_brokers: Option<Permission>,
        on_controllers: Option<Permission>,
    ) -> Self {
        Self {
            is_forwardable,
            on_brokers,
            on_controllers,
        }
    }
}

/// The permission that an API requires, and where it is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    Anyone,
    /// The client must be authorized for the given operation on the cluster resource.
    Cluster(Operation),
    /// The handler authorizes each topic, group or transactional ID.
    InHandler,
    /// The active controller authorizes the request.
    AtController,
}

/// Converts a row's permission keyword to an `Option<Permission>`.
macro_rules! permission {
    (absent) => {
        None
    };
    (anyone $($handler:tt)+) => {
        Some(Permission::Anyone)
    };
    (cluster($operation:ident) $($handler:tt)+) => {
        Some(Permission::Cluster(Operation::$operation))
    };
    (in_handler $($handler:tt)+) => {
        Some(Permission::InHandler)
    };
    (forwarded) => {
        Some(Permission::AtController)
    };
}

/// Expands a handler's short name to its path. For example, `metadata` expands to `handlers::metadata::handle`.
macro_rules! handler {
    ($module:ident) => {
        handlers::$module::handle
    };
    ($module:ident::$function:ident) => {
        handlers::$module::$function
    };
}

/// Expands to an API's match arm on a broker. A `cluster(…)` handler receives proof of authorization.
macro_rules! on_broker {
    ($api:ident $session:ident $body:ident $out:ident; absent) => { $session.call.not_offered() };
    ($api:ident $session:ident $body:ident $out:ident; forwarded) => {
        $session.broker.forwarder.handle::<requests::$api>($session.call, $body)
    };
    ($api:ident $session:ident $body:ident $out:ident; cluster($operation:ident) now $($handler:tt)+) => {
        invoke::run_sync($session.call, ClusterGate(Operation::$operation), $body, $out, |access, request| {
            handler!($($handler)+)($session, access, request)
        })
    };
    ($api:ident $session:ident $body:ident $out:ident; cluster($operation:ident) later $($handler:tt)+) => {
        invoke::run_async($session.call, ClusterGate(Operation::$operation), $body, $out, |access, request| {
            handler!($($handler)+)($session, access, request)
        })
    };
    ($api:ident $session:ident $body:ident $out:ident; cluster($operation:ident) listing $($handler:tt)+) => {
        invoke::run_listing($session, ClusterGate(Operation::$operation), $body, $out, |access, request| {
            handler!($($handler)+)($session, access, request)
        })
    };
    ($api:ident $session:ident $body:ident $out:ident; $permission:ident listing $($handler:tt)+) => {
        invoke::run_listing($session, OpenGate, $body, $out, |(), request| handler!($($handler)+)($session, request))
    };
    ($api:ident $session:ident $body:ident $out:ident; $permission:ident frame $($handler:tt)+) => {
        handler!($($handler)+)($session, $body, $out)
    };
    ($api:ident $session:ident $body:ident $out:ident; $permission:ident now $($handler:tt)+) => {
        invoke::run_sync($session.call, OpenGate, $body, $out, |(), request| handler!($($handler)+)($session, request))
    };
    ($api:ident $session:ident $body:ident $out:ident; $permission:ident later $($handler:tt)+) => {
        invoke::run_async($session.call, OpenGate, $body, $out, |(), request| handler!($($handler)+)($session, request))
    };
    ($api:ident $session:ident $body:ident $out:ident; $permission:ident replies $($handler:tt)+) => {
        invoke::run_handler($session.call, OpenGate, $body, $out, |(), request, out| handler!($($handler)+)($session, request, out))
    };
}

/// Expands to an API's match arm on a controller. `cluster(…)` yields the proof that the state machine requires.
macro_rules! on_controller {
    ($api:ident $node:ident $origin:ident $call:ident $body:ident $out:ident; absent) => {
        $call.not_offered()
    };
    ($api:ident $node:ident $origin:ident $call:ident $body:ident $out:ident;
     cluster($operation:ident) decide) => {
        invoke::run_handler($call, ClusterGate(Operation::$operation), $body, $out, |access, request: requests::$api, _| {
            Ok($node.decide($call, $origin, AuthorizedRequest::with(&access, request)))
        })
    };
    ($api:ident $node:ident $origin:ident $call:ident $body:ident $out:ident;
     cluster($operation:ident) replies $($handler:tt)+) => {
        invoke::run_handler($call, ClusterGate(Operation::$operation), $body, $out, |access, request, _| {
            Ok(handler!($($handler)+)($node, $call, $origin, access, request))
        })
    };
    ($api:ident $node:ident $origin:ident $call:ident $body:ident $out:ident;
     cluster($operation:ident) quorum $method:ident) => {{
        let quorum = $node.quorum.clone();
        let listener = $call.client.listener.clone();
        let via = RequestOrigin { listener, version: $call.version };
        invoke::run_async($call, ClusterGate(Operation::$operation), $body, $out, |_, request| async move {
            quorum.$method(&via, request).await
        })
    }};
    ($api:ident $node:ident $origin:ident $call:ident $body:ident $out:ident; in_handler decide) => {
        invoke::run_handler($call, OpenGate, $body, $out, |(), request: requests::$api, _| {
            Ok($node.decide_per_resource($call, $origin, request))
        })
    };
    ($api:ident $node:ident $origin:ident $call:ident $body:ident $out:ident; $permission:ident frame $($handler:tt)+) => {
        handler!($($handler)+)($node, $call, $body, $out)
    };
    ($api:ident $node:ident $origin:ident $call:ident $body:ident $out:ident; $permission:ident now $($handler:tt)+) => {
        invoke::run_sync($call, OpenGate, $body, $out, |(), request| handler!($($handler)+)($node, $call, request))
    };
    ($api:ident $node:ident $origin:ident $call:ident $body:ident $out:ident; $permission:ident replies $($handler:tt)+) => {
        invoke::run_handler($call, OpenGate, $body, $out, |(), request, _| {
            Ok(handler!($($handler)+)($node, $call, $origin, request))
        })
    };
}

/// Generates the table and both dispatch functions.
macro_rules! apis {
    (
        on brokers { $($broker_api:ident [$($broker:tt)+])+ }
        on controllers { $($controller_api:ident [$($controller:tt)+])+ }
        on both { $($shared_api:ident [$($both_broker:tt)+] [$($both_controller:tt)+])+ }
        forwardable { $($forwardable:ident [$($forwarder:tt)+] [$($deciding:tt)+])+ }
    ) => {
        pub(crate) const fn row(api: ApiKey) -> Row {
            match api {
                $(ApiKey::$broker_api => Row::new(false, permission!($($broker)+), None),)+
                $(ApiKey::$controller_api => Row::new(false, None, permission!($($controller)+)),)+
                $(ApiKey::$shared_api => Row::new(false, permission!($($both_broker)+), permission!($($both_controller)+)),)+
                $(ApiKey::$forwardable => Row::new(true, permission!($($forwarder)+), permission!($($deciding)+)),)+
            }
        }

        /// Runs the broker handler of a request.
        fn route_on_broker(
            session: &Session<'_>,
            body: &mut [u8],
            out: &mut ResponseBuffer,
        ) -> Result<HandlerOutcome, RequestError> {
            match session.call.api {
                $(ApiKey::$broker_api => on_broker!($broker_api session body out; $($broker)+),)+
                $(ApiKey::$shared_api => on_broker!($shared_api session body out; $($both_broker)+),)+
                $(ApiKey::$forwardable => on_broker!($forwardable session body out; $($forwarder)+),)+
                $(ApiKey::$controller_api)|+ => session.call.not_offered(),
            }
        }

        /// Runs the controller handler of a request.
        fn route_on_controller(
            node: &Arc<ControllerNode>,
            origin: Origin,
            call: Call<'_>,
            body: &[u8],
            out: &mut ResponseBuffer,
        ) -> Result<HandlerOutcome, RequestError> {
            match call.api {
                $(ApiKey::$controller_api => on_controller!($controller_api node origin call body out; $($controller)+),)+
                $(ApiKey::$shared_api => on_controller!($shared_api node origin call body out; $($both_controller)+),)+
                $(ApiKey::$forwardable => on_controller!($forwardable node origin call body out; $($deciding)+),)+
                $(ApiKey::$broker_api)|+ => call.not_offered(),
            }
        }
    };
}

apis! {
    on brokers {
        Produce                 [in_handler frame produce]
        ListOffsets             [in_handler frame list_offsets]
        Metadata                [in_handler now metadata]
        OffsetCommit            [in_handler replies offset_commit]
        OffsetFetch             [in_handler listing offset_fetch]
        FindCoordinator         [in_handler now find_coordinator]
        JoinGroup               [in_handler replies join_group]
        Heartbeat               [in_handler replies heartbeat]
        LeaveGroup              [in_handler later leave_group]
        SyncGroup               [in_handler later sync_group]
        DescribeGroups          [in_handler listing describe_groups]
        ListGroups              [in_handler listing list_groups]
        DeleteRecords           [in_handler later delete_records]
        InitProducerId          [in_handler later init_producer_id]
        AddPartitionsToTxn      [in_handler later add_partitions_to_txn]
        AddOffsetsToTxn         [in_handler later add_offsets_to_txn]
        EndTxn                  [in_handler later end_txn]
        WriteTxnMarkers         [cluster(ClusterAction) later write_txn_markers]
        TxnOffsetCommit         [in_handler later txn_offset_commit]
        OffsetForLeaderEpoch    [in_handler now offset_for_leader_epoch]
        AlterReplicaLogDirs     [cluster(Alter) later alter_replica_log_dirs]
        DescribeLogDirs         [cluster(Describe) listing describe_log_dirs]
        DeleteGroups            [in_handler later delete_groups]
        OffsetDelete            [in_handler later offset_delete]
        DescribeProducers       [in_handler later describe_producers]
        DescribeTransactions    [in_handler listing describe_transactions]
        ListTransactions        [in_handler listing list_transactions]
        ConsumerGroupHeartbeat  [in_handler replies consumer_group_heartbeat]
        ConsumerGroupDescribe   [in_handler listing consumer_group_describe]
        ShareGroupHeartbeat     [in_handler replies share_group_heartbeat]
        ShareGroupDescribe      [in_handler listing share_group_describe]
        ShareFetch              [in_handler frame share_fetch]
        ShareAcknowledge        [in_handler later share_acknowledge]
        DescribeShareGroupOffsets   [in_handler listing share_group_offsets::describe]
        AlterShareGroupOffsets      [in_handler later share_group_offsets::alter]
        DeleteShareGroupOffsets     [in_handler later share_group_offsets::delete]
        StreamsGroupHeartbeat   [in_handler later streams_group_heartbeat]
        StreamsGroupDescribe    [in_handler listing streams_group_describe]
        StreamsGroupTopologyDescriptionUpdate [in_handler replies streams_group_topology_description_update]
        InitializeShareGroupState   [cluster(ClusterAction) later share_group_state::initialize]
        ReadShareGroupState         [cluster(ClusterAction) later share_group_state::read]
        WriteShareGroupState        [cluster(ClusterAction) later share_group_state::write]
        DeleteShareGroupState       [cluster(ClusterAction) later share_group_state::delete]
        ReadShareGroupStateSummary  [cluster(ClusterAction) later share_group_state::summarize]
        ListConfigResources     [cluster(DescribeConfigs) now list_config_resources]
        DescribeTopicPartitions [in_handler now describe_topic_partitions]
        DescribeClientQuotas    [cluster(DescribeConfigs) now describe_client_quotas]
        GetTelemetrySubscriptions [anyone replies get_telemetry_subscriptions]
        PushTelemetry           [anyone replies push_telemetry]
    }
    on controllers {
        Vote                   [cluster(ClusterAction) quorum vote]
        BeginQuorumEpoch       [cluster(ClusterAction) replies begin_quorum_epoch]
        EndQuorumEpoch         [cluster(ClusterAction) quorum end_quorum_epoch]
        AlterPartition         [cluster(ClusterAction) decide]
        Envelope               [cluster(ClusterAction) replies envelope]
        FetchSnapshot          [cluster(ClusterAction) quorum fetch_snapshot]
        BrokerRegistration     [cluster(ClusterAction) decide]
        BrokerHeartbeat        [cluster(ClusterAction) replies broker_heartbeat]
        ControllerRegistration [cluster(ClusterAction) decide]
        AssignReplicasToDirs   [cluster(ClusterAction) decide]
        UpdateRaftVoter        [cluster(ClusterAction) quorum update_raft_voter]
    }
    on both {
        Fetch           [in_handler frame fetch]          [cluster(ClusterAction) replies fetch_metadata_log]
        ApiVersions     [anyone now api_versions]         [anyone now api_versions::on_controller]
        DescribeConfigs [in_handler frame describe_configs] [in_handler frame describe_configs::on_controller]
        DescribeAcls    [cluster(Describe) now describe_acls] [cluster(Describe) replies describe_acls::on_controller]
        DescribeCluster [anyone now describe_cluster]     [cluster(Alter) replies describe_cluster::on_controller]
        SaslHandshake   [anyone now sasl_handshake]       [anyone now sasl_handshake::on_controller]
        SaslAuthenticate [anyone now sasl_authenticate]   [anyone now sasl_authenticate::on_controller]
        DescribeDelegationToken [in_handler now describe_delegation_token]
                                [anyone now describe_delegation_token::on_controller]
        DescribeUserScramCredentials [cluster(Describe) now describe_user_scram_credentials]
                                     [anyone now describe_user_scram_credentials::on_controller]
    }
    forwardable {
        CreateTopics                [forwarded] [in_handler decide]
        DeleteTopics                [forwarded] [in_handler decide]
        CreateAcls                  [forwarded] [cluster(Alter) replies alter_acls::create]
        DeleteAcls                  [forwarded] [cluster(Alter) replies alter_acls::delete]
        AlterConfigs                [in_handler replies alter_configs::legacy] [in_handler decide]
        CreatePartitions            [forwarded] [in_handler decide]
        CreateDelegationToken       [in_handler frame alter_delegation_tokens::create]
                                    [in_handler replies alter_delegation_tokens::create_on_controller]
        RenewDelegationToken        [in_handler frame alter_delegation_tokens::renew]
                                    [in_handler replies alter_delegation_tokens::renew_on_controller]
        ExpireDelegationToken       [in_handler frame alter_delegation_tokens::expire]
                                    [in_handler replies alter_delegation_tokens::expire_on_controller]
        ElectLeaders                [forwarded] [cluster(Alter) decide]
        IncrementalAlterConfigs     [in_handler replies alter_configs::incremental]
                                    [in_handler replies alter_configs::log_levels]
        AlterPartitionReassignments [forwarded] [cluster(Alter) decide]
        ListPartitionReassignments  [forwarded] [cluster(Describe) decide]
        AlterClientQuotas           [forwarded] [cluster(AlterConfigs) replies alter_client_quotas]
        AlterUserScramCredentials   [forwarded] [cluster(Alter) decide]
        DescribeQuorum              [forwarded] [cluster(Describe) replies describe_quorum]
        UpdateFeatures              [forwarded] [cluster(Alter) replies update_features]
        UnregisterBroker            [forwarded] [cluster(Alter) decide]
        AllocateProducerIds         [absent]    [cluster(ClusterAction) decide]
        AddRaftVoter                [forwarded] [cluster(Alter) replies raft_voters::add]
        RemoveRaftVoter             [forwarded] [cluster(Alter) replies raft_voters::remove]
        UnregisterController        [forwarded] [cluster(Alter) decide]
    }
}

/// Runs a broker handler and audits the changes that it makes. Changes that are forwarded to the controller are audited by
/// the controller.
pub(crate) fn dispatch_to_broker(
    session: &Session<'_>,
    body: &mut [u8],
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let decider = if row(session.call.api).is_forwardable {
        Decider::Controller
    } else {
        Decider::ThisNode
    };
    let audited = session.call.start_audit(&session.broker.audit, body, decider);
    let start = out.size();
    let outcome = route_on_broker(session, body, out)?;
    Ok(outcome.audit(audited, out.since(start)))
}

/// Runs a controller handler and audits its changes.
pub(crate) fn dispatch_to_controller(
    node: &Arc<ControllerNode>,
    origin: Origin,
    call: Call<'_>,
    body: &[u8],
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let audited = call.start_audit(&node.audit, body, Decider::ThisNode);
    let start = out.size();
    let outcome = route_on_controller(node, origin, call, body, out)?;
    Ok(outcome.audit(audited, out.since(start)))
}

/// Returns whether brokers support this version of an API.
pub(crate) fn broker_supports(api: ApiKey, version: i16) -> bool {
    row(api).on_brokers.is_some() && is_served(api, version)
}

/// Returns whether controllers support this version of an API.
pub(crate) fn controller_supports(api: ApiKey, version: i16) -> bool {
    row(api).on_controllers.is_some() && is_served(api, version)
}

/// Returns the API versions that a broker advertises in ApiVersions. Once the active controller's versions are known, a
/// forwardable API is limited to the versions that the controller also supports. `controller` maps each API key to the
/// controller's lowest and highest version. As in Kafka, the client telemetry APIs are advertised only if the broker exports
/// telemetry.
pub(crate) fn offered_by_brokers(
    controller: Option<&BTreeMap<i16, (i16, i16)>>,
    has_telemetry: bool,
) -> impl Iterator<Item = (ApiKey, RangeInclusive<i16>)> {
    let is_enabled =
        move |api| has_telemetry || !matches!(api, ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry);
    let offered = ApiKey::ALL
        .into_iter()
        .filter(move |api| row(*api).on_brokers.is_some() && is_enabled(*api));
    offered.filter_map(move |api| {
        let own = api.advertised_versions(false)?;
        let Some(controller) = controller.filter(|_| row(api).is_forwardable) else {
            return Some((api, own));
        };
        let (min, max) = controller.get(&(api as i16))?;
        let min = *own.start().max(min);
        let max = *own.end().min(max);
        (min <= max).then_some((api, min..=max))
    })
}

/// Returns the versions that a controller advertises in ApiVersions.
pub(crate) fn offered_by_controllers() -> impl Iterator<Item = (ApiKey, RangeInclusive<i16>)> {
    let offered = ApiKey::ALL.into_iter().filter(|api| row(*api).on_controllers.is_some());
    offered.filter_map(|api| Some((api, api.advertised_versions(false)?)))
}

/// Returns whether a version is served. Produce is advertised from 0 for old clients, but served only from 3 (KIP-896).
fn is_served(api: ApiKey, version: i16) -> bool {
    api.supports(version)
        && api
            .advertised_versions(false)
            .is_some_and(|offered| offered.contains(&version))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Maps each API key to its lowest and highest advertised version.
    type Offer = BTreeMap<i16, (i16, i16)>;

    /// Returns the versions that a broker or controller of Apache Kafka 4.4.0 advertises.
    fn offered_by_kafka(listener: &str) -> Offer {
        let rows = include_str!("../../../../wire/protocol/tests/golden/api-versions.tsv").lines();
        let rows = rows.map(|line| line.split('\t').collect::<Vec<_>>());
        let number = |text: &str| text.parse().unwrap();
        rows.filter(|row| row[0] == "4.4.0" && row[1] == listener)
            .map(|row| (number(row[2]), (number(row[4]), number(row[5]))))
            .collect()
    }

    #[test]
    fn advertised_versions_match_kafka_on_each_listener() {
        let check = |ours: &mut dyn Iterator<Item = (ApiKey, RangeInclusive<i16>)>, listener: &str| {
            let kafka_versions = offered_by_kafka(listener);
            for (api, versions) in ours {
                let versions = Some((*versions.start(), *versions.end()));
                assert_eq!(
                    kafka_versions.get(&(api as i16)).copied(),
                    versions,
                    "{api} on a {listener}"
                );
            }
        };
        check(&mut offered_by_brokers(None, false), "broker");
        check(&mut offered_by_controllers(), "controller");
        assert_eq!(offered_by_controllers().count(), offered_by_kafka("controller").len());
    }

    #[test]
    fn inter_node_apis_require_cluster_action() {
        for api in [
            ApiKey::Envelope,
            ApiKey::Fetch,
            ApiKey::Vote,
            ApiKey::BrokerRegistration,
            ApiKey::AlterPartition,
        ] {
            assert_eq!(
                row(api).on_controllers,
                Some(Permission::Cluster(Operation::ClusterAction)),
                "{api}"
            );
        }
    }

    #[test]
    fn forwarded_apis_are_limited_to_the_controllers_versions() {
        let check = |controller: Option<&BTreeMap<i16, (i16, i16)>>, api: ApiKey, expected: Option<(i16, i16)>| {
            let found = offered_by_brokers(controller, false).find(|(offered, _)| *offered == api);
            let found = found.map(|(_, versions)| (*versions.start(), *versions.end()));
            assert_eq!(found, expected, "{api}");
        };
        let older = BTreeMap::from([
            (ApiKey::CreateTopics as i16, (1, 5)),
            (ApiKey::UpdateFeatures as i16, (90, 99)),
            (ApiKey::DescribeConfigs as i16, (1, 2)),
        ]);
        check(Some(&older), ApiKey::CreateTopics, Some((2, 5)));
        check(Some(&older), ApiKey::UpdateFeatures, None);
        check(Some(&older), ApiKey::DeleteTopics, None);
        // The broker handles this API itself, so the controller's versions do not matter.
        check(Some(&older), ApiKey::DescribeConfigs, Some((1, 4)));
        check(None, ApiKey::CreateTopics, Some((2, 7)));
        check(None, ApiKey::DeleteTopics, Some((1, 6)));
    }
}
