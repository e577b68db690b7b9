//! Chooses the thread for a new connection or replica fetcher.
//!
//! The load of a new task is not known yet. The most recently chosen threads are therefore skipped, so that tasks that start
//! together do not all go to the thread that was least loaded before they started.

/// The indexes of the threads that receive new tasks, with the least recently chosen first.
#[derive(Debug, Default)]
pub(crate) struct ThreadSelector(Vec<usize>);

#[derive(Clone, Copy, Debug)]
pub(crate) struct ThreadLoad {
    pub(crate) tasks: usize,
    /// The recent busy share of the thread, from 0 to 1.
    pub(crate) busy_ratio: f64,
}

impl ThreadSelector {
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Restricts the choice to the first `count` threads.
    pub(crate) fn resize(&mut self, count: usize) {
        let retained = self.0.iter().copied().filter(|index| *index < count);
        self.0 = (self.0.len()..count).chain(retained).collect();
    }

    /// Returns the index of the thread for a new task. There must be at least one thread. If all threads may be
    /// blocked, they take turns.
    pub(crate) fn select(&mut self, load: impl Fn(usize) -> ThreadLoad) -> usize {
        let loads = self.0.iter().map(|index| load(*index)).enumerate();
        let candidates = loads
            .filter(|(_, load)| !load.may_be_blocked())
            .take(self.0.len() / 2 + 1);
        let costs = candidates.map(|(position, load)| (position, load.cost()));
        let cheapest = costs.min_by(|a, b| a.1.total_cmp(&b.1));
        let index = self.0.remove(cheapest.map_or(0, |(position, _)| position));
        self.0.push(index);
        index
    }
}

impl ThreadLoad {
    /// Returns whether the thread has had no idle time recently, so that a new task might never run.
    pub(crate) fn may_be_blocked(self) -> bool {
        self.busy_ratio > 0.9999
    }

    /// The busy ratio is squared, so that the number of tasks decides among lightly loaded threads.
    fn cost(self) -> f64 {
        self.tasks as f64 + SATURATION_COST * self.busy_ratio * self.busy_ratio
    }
}

/// A saturated thread counts as having this many additional tasks.
const SATURATION_COST: f64 = 16.0;

#[cfg(test)]
mod tests {
    use super::*;

    fn check(threads: &[(usize, f64)], expected: &[usize]) {
        let to_load = |&(tasks, busy_ratio): &(usize, f64)| ThreadLoad { tasks, busy_ratio };
        let mut loads: Vec<ThreadLoad> = threads.iter().map(to_load).collect();
        let mut selector = ThreadSelector::default();
        selector.resize(loads.len());
        for index in expected {
            assert_eq!(selector.select(|index| loads[index]), *index, "{loads:?}");
            loads[*index].tasks += 1;
        }
    }

    #[test]
    fn a_task_goes_to_the_least_loaded_thread() {
        check(&[(5, 1.0)], &[0, 0]);
        check(&[(0, 0.0); 3], &[0, 1, 2, 0, 1, 2]);
        check(&[(2, 0.0), (0, 0.1)], &[1, 1, 0, 1]);
        check(&[(1, 0.9), (5, 0.1)], &[1, 1, 1]);
    }

    #[test]
    fn a_blocked_thread_receives_no_tasks() {
        check(&[(0, 1.0), (0, 1.0), (500, 0.9)], &[2, 2, 2]);
    }

    #[test]
    fn a_burst_of_tasks_does_not_go_to_one_thread() {
        check(&[(0, 0.0), (50, 0.0), (50, 0.0), (50, 0.0)], &[0, 1, 0, 2, 0, 3]);
    }
}
