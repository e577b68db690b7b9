//! The options that select the records of `klamm consume` and `klamm copy`, and the offsets that they stand for.

use std::collections::BTreeMap;

use klamm_client::{Client, ClientError, EARLIEST_TIMESTAMP, IsolationLevel, LATEST_TIMESTAMP};
use klamm_config::Properties;
use klamm_record_text::{RecordFilter, SearchScope, parse_partitions};
use klamm_types::{ErrorCode, TopicPartition};

use super::printer::Printer;
use super::scan::Scan;
use super::tail::Ranges;
use super::{FormatArgs, find_topic};
use crate::failure::{Failure, Outcome, bail, failure};
use crate::terminal::{Terminal, printable};
use crate::verbs::Session;
use crate::verbs::time::parse_instant;
use crate::{consumer_config, java, properties};

#[derive(Debug, clap::Args)]
pub(super) struct SelectionArgs {
    /// The topic to read
    #[arg(value_name = "TOPIC")]
    pub(super) topic: String,
    /// Select the last COUNT matching records of the topic
    #[arg(long, value_name = "COUNT", group = "start", conflicts_with = "max_messages")]
    pub(super) tail: Option<usize>,
    /// Select only records at or after a time, such as 15m, 2d or 2026-03-01T14:30:00Z
    #[arg(long, value_name = "TIME", group = "start")]
    since: Option<String>,
    /// Select only records before this time, and exit at the end of the topic
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    pub(super) until: Option<String>,
    /// Start at this offset of one partition
    #[arg(long, group = "start")]
    pub(super) offset: Option<i64>,
    /// Start with the oldest record, which is the default
    #[arg(long, conflicts_with_all = ["tail", "since", "offset"])]
    from_beginning: bool,
    /// Start at a consumer group's offsets, and commit the progress
    #[arg(long, short, value_name = "GROUP", group = "start", conflicts_with = "partition")]
    pub(super) group: Option<String>,
    /// Exit after COUNT records
    #[arg(long, short = 'n', value_name = "COUNT")]
    pub(super) max_messages: Option<u64>,
    /// Read only these partitions, such as 0,2-4
    #[arg(long, value_name = "LIST")]
    pub(super) partition: Option<String>,
    /// Select only records that meet a condition, such as 'value.total > 100' or 'header.source = shop'
    #[arg(long, value_name = "CONDITION")]
    filter: Vec<String>,
    /// Select only records with this key: text, a number, a UUID, or hex with 0x
    #[arg(long, allow_negative_numbers = true, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Select only records whose key, value or headers contain this text, in any case
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    #[command(flatten)]
    pub(super) formats: FormatArgs,
}

/// The values of `--since` and `--until`.
#[derive(Clone, Copy)]
pub(super) struct Times {
    pub(super) since_ms: Option<i64>,
    until_ms: Option<i64>,
}

impl SelectionArgs {
    pub(super) fn record_filter(&self, times: Times) -> Result<RecordFilter, Failure> {
        let [key, text] = [&self.key, &self.contains].map(|text| text.as_deref().unwrap_or_default());
        let mut filter = RecordFilter::new(key, text, SearchScope::Everything);
        for conditions in &self.filter {
            filter.add_conditions(conditions).map_err(Failure::Message)?;
        }
        filter.select_times(times.since_ms, times.until_ms);
        Ok(filter)
    }

    /// Returns the options that exclude records for good, or `None` if there are none. A group stops before `--until` instead.
    pub(super) fn describe_filter(&self) -> Option<String> {
        let is_filtered = !self.filter.is_empty() || self.key.is_some() || self.contains.is_some();
        is_filtered.then(|| serde_json::json!([self.filter, self.key, self.contains]).to_string())
    }

    pub(super) fn client_properties(&self, session: &Session) -> Properties {
        let mut properties = session.properties.clone();
        // A file that is shared with an application must not make this command move that application's offsets.
        properties.remove("group.id");
        if let Some(group) = &self.group {
            properties.set("group.id", group.as_str());
        }
        if self.from_beginning {
            properties.remove("auto.offset.reset");
        }
        properties::set_default(&mut properties, "auto.offset.reset", "earliest");
        properties::set_default(&mut properties, "isolation.level", "read_committed");
        properties
    }

    /// Returns the selected partitions, and the number of all partitions.
    pub(super) async fn find_partitions(&self, client: &Client) -> Result<(Vec<TopicPartition>, usize), Failure> {
        let topic = printable(&self.topic);
        let Some(count) = find_topic(client, &self.topic, false).await? else {
            bail!("Topic {topic} does not exist. To see the topics, run: klamm topic list");
        };
        let mut selected =
            parse_partitions(self.partition.as_deref().unwrap_or_default(), count).map_err(Failure::Message)?;
        match selected.last() {
            None => selected.extend((0..).take(count)),
            Some(last) if *last as usize >= count => bail!(
                "Topic {topic} has no partition {last}. Its last partition is {}.",
                count.saturating_sub(1)
            ),
            Some(_) => {}
        }
        let partitions = selected
            .into_iter()
            .map(|index| TopicPartition::new(&self.topic, index));
        Ok((partitions.collect(), count))
    }

