//! Reads one page of a topic's messages, backward or forward, merging all partitions in timestamp order.
//!
//! Each partition has a cursor that fetches only when its next message is needed. A log can only be read forward, so a
//! backward cursor reads growing windows until it has enough. A search stops when its budget is spent and reports where
//! to continue. Long keys and values are truncated, and only the messages of the finished page are decoded for display.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use klamm_client::{AbortedTransactions, IsolationLevel};
use klamm_config::keys;
use klamm_io::{Monotonic, time};
use klamm_metadata::TopicImage;
use klamm_protocol::messages::fetch_response::PartitionData;
use klamm_record_text::{RecordFilter, RecordView, TopicFormats};
use klamm_records::{Batch, Batches, DecompressionLimits, RecordError};

use super::Cluster;
use super::admin::leader_of;
use super::message::{Message, MessageKind, RecordLimits};
use super::offsets::{ByPartition, OffsetRange};
use super::search::{PAGE_MESSAGES, Search, Start};
use super::user::quota_exceeded;
use crate::decoding::{RecordDecoder, UndecodedPayloads};
use crate::failure::Failure;

#[derive(Debug, Default)]
pub(crate) struct MessagePage {
    pub(crate) messages: Vec<Message>,
    /// The start of the next page, or `None` at the end.
    pub(crate) next: Option<Start>,
    /// Whether the search reached its resource budget before the page was full.
    pub(crate) is_budget_exhausted: bool,
    /// Whether a download had no memory left for a matching message.
    pub(crate) has_dropped_messages: bool,
    pub(crate) records_read: u64,
    pub(crate) undecoded: UndecodedPayloads,
    /// Partitions that could not be read.
    pub(crate) failures: Vec<(i32, Failure)>,
    /// The first non-empty partition that was left out because the topic has more partitions than one search covers.
    pub(crate) first_omitted_partition: Option<i32>,
}

/// The state of a search in progress.
struct Reader<'a> {
    cluster: &'a Cluster,
    topic: &'a TopicImage,
    search: &'a Search,
    decoder: RecordDecoder<'a>,
    undecoded: UndecodedPayloads,
    limits: RecordLimits,
    is_backward: bool,
    bytes_left: usize,
    /// The budget for the bytes that are kept of messages. Keys and values are kept whole until they are decoded.
    encoded_bytes_left: usize,
    deadline: Monotonic,
    records_read: u64,
    /// The offsets for which a leader has returned no records.
    unread: ByPartition<std::ops::Range<i64>>,
    /// The reason why the filter cannot match, which ends the search.
    filter_error: Option<String>,
}

struct Cursor {
    partition: i32,
    bounds: OffsetRange,
    last_stable_offset: i64,
    /// The offset from which to read forward, or below which to read backward.
    next: i64,
    /// The number of offsets that the next read covers.
    window: i64,
    /// The observed average size in bytes of the data at one offset.
    offset_bytes: i64,
    /// Whether a read of this partition failed. The current page then skips the partition, and the next page tries it
    /// again.
    has_failed: bool,
    /// Fetched messages in display order.
    ready: VecDeque<Message>,
}

