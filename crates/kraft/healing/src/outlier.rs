//! The two ways to show that a fault is one broker's, so that another replica would do better (decision 37).

/// Returns whether a broker with a symptom is the outlier in a group of `total` brokers, which includes it.
pub(crate) fn is_outlier(healthy: usize, total: usize) -> bool {
    2 * healthy >= total
}

/// Returns whether a broker that has this many faulty links is their likely cause. One link could be the fault of either end.
pub(crate) fn is_common_endpoint(faulty_links: usize) -> bool {
    faulty_links >= 2
}
