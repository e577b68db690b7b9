//! Searches the retained metadata log, newest first.
//!
//! One search runs at a time. It holds one metadata image, the batches of one read, and one page of results. When its time is
//! used up, it returns the position from which the next request continues.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Monotonic, time};
use klamm_metadata::MetadataDelta;
use klamm_quorum::LogSpan;
use klamm_types::{Offset, Timestamp};
use tokio::sync::Mutex;

use super::Cluster;
use super::changes::{Change, MULTIPLE_TOPICS, TOPIC, changes_of};
use crate::failure::Failure;

#[derive(Default)]
pub(crate) struct History(Arc<Mutex<()>>);

/// The conditions of a search. An empty string matches every change, and `name` and `text` are in lower case.
pub(crate) struct ChangeFilter {
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) text: String,
    pub(crate) is_automatic: Option<bool>,
    pub(crate) until: Timestamp,
    pub(crate) before: Position,
}

/// The last offset of a batch, and the index of a change among the batch's matches.
pub(crate) type Position = (i64, usize);

#[derive(Default)]
pub(crate) struct HistoryPage {
    pub(crate) changes: Vec<Change>,
    /// The position below which the log has not been searched, or `None` at the start of the retained log.
    pub(crate) older: Option<Position>,
    /// The reason why a part of the log was skipped.
    pub(crate) failure: Option<Failure>,
}

struct Search {
    cluster: Cluster,
    filter: ChangeFilter,
    started_at: Monotonic,
}

impl History {
    /// Returns one page of the changes that the visitor of `cluster` may see.
    pub(crate) async fn search(&self, cluster: Cluster, filter: ChangeFilter) -> Result<HistoryPage, Failure> {
        let turn = time::timeout(WAIT_MAX, self.0.clone().lock_owned()).await;
        let turn = turn.map_err(|_| {
            Failure::unavailable("Another search of the metadata log is in progress. Try again in a moment.")
        })?;
        let io = cluster.io.clone();
        let search = Search {
            cluster,
            filter,
            started_at: io.clock.monotonic(),
        };
        let job = move || {
            // The job owns the turn, because it continues if the browser disconnects.
            let _turn = turn;
            search.run()
        };
        Ok(io.disk_threads.run(job).await)
    }
}

impl Search {
    fn run(&self) -> HistoryPage {
        let mut page = HistoryPage::default();
        let mut spans = LogSpan::list(&self.cluster.quorum, self.cluster.published().last_offset + 1);
        spans.retain(|span| (span.position().0, 0) < self.filter.before);
        let spans_count = spans.len();
        for (index, span) in spans.into_iter().enumerate() {
            let start = span.position();
            page.older = (index + 1 < spans_count).then_some((start.0, 0));
            match self.newest_matches(span) {
                Ok(matches) => {
                    for ((offset, index), change) in matches.into_iter().rev() {
                        if page.changes.len() == ROWS {
                            page.older = Some((offset, index + 1));
                            return page;
                        }
                        page.changes.push(change);
                    }
                }
                Err(reason) => {
                    page.failure = Some(Failure::unavailable(format!(
                        "The changes from offset {start} to the next snapshot are missing here: {reason}. Reload the page, or read them with klamm dump-log."
                    )));
                }
            }
            if page.failure.is_some() || self.elapsed() > SEARCH_TIME {
                break;
            }
        }
        page
    }

    /// Returns a span's last matches, oldest first: one more than a page holds, which proves that there is a next page.
    fn newest_matches(&self, mut span: LogSpan) -> Result<VecDeque<(Position, Change)>, String> {
        let filter = &self.filter;
        let visitor = &self.cluster.visitor;
        // Counting hidden topics would let a visitor guess their names.
        let is_counted = |topic: &str| contains(topic, &filter.name) && visitor.sees_topic(topic);
        let mut matches = VecDeque::new();
        let mut collect = |end: Offset, at: Timestamp, delta: &MetadataDelta| {
            let changes = changes_of(delta, at.0, usize::MAX, &is_counted).into_iter();
            let changes = changes.filter(|change| filter.matches(change) && change.is_visible_to(visitor));
            let positions = (0..)
                .map(|index| (end.0 - 1, index))
                .take_while(|position| *position < filter.before);
            for found in positions.zip(changes) {
                if matches.len() > ROWS {
                    matches.pop_front();
                }
                matches.push_back(found);
            }
        };
        let end = Offset(filter.before.0.saturating_add(1));
        while span
            .replay_next(end, filter.until, &mut collect)
            .map_err(|error| error.to_string())?
        {
            if self.elapsed() > SEARCH_TIME_MAX {
                return Err("reading them took too long".to_owned());
            }
        }
        Ok(matches)
    }

    fn elapsed(&self) -> Duration {
        self.cluster.io.clock.monotonic().since(self.started_at)
    }
}

impl ChangeFilter {
    fn matches(&self, change: &Change) -> bool {
        // A summary already counts only the topics with a matching name.
        let is_summary = change.kind == MULTIPLE_TOPICS;
        (self.kind.is_empty() || self.kind == if is_summary { TOPIC } else { change.kind })
            && self
                .is_automatic
                .is_none_or(|is_automatic| is_automatic == change.is_automatic)
            && (is_summary || contains(&change.name, &self.name))
            && contains(&change.sentence, &self.text)
    }
}

fn contains(text: &str, lowercase_part: &str) -> bool {
    lowercase_part.is_empty() || text.to_lowercase().contains(lowercase_part)
}

const ROWS: usize = 100;
/// The time after which a search starts no further span.
const SEARCH_TIME: Duration = Duration::from_secs(2);
/// The time after which a search abandons its span.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(15);
const WAIT_MAX: Duration = Duration::from_secs(5);
const _: () = assert!(SEARCH_TIME.as_millis() < SEARCH_TIME_MAX.as_millis());
const _: () =
    assert!(WAIT_MAX.as_millis() + SEARCH_TIME_MAX.as_millis() < klamm_http::FIRST_REQUEST_TIMEOUT.as_millis());