impl Cluster {
    pub(crate) async fn messages(&self, topic: &TopicImage, search: &Search) -> Result<MessagePage, Failure> {
        let mut page = MessagePage::default();
        let mut cursors = self.cursors(topic, search, &mut page).await?;
        let is_backward = search.start.is_backward();
        let limits = if search.is_download {
            RecordLimits::WHOLE
        } else {
            LIST_LIMITS
        };
        let mut reader = Reader::new(self, topic, search, limits);
        while page.messages.len() < search.page_size() {
            // Read the partitions in turns, so that a search without matches in one partition also reaches the others.
            while !page.is_budget_exhausted && cursors.iter().any(|cursor| cursor.needs_read(is_backward)) {
                for cursor in cursors.iter_mut().filter(|cursor| cursor.needs_read(is_backward)) {
                    if let Err(failure) = reader.fill(cursor).await {
                        page.failures.push((cursor.partition, failure));
                        cursor.has_failed = true;
                    }
                    page.is_budget_exhausted = reader.is_exhausted();
                    if page.is_budget_exhausted {
                        break;
                    }
                }
            }
            let heads = cursors
                .iter_mut()
                .filter_map(|cursor| Some((cursor.merge_key(is_backward)?, cursor)));
            let next = heads.min_by_key(|(merge_key, _)| *merge_key);
            match next.and_then(|(_, cursor)| cursor.ready.pop_front()) {
                Some(message) => page.messages.push(message),
                None => break,
            }
        }
        if let Some(reason) = reader.filter_error.take() {
            return Err(Failure::invalid(reason));
        }
        let resume_offsets = cursors
            .iter()
            .filter_map(|cursor| Some((cursor.partition, cursor.resume_offset(is_backward)?)));
        let mut resume_offsets: ByPartition<i64> = resume_offsets.collect();
        page.is_budget_exhausted &= !resume_offsets.is_empty();
        // A failed partition stays in the search, so that later pages either show it or report the failure.
        if !resume_offsets.is_empty() {
            for (partition, _) in page.failures.iter().take(PAGE_PARTITIONS_MAX - cursors.len()) {
                let retry_offset = match &search.start {
                    Start::Before(offsets) | Start::From(offsets) => offsets.get(partition).copied().unwrap_or(0),
                    Start::Offset(offset) => *offset,
                    Start::Newest | Start::NewSince(_) => i64::MAX,
                    Start::Oldest | Start::Time(_) => 0,
                };
                resume_offsets.entry(*partition).or_insert(retry_offset);
            }
        }
        let direction = if is_backward { Start::Before } else { Start::From };
        page.next = (!resume_offsets.is_empty()).then(|| direction(resume_offsets));
        for message in &mut page.messages {
            message.decode(&mut reader.decoder, LIST_LIMITS).await;
        }
        page.has_dropped_messages = search.is_download && reader.encoded_bytes_left == 0;
        page.failures.extend(reader.describe_unread());
        (page.records_read, page.undecoded) = (reader.records_read, reader.undecoded);
        Ok(page)
    }

    /// Returns a decoder for a page that reads the topic for at most `read_time`.
    pub(crate) fn decoder(&self, topic: &TopicImage, formats: TopicFormats, read_time: Duration) -> RecordDecoder<'_> {
        RecordDecoder::new(
            &self.io,
            self.registry.as_deref(),
            &self.visitor,
            &topic.name,
            formats,
            read_time,
        )
    }

    /// Reads the message at an offset, without decoding it.
    pub(crate) async fn message(
        &self,
        topic: &TopicImage,
        partition: i32,
        offset: i64,
        limits: RecordLimits,
        formats: TopicFormats,
    ) -> Result<Message, Failure> {
        let search = Search {
            partitions: BTreeSet::from([partition]),
            formats,
            is_download: false,
            start: Start::Offset(offset),
            first_partition: 0,
            filter: RecordFilter::default(),
            time_limit: PAGE_TIME_MAX,
        };
        let mut page = MessagePage::default();
        let cursor = self.cursors(topic, &search, &mut page).await?.pop();
        if let Some((_, failure)) = page.failures.pop() {
            return Err(failure);
        }
        let mut found = None;
        if let Some(mut cursor) = cursor.filter(|cursor| cursor.next == offset) {
            cursor.bounds.end = offset + 1;
            let mut reader = Reader::new(self, topic, &search, limits);
            reader.fill(&mut cursor).await?;
            if let Some((_, failure)) = reader.describe_unread().next() {
                return Err(failure);
            }
            found = cursor.ready.pop_front();
        }
        found.ok_or_else(|| {
            Failure::not_found(format!(
                "Partition {partition} of {} has no record at offset {offset}: it has not been written yet, or was \
                 removed by retention or compaction.",
                topic.name
            ))
        })
    }

    /// Creates cursors for the partitions that have records to read.
    async fn cursors(
        &self,
        topic: &TopicImage,
        search: &Search,
        page: &mut MessagePage,
    ) -> Result<Vec<Cursor>, Failure> {
        let partitions = search.select_partitions(topic)?;
        let at_time = async {
            match search.start {
                Start::Time(timestamp) => self.offsets_at(topic, &partitions, timestamp).await,
                _ => ByPartition::new(),
            }
        };
        let (bounds, last_stable_offset, at_time) = tokio::join!(
            self.bounds(topic, &partitions),
            self.last_stable_offsets(topic, &partitions),
            at_time
        );
        let is_backward = search.start.is_backward();
        let mut cursors = Vec::new();
        for partition in partitions.iter().copied() {
            let position = bounds.get(&partition).and_then(|bounds| {
                let next = match &search.start {
                    Start::Newest => bounds.end,
                    Start::NewSince(ends) => {
                        let start = ends
                            .get(&partition)
                            .map_or(bounds.start, |end| (*end).clamp(bounds.start, bounds.end));
                        return Some((OffsetRange { start, ..*bounds }, bounds.end));
                    }
                    Start::Oldest => bounds.start,
                    Start::Offset(offset) => *offset,
                    Start::Time(_) => at_time.get(&partition)?.unwrap_or(bounds.end),
                    Start::Before(offsets) | Start::From(offsets) => *offsets.get(&partition)?,
                };
                Some((*bounds, next.clamp(bounds.start, bounds.end)))
            });
            let Some((bounds, next)) = position else {
                let failure = leader_of(topic, partition).err();
                page.failures.push((
                    partition,
                    failure.unwrap_or_else(|| {
                        Failure::unavailable("The leader is not responding, or denies access to this broker.")
                    }),
                ));
                continue;
            };
            let last_stable_offset = last_stable_offset.get(&partition).copied().unwrap_or(bounds.start);
            let cursor = Cursor {
                partition,
                bounds,
                last_stable_offset,
                next,
                window: 1,
                offset_bytes: 1,
                has_failed: false,
                ready: VecDeque::new(),
            };
            cursors.extend(cursor.has_more(is_backward).then_some(cursor));
        }
        page.first_omitted_partition = cursors.get(PAGE_PARTITIONS_MAX).map(|cursor| cursor.partition);
        cursors.truncate(PAGE_PARTITIONS_MAX);
        Ok(cursors)
    }
}