    pub(super) fn times(&self, terminal: &Terminal<'_>) -> Result<Times, Failure> {
        let now_ms = terminal.io.clock.wall().0;
        let parse = |text: &Option<String>| text.as_deref().map(|text| parse_instant(text, now_ms)).transpose();
        let (since_ms, until_ms) = (parse(&self.since)?, parse(&self.until)?);
        if until_ms.is_some() && until_ms < since_ms {
            bail!(
                "The time of --until is before --since. A duration counts back from now, as in --since 2h --until 1h."
            );
        }
        Ok(Times { since_ms, until_ms })
    }

    /// Ends a group's ranges at their first record after `--until`, because the group must not commit past it. Returns the rest.
    pub(super) async fn split_for_group(
        &self,
        client: &Client,
        ranges: &mut Ranges,
        times: Times,
        positions: &Offsets,
    ) -> Result<Ranges, Failure> {
        let mut rest = Ranges::new();
        if let Some(until_ms) = times.until_ms.filter(|_| self.group.is_some()) {
            let ends = find_offsets_at(client, ranges, until_ms).await?;
            for ((partition, range), end) in ranges.iter_mut().zip(ends.into_values()) {
                let unread = positions.get(partition).map_or(end, |position| end.max(*position));
                rest.insert(partition.clone(), unread..std::mem::replace(&mut range.end, end));
            }
        }
        Ok(rest)
    }

    /// Fails if the `rest` from [`Self::split_for_group`] has a record that `filter` selects.
    pub(super) async fn check_rest(
        &self,
        session: &Session,
        rest: &Ranges,
        filter: &mut Printer<'_>,
        terminal: &mut Terminal<'_>,
    ) -> Outcome {
        if rest.is_empty() || self.max_messages.is_some() {
            return Ok(());
        }
        let isolation = consumer_config::from_properties(&self.client_properties(session))?.isolation;
        let mut scan = Scan::new(&session.admin.client, rest, isolation, terminal);
        while let Some(records) = scan.next(terminal).await? {
            for record in &records {
                if filter.matches(record).await? {
                    bail!(
                        "The group has stopped at the first record after --until, but offset {} of {} is older and was not read. \
                     Continue with a later time, or without --until.",
                        record.offset,
                        record.partition
                    );
                }
            }
        }
        Ok(())
    }

    /// Returns `--offset`, which must be in the only range.
    pub(super) fn checked_offset(&self, ranges: &Ranges) -> Result<Option<i64>, Failure> {
        let Some(offset) = self.offset else {
            return Ok(None);
        };
        let Some((partition, range)) = ranges.first_key_value().filter(|_| ranges.len() == 1) else {
            bail!("An offset belongs to one partition. Select it with --partition.");
        };
        if !(range.start..=range.end).contains(&offset) {
            bail!(
                "Offset {offset} is out of range. For {partition}, use an offset from {} to {}.",
                range.start,
                range.end
            );
        }
        Ok(Some(offset))
    }
}

pub(super) async fn list_ranges(
    client: &Client,
    partitions: &[TopicPartition],
    isolation: IsolationLevel,
) -> Result<Ranges, Failure> {
    let starts = list_offsets(client, partitions.iter(), EARLIEST_TIMESTAMP, isolation).await?;
    let ends = list_offsets(client, partitions.iter(), LATEST_TIMESTAMP, isolation).await?;
    let pairs = starts.into_iter().zip(ends.into_values());
    Ok(pairs.map(|((partition, start), end)| (partition, start..end)).collect())
}

/// Returns the offset of each partition's first record at or after a time, or else the end of its range.
pub(super) async fn find_offsets_at(client: &Client, ranges: &Ranges, time_ms: i64) -> Result<Offsets, Failure> {
    let mut offsets = list_offsets(client, ranges.keys(), time_ms, IsolationLevel::ReadUncommitted).await?;
    for (offset, range) in offsets.values_mut().zip(ranges.values()) {
        if !(0..range.end).contains(offset) {
            *offset = range.end;
        }
    }
    Ok(offsets)
}

/// Returns an offset for every partition, or fails.
async fn list_offsets(
    client: &Client,
    partitions: impl Iterator<Item = &TopicPartition>,
    timestamp: i64,
    isolation: IsolationLevel,
) -> Result<Offsets, Failure> {
    let requested: Offsets = partitions.map(|partition| (partition.clone(), timestamp)).collect();
    let listed = client.list_available_offsets(&requested, isolation).await?;
    let find = |partition: TopicPartition| match listed
        .get(&partition)
        .copied()
        .unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT))
    {
        Ok(found) => Ok((partition, found.offset)),
        Err(code) => Err(failure!(
            "Cannot find the offsets of {partition}: {} To use only the other partitions, add --partition.",
            java::error_message(&ClientError::from_code(code))
        )),
    };
    requested.into_keys().map(find).collect()
}

pub(super) type Offsets = BTreeMap<TopicPartition, i64>;
