//! Samples the newest records of a topic, to find the keys that make a partition busy.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::IsolationLevel;
use klamm_record_text::{RecordFilter, TopicFormats};
use klamm_types::TopicPartition;

use super::printer::{Layout, Printer};
use super::scan::Scan;
use super::selection::list_ranges;
use super::template::Template;
use crate::failure::Failure;
use crate::terminal::Terminal;
use crate::verbs::Session;

/// Returns each sampled key with its share of the topic's records, most frequent first. `rates` has the records per second of
/// each partition.
pub(crate) async fn sample_keys(
    session: &Session,
    topic: &str,
    rates: &BTreeMap<i32, f64>,
    window: Duration,
    terminal: &mut Terminal<'_>,
) -> Result<Vec<(Option<String>, f64)>, Failure> {
    let client = &session.admin.client;
    let busy = rates.iter().filter(|(_, rate)| **rate > 0.0);
    let partitions = Vec::from_iter(busy.clone().map(|(index, _)| TopicPartition::new(topic, *index)));
    if partitions.is_empty() {
        return Ok(Vec::new());
    }
    let mut ranges = list_ranges(client, &partitions, IsolationLevel::ReadUncommitted).await?;
    let total_rate: f64 = rates.values().sum();
    let seconds = window.as_secs_f64().min(RECORDS_MAX / total_rate);
    for (range, (_, rate)) in ranges.values_mut().zip(busy) {
        range.start = range.start.max(range.end - (rate * seconds).ceil() as i64);
    }
    let template = Template::parse("{key}").map_err(Failure::Message)?;
    let mut printer = Printer::new(
        session,
        TopicFormats::default(),
        RecordFilter::default(),
        Layout::Template(&template),
        terminal,
    );
    let mut scan = Scan::new(client, &ranges, IsolationLevel::ReadUncommitted, terminal);
    let mut counts = BTreeMap::<i32, BTreeMap<Option<String>, u32>>::new();
    let mut bytes = 0;
    while bytes < BYTES_MAX
        && let Some(records) = scan.next(terminal).await?
    {
        for record in &records {
            bytes += record.value.as_ref().map_or(0, |value| value.len());
            let mut line = Vec::new();
            printer.format(record, &mut line).await?;
            line.pop();
            let key = record
                .key
                .is_some()
                .then(|| klamm_record_text::escape_text(&line).to_string());
            *counts
                .entry(record.partition.partition.0)
                .or_default()
                .entry(key)
                .or_default() += 1;
        }
    }
    let mut shares = BTreeMap::<Option<String>, f64>::new();
    for (partition, keys) in counts {
        let weight = rates[&partition] / total_rate / f64::from(keys.values().sum::<u32>());
        keys.into_iter()
            .for_each(|(key, count)| *shares.entry(key).or_default() += weight * f64::from(count));
    }
    let mut shares = Vec::from_iter(shares);
    shares.sort_by_key(|(_, share)| Reverse(share.to_bits()));
    Ok(shares)
}

const RECORDS_MAX: f64 = 2000.0;
const BYTES_MAX: usize = 8 << 20;