impl Cursor {
    /// Returns the key by which cursors are merged: the cursor with the lowest key supplies the next message. The key is
    /// the minimum over a page of buffered messages, so that one outlier timestamp does not delay the records after it.
    fn merge_key(&self, is_backward: bool) -> Option<i64> {
        let times = self.ready.iter().take(PAGE_MESSAGES).map(|message| message.timestamp);
        times
            .map(|time| if is_backward { time.saturating_neg() } else { time })
            .min()
    }

    fn has_more(&self, is_backward: bool) -> bool {
        if is_backward {
            self.next > self.bounds.start
        } else {
            self.next < self.bounds.end
        }
    }

    fn needs_read(&self, is_backward: bool) -> bool {
        self.ready.is_empty() && self.has_more(is_backward) && !self.has_failed
    }

    /// Returns the offset at which the next page continues.
    fn resume_offset(&self, is_backward: bool) -> Option<i64> {
        match self.ready.front() {
            Some(first) => Some(first.offset + i64::from(is_backward)),
            None => self.has_more(is_backward).then_some(self.next),
        }
    }
}

impl<'a> Reader<'a> {
    fn new(cluster: &'a Cluster, topic: &'a TopicImage, search: &'a Search, limits: RecordLimits) -> Self {
        Self {
            cluster,
            topic,
            search,
            decoder: cluster.decoder(topic, search.formats, search.time_limit),
            undecoded: UndecodedPayloads::default(),
            limits,
            is_backward: search.start.is_backward(),
            bytes_left: if !search.filter.reads_content() {
                PAGE_BYTES_MAX
            } else {
                SEARCH_BYTES_PER_SECOND * search.time_limit.as_secs() as usize
            },
            encoded_bytes_left: PAGE_BYTES_MAX,
            deadline: cluster.io.clock.monotonic().plus(search.time_limit),
            records_read: 0,
            unread: ByPartition::new(),
            filter_error: None,
        }
    }

    fn describe_unread(&self) -> impl Iterator<Item = (i32, Failure)> {
        self.unread.iter().map(|(partition, offsets)| {
            let reason = format!(
                "Its leader returned no records for offsets {} to {}. Try again. If this remains, compaction has removed them.",
                offsets.start,
                offsets.end - 1
            );
            (*partition, Failure::unavailable(reason))
        })
    }

    fn is_exhausted(&self) -> bool {
        self.filter_error.is_some()
            || self.bytes_left == 0
            || self.encoded_bytes_left == 0
            || self.cluster.io.clock.monotonic() >= self.deadline
    }

    /// Reads the cursor's next window of offsets, and buffers at most one page of messages from that window.
    async fn fill(&mut self, cursor: &mut Cursor) -> Result<(), Failure> {
        let bytes_left = self.bytes_left;
        let mut found = VecDeque::new();
        if self.is_backward {
            let from = cursor.next.saturating_sub(cursor.window).max(cursor.bounds.start);
            let mut first = from;
            let mut next = from;
            while next < cursor.next {
                if self.is_exhausted() && next > from {
                    // Discard the partly read window, because its unread records are newer and must be shown first.
                    return Ok(());
                }
                // The broker returns the whole batch that contains the window's first offset, so also keep that batch's
                // earlier records.
                let lowest = if next == from { cursor.bounds.start } else { next };
                let (begin, end) = self.read(cursor, next, lowest..cursor.next, &mut found).await?;
                (first, next) = (first.min(begin.max(lowest)), end);
            }
            let oldest = found.front().filter(|_| found.len() == self.search.page_size());
            cursor.next = oldest.map_or(first, |oldest: &Message| oldest.offset);
            found.make_contiguous().reverse();
        } else {
            let (_, end) = self
                .read(cursor, cursor.next, cursor.next..cursor.bounds.end, &mut found)
                .await?;
            let newest = found.back().filter(|_| found.len() == self.search.page_size());
            cursor.next = newest.map_or(end, |newest| newest.offset + 1);
        }
        if found.len() < self.search.page_size() && bytes_left - self.bytes_left < FETCH_BYTES_MAX as usize {
            cursor.window = cursor.window.saturating_mul(4);
        }
        cursor.ready = found;
        Ok(())
    }

