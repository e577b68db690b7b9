//! Reads the partitions of all topics page by page (KIP-966), so that neither the broker nor the tool holds them all at
//! the same time. A broker older than Kafka 3.8 has no paging and returns a single page.

use std::collections::BTreeSet;

use klamm_client::{Admin, ClientError, ClusterView, Target, UnknownView};
use klamm_protocol::messages::describe_topic_partitions_request::{Cursor, DescribeTopicPartitionsRequest};
use klamm_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use klamm_types::{ErrorCode, Uuid};

/// A pass over all topics that the client is authorized to describe.
pub(crate) struct TopicScan<'a> {
    admin: &'a Admin,
    cursor: Option<Cursor>,
    is_finished: bool,
    names: BTreeSet<String>,
}

/// Consecutive partitions of one topic. A topic that spans several pages has one slice in each of them.
#[derive(Debug)]
pub(crate) struct TopicSlice {
    pub(crate) name: String,
    pub(crate) id: Uuid,
    pub(crate) is_internal: bool,
    pub(crate) partitions: Vec<PartitionState>,
}

#[derive(Debug)]
pub(crate) struct PartitionState {
    pub(crate) index: i32,
    pub(crate) leader: Option<i32>,
    pub(crate) replicas: Vec<i32>,
    pub(crate) isr: Vec<i32>,
    pub(crate) offline_replicas: Vec<i32>,
}

/// Converts a topic of a Metadata or DescribeTopicPartitions response. The two types have the same field names.
macro_rules! topic_slice {
    ($topic:ident) => {{
        let partitions = $topic.partitions.into_iter().map(|partition| PartitionState {
            index: partition.partition_index,
            leader: (partition.leader_id >= 0).then_some(partition.leader_id),
            replicas: partition.replica_nodes,
            isr: partition.isr_nodes,
            offline_replicas: partition.offline_replicas,
        });
        ClientError::check($topic.error_code, None).map(|()| TopicSlice {
            name: $topic.name.unwrap_or_default(),
            id: $topic.topic_id,
            is_internal: $topic.is_internal,
            partitions: partitions.collect(),
        })
    }};
}

impl<'a> TopicScan<'a> {
    pub(crate) fn new(admin: &'a Admin) -> Self {
        Self {
            admin,
            cursor: None,
            is_finished: false,
            names: BTreeSet::new(),
        }
    }

    /// Returns the next page, or `None` after the last one.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Vec<TopicSlice>>, ClientError> {
        if self.is_finished {
            return Ok(None);
        }
        let request = DescribeTopicPartitionsRequest {
            response_partition_limit: PAGE_PARTITIONS_MAX,
            cursor: self.cursor.take(),
            ..Default::default()
        };
        let no_retry = |_: &_| ErrorCode::NONE;
        let slices: Vec<_> = match self.admin.call("describeTopics", Target::Any, &request, no_retry).await {
            Ok(response) => {
                self.cursor = response.next_cursor.map(|cursor| Cursor {
                    topic_name: cursor.topic_name,
                    partition_index: cursor.partition_index,
                    ..Default::default()
                });
                response.topics.into_iter().map(|topic| topic_slice!(topic)).collect()
            }
            Err(ClientError::UnsupportedVersion { .. }) if request.cursor.is_none() => {
                let topics = self.admin.list_topics().await?;
                topics.into_iter().map(|topic| topic_slice!(topic)).collect()
            }
            Err(error) => return Err(error),
        };
        self.is_finished = self.cursor.is_none();
        let mut page = Vec::new();
        for slice in slices {
            match slice {
                Ok(slice) => {
                    self.names.insert(slice.name.clone());
                    page.push(slice);
                }
                // The topic was deleted while the broker built the page.
                Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Some(page))
    }

    pub(crate) fn topic_count(&self) -> usize {
        self.names.len()
    }

    /// Proves that ACLs have hidden no topic from the finished scan, which must have used the admin client of `view`.
    pub(crate) async fn prove_complete(&self, view: &ClusterView) -> Result<(), UnknownView> {
        view.prove_complete(|name| self.names.contains(name)).await
    }
}

/// Lists the names of the config resources of one type. The list is empty if the broker cannot list that type.
pub(crate) async fn list_config_resources(admin: &Admin, kind: i8) -> Result<Vec<String>, ClientError> {
    let mut request = ListConfigResourcesRequest {
        resource_types: vec![kind],
        ..Default::default()
    };
    let code = |response: &ListConfigResourcesResponse| ErrorCode(response.error_code);
    let mut result = admin.call("listConfigResources", Target::Any, &request, code).await;
    if matches!(result, Err(ClientError::Encode { .. })) {
        // Version 0 has no filter, and lists only client metrics subscriptions.
        request.resource_types.clear();
        result = admin.call("listConfigResources", Target::Any, &request, code).await;
    }
    let response = match result {
        Err(ClientError::UnsupportedVersion { .. }) => return Ok(Vec::new()),
        result => result?,
    };
    ClientError::check(response.error_code, None)?;
    let resources = response.config_resources.into_iter();
    let of_kind = resources.filter(|resource| resource.resource_type == kind);
    Ok(of_kind.map(|resource| resource.resource_name).collect())
}

/// The requested page size. The broker's `max.request.partition.size.limit`, 2,000 by default, also applies.
const PAGE_PARTITIONS_MAX: i32 = 20_000;
