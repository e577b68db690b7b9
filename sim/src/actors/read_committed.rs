//! A `read_committed` consumer, which filters out aborted transactions like the Java consumer.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_builders::requests;
use klamm_io::time;
use klamm_protocol::Records;
use klamm_protocol::messages::FetchRequest;
use klamm_protocol::messages::fetch_response::PartitionData;
use klamm_records::control::ControlRecord;
use klamm_records::{Batches, DecompressionLimits, Record};
use klamm_types::Uuid;

use crate::link::{Link, NEWEST, Route};
use crate::transaction_history::{Entry, PARTITIONS};
use crate::world::World;

/// The result of one fetch.
#[derive(Debug, Default)]
pub struct CommittedRead {
    pub entries: Vec<Entry>,
    pub next_offset: i64,
    pub last_stable_offset: i64,
    pub high_watermark: i64,
}

/// Reads all partitions continuously and records the entries in the transaction history.
pub async fn run(world: World, mut link: Link) {
    let name = link.name().to_string();
    let topic = loop {
        match world.transactions.topic() {
            Some(topic) => break topic,
            None => time::sleep(PAUSE).await,
        }
    };
    let mut next = [0; PARTITIONS as usize];
    while !world.transactions.is_closed() {
        for (partition, next) in (0..).zip(&mut next) {
            if let Some(result) = read(&mut link, topic, partition, *next).await {
                *next = result.next_offset;
                world.transactions.record_read(&name, partition, result.entries);
            }
        }
        time::sleep(PAUSE).await;
    }
}

/// Fetches once. Returns `None` if the request or the partition fails.
pub async fn read(link: &mut Link, topic: Uuid, partition: i32, from: i64) -> Option<CommittedRead> {
    let data = fetch(link, Route::Leader(topic, partition), topic, partition, from)
        .await
        .ok()?;
    let mut entries = Vec::new();
    let next_offset = visit_committed(&data, from, |record| entries.extend(record.value.and_then(parse_entry)));
    Some(CommittedRead {
        entries,
        next_offset,
        last_stable_offset: data.last_stable_offset,
        high_watermark: data.high_watermark,
    })
}

/// Sends one `read_committed` fetch to a replica.
pub async fn fetch(
    link: &mut Link,
    to: Route<'_>,
    topic: Uuid,
    partition: i32,
    from: i64,
) -> Result<PartitionData, String> {
    let request = FetchRequest {
        max_wait_ms: 100,
        min_bytes: 1,
        max_bytes: 1 << 20,
        isolation_level: 1,
        ..requests::fetch(topic, partition, from, 1 << 20)
    };
    let reply = link
        .call(to, &request, NEWEST)
        .await
        .map_err(|error| error.to_string())?;
    let data = reply.responses.into_iter().flat_map(|topic| topic.partitions).next();
    let data = data.ok_or("Fetch returned no partition")?;
    link.check("Fetch", data.error_code)?;
    Ok(data)
}

/// Visits the records from offset `from` that belong to no aborted transaction, and returns the next offset to fetch.
pub fn visit_committed(data: &PartitionData, from: i64, mut visit: impl FnMut(&Record<'_>)) -> i64 {
    let mut aborted: Vec<_> = data.aborted_transactions.iter().flatten().collect();
    aborted.sort_by_key(|aborted| std::cmp::Reverse(aborted.first_offset));
    let mut open: BTreeSet<i64> = BTreeSet::new();
    let mut next_offset = from;
    let bytes = match &data.records {
        Some(Records::Bytes(bytes)) => &bytes[..],
        _ => &[],
    };
    for batch in Batches::new(bytes).map_while(Result::ok) {
        while let Some(transaction) = aborted.pop_if(|aborted| aborted.first_offset <= batch.last_offset().0) {
            open.insert(transaction.producer_id);
        }
        let producer = batch.producer_id().0;
        let limits = DecompressionLimits::default();
        let mut records = batch.records(&limits).expect("the node sent an unreadable batch");
        while let Ok(Some(record)) = records.next_record() {
            if batch.is_control() {
                if let Ok(ControlRecord::EndTransaction(end)) = ControlRecord::decode(&record)
                    && !end.is_commit
                {
                    open.remove(&producer);
                }
            } else if record.offset.0 >= from && !(batch.is_transactional() && open.contains(&producer)) {
                visit(&record);
            }
        }
        next_offset = batch.next_offset().0;
    }
    next_offset
}

fn parse_entry(value: &[u8]) -> Option<Entry> {
    let (transactional_id, number) = std::str::from_utf8(value).ok()?.split_once(':')?;
    Some((transactional_id.to_owned(), number.parse().ok()?))
}

const PAUSE: Duration = Duration::from_millis(50);