    /// Fetches once at `offset` and adds the records within `range` to `found`. Returns the offset range that the fetch
    /// covered, whose end is greater than `offset`.
    async fn read(
        &mut self,
        cursor: &mut Cursor,
        offset: i64,
        range: std::ops::Range<i64>,
        found: &mut VecDeque<Message>,
    ) -> Result<(i64, i64), Failure> {
        // Only read_committed fetches list aborted transactions, but they stop at the last stable offset.
        let is_stable = offset < cursor.last_stable_offset;
        let isolation = if is_stable {
            IsolationLevel::ReadCommitted
        } else {
            IsolationLevel::ReadUncommitted
        };
        let data = self.fetch(cursor, offset, isolation).await?;
        let bytes = data.records.as_ref().map_or(&[][..], |records| records.bytes());
        self.bytes_left = self.bytes_left.saturating_sub(bytes.len());
        let mut aborted = AbortedTransactions::new(&data, isolation);
        let mut covered = None;
        for batch in Batches::new(bytes) {
            let batch = batch.map_err(|error| Failure::unavailable(format!("The log is corrupt: {error}")))?;
            let kind = match (batch.is_transactional(), aborted.should_skip(&batch)) {
                (false, _) => MessageKind::Plain,
                (true, _) if !is_stable => MessageKind::Unstable,
                (true, true) => MessageKind::Aborted,
                (true, false) => MessageKind::Committed,
            };
            let begin = batch.first_offset().0;
            let end = batch.next_offset().0;
            cursor.offset_bytes = batch.size_bytes() as i64 / (end - begin).max(1);
            covered = Some((covered.map_or(begin, |(first, _)| first), end));
            if begin < range.end {
                let wanted = begin.max(range.start)..range.end;
                self.collect_batch(cursor.partition, &batch, &kind, &wanted, found)
                    .await;
            }
            if end >= range.end || self.is_exhausted() || !self.is_backward && found.len() == self.search.page_size() {
                break;
            }
        }
        if let Some(covered) = covered.filter(|(_, end)| *end > offset) {
            return Ok(covered);
        }
        // Continue with the other offsets, because compaction may have removed these. The page reports them as unread.
        let end = if is_stable {
            cursor.last_stable_offset.min(range.end)
        } else {
            range.end
        };
        let unread = self.unread.entry(cursor.partition).or_insert(offset..end);
        *unread = unread.start.min(offset)..unread.end.max(end);
        Ok((offset, end))
    }

