//! Selects the entries that a full table of quota usage evicts.
//!
//! An evicted client starts again with a full burst allowance, so only the entries that matter least may go. The table evicts many
//! at a time, which spreads the cost of the scan, and gives a new client time to accumulate usage before the next eviction.

/// Returns the keys of the quarter of `entries` that has the lowest weight.
pub(super) fn lightest_quarter<W: Ord, K: Ord>(entries: impl Iterator<Item = (W, K)>) -> impl Iterator<Item = K> {
    let mut entries = Vec::from_iter(entries);
    let count = entries.len() / 4;
    if count > 0 {
        entries.select_nth_unstable(count);
    }
    entries.into_iter().take(count).map(|(_, key)| key)
}
