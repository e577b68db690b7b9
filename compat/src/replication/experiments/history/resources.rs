//! Checks that the memory, file descriptors and threads of a process stay flat.
//!
//! The check compares the medians of the second and the last quarter of the samples. Caches and pools fill during the
//! first quarter, and a median ignores the peaks after single faults.

use std::fs;

use anyhow::{Result, ensure};
use klamm_testkit::Process;

/// The name of each resource, and the growth that is tolerated in addition to [`GROWTH_PERCENT_MAX`].
const RESOURCES: [(&str, usize); 3] = [
    ("anonymous memory in KiB", 8 << 10),
    ("file descriptors", 16),
    ("threads", 4),
];
const GROWTH_PERCENT_MAX: usize = 10;
const SAMPLES_MIN: usize = 16;

/// The samples of each of [`RESOURCES`].
#[derive(Default)]
pub(super) struct ResourceUsage(Vec<[usize; 3]>);

impl ResourceUsage {
    pub(super) fn sample(&mut self, process: &Process) -> Result<()> {
        let count = |name: &str| fs::read_dir(format!("/proc/{}/{name}", process.id())).map(Iterator::count);
        self.0
            .push([process.memory_kib("RssAnon")?.try_into()?, count("fd")?, count("task")?]);
        Ok(())
    }

    pub(super) fn check_flat(&self) -> Result<()> {
        let count = self.0.len();
        if count < SAMPLES_MIN {
            println!("  SKIPPED the leak check: it needs {SAMPLES_MIN} faults, and this run had {count}");
            return Ok(());
        }
        let mut growing = Vec::new();
        for (index, (name, tolerance)) in RESOURCES.into_iter().enumerate() {
            let medians = [0, 1, 2, 3].map(|quarter| {
                let samples = &self.0[quarter * count / 4..(quarter + 1) * count / 4];
                let mut values: Vec<usize> = samples.iter().map(|sample| sample[index]).collect();
                values.sort_unstable();
                values[values.len() / 2]
            });
            println!("  {name}, median of each quarter: {medians:?}");
            if medians[3] > medians[1] * (100 + GROWTH_PERCENT_MAX) / 100 + tolerance {
                growing.push(name);
            }
        }
        ensure!(
            growing.is_empty(),
            "the node that was never restarted leaks: {}",
            growing.join(", ")
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_growth_is_a_leak_but_warm_up_and_peaks_are_not() {
        let is_flat =
            |sample: fn(usize) -> [usize; 3]| ResourceUsage((0..100).map(sample).collect()).check_flat().is_ok();
        assert!(is_flat(|round| [2000 * round.min(25), 80, 20]));
        assert!(is_flat(|round| [20_000, if round > 95 { 900 } else { 80 }, 20]));
        assert!(!is_flat(|round| [20_000 + 500 * round, 80, 20]));
        assert!(!is_flat(|round| [20_000, 80 + round, 20]));
        assert!(!is_flat(|round| [20_000, 80, 20 + round / 4]));
    }
}