    async fn fetch(&self, cursor: &Cursor, offset: i64, isolation: IsolationLevel) -> Result<PartitionData, Failure> {
        let bytes = cursor
            .window
            .saturating_mul(cursor.offset_bytes)
            .clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX) as i32;
        let client = self.cluster.partition_client(self.topic, cursor.partition)?;
        loop {
            self.charge_quota(0).await?;
            let data = client.fetch(offset, bytes, isolation).await?;
            let fetched_bytes = data.records.as_ref().map_or(0, |records| records.bytes().len());
            self.charge_quota(fetched_bytes).await?;
            // While a broker downloads remote records, it responds without records. They must not be skipped as a gap.
            if fetched_bytes > 0 || !self.is_tiered() {
                return Ok(data);
            }
            if self.cluster.io.clock.monotonic() >= self.deadline {
                return Err(Failure::unavailable(
                    "Its records did not arrive from remote storage in time. Try again, or check \
                     the broker's log for an outage.",
                ));
            }
            time::sleep(REMOTE_RETRY_BACKOFF).await;
        }
    }

    /// Charges bytes to a limited user's quota. Waits while the user is throttled, or fails if that would pass the deadline.
    async fn charge_quota(&self, bytes: usize) -> Result<(), Failure> {
        while let Some(Err(throttle)) = self
            .cluster
            .visitor
            .client
            .as_ref()
            .map(|user| user.charge_fetch(bytes))
        {
            if self.cluster.io.clock.monotonic().plus(throttle) >= self.deadline {
                return Err(quota_exceeded(keys::quota::CONSUMER_BYTE_RATE.name(), throttle));
            }
            time::sleep(throttle).await;
        }
        Ok(())
    }

    fn is_tiered(&self) -> bool {
        let config = self.cluster.topic_config(&self.topic.name);
        config.get(keys::topic::REMOTE_STORAGE_ENABLE)
    }

    async fn matches(&mut self, record: &mut RecordView<'_>) -> bool {
        let result = self
            .decoder
            .matches(&self.search.filter, record, &mut self.undecoded)
            .await;
        result.unwrap_or_else(|reason| {
            self.filter_error = Some(reason);
            false
        })
    }

    /// Keeps at most one page of a batch's records: the last records when reading backward, and the first records when
    /// reading forward. `range` must not start before the batch.
    async fn collect_batch(
        &mut self,
        partition: i32,
        batch: &Batch<'_>,
        kind: &MessageKind,
        range: &std::ops::Range<i64>,
        found: &mut VecDeque<Message>,
    ) {
        let is_backward = self.is_backward;
        let search = self.search;
        let topic = self.topic;
        let mut keep = |message: Message| {
            if is_backward && found.len() == search.page_size() {
                found.pop_front();
            }
            if found.len() < search.page_size() {
                found.push_back(message);
            }
        };
        let mut next = range.start;
        let collected = async {
            let mut records = batch.records(&DECOMPRESSION_LIMITS)?;
            while let Some(record) = records.next_record()? {
                if batch.is_compressed() {
                    let [key, value] = [record.key, record.value].map(|bytes| bytes.map_or(0, <[u8]>::len));
                    let headers = record
                        .headers
                        .iter()
                        .map(|header| 2 + header.key.len() + header.value.map_or(0, <[u8]>::len));
                    self.bytes_left = self.bytes_left.saturating_sub(key + value + headers.sum::<usize>());
                }
                if !range.contains(&record.offset.0) {
                    continue;
                }
                (self.records_read, next) = (self.records_read + 1, record.offset.0 + 1);
                if search.is_download && self.encoded_bytes_left == 0 {
                    break;
                }
                let mut view = RecordView::new(&topic.name, partition, &record);
                if search.filter.accepts_time(view.timestamp)
                    && (!search.filter.reads_content() || !batch.is_control() && self.matches(&mut view).await)
                {
                    let message = Message::from_batch(partition, record.offset.0, batch, kind.clone());
                    let mut message = message.with_record(&record, batch.is_control(), self.limits);
                    let kept_bytes = if search.is_download {
                        message.size_bytes()
                    } else {
                        message.keep_encoded(&view, &self.decoder).max(message.payload_bytes())
                    };
                    self.encoded_bytes_left = self.encoded_bytes_left.saturating_sub(kept_bytes);
                    keep(message);
                }
            }
            Ok(())
        };
        let result: Result<(), RecordError> = collected.await;
        if let Some(error) = result
            .err()
            .filter(|_| range.contains(&next) && next < batch.next_offset().0)
        {
            let unreadable = Message::from_batch(partition, next, batch, MessageKind::Unreadable(error.to_string()));
            keep(unreadable);
        }
    }
}

pub(crate) const PAGE_PARTITIONS_MAX: usize = 200;
const LIST_LIMITS: RecordLimits = RecordLimits {
    value_bytes: 4 << 10,
    key_bytes: 160,
    header_bytes: 2 << 10,
    all_headers_bytes: 4 << 10,
    headers: 20,
};
/// The maximum bytes fetched or decompressed for one page.
const PAGE_BYTES_MAX: usize = 64 << 20;
/// The bytes that a search may fetch or decompress for each second of its time limit.
const SEARCH_BYTES_PER_SECOND: usize = 128 << 20;
/// The time limit of a page, unless the user selects a longer limit for a search.
pub(crate) const PAGE_TIME_MAX: Duration = Duration::from_secs(2);
/// A small fetch is enough, because a broker always returns the first batch whole.
const FETCH_BYTES_MIN: i64 = 2 << 10;
const FETCH_BYTES_MAX: i64 = 1 << 20;
const REMOTE_RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// The decompression limits for one batch.
const DECOMPRESSION_LIMITS: DecompressionLimits = DecompressionLimits {
    bytes_max: 64 << 20,
    ratio_max: 2048,
    bytes_always_allowed: 64 << 20,
    record_bytes_max: 64 << 20,
    zstd_window_log_max: 27,
};
