//! Replaces the network threads that a hung disk blocks. Once another broker has taken over, also disconnects their clients.
//!
//! A thread is blocked if it does not run an empty task between two checks, which a thread that is merely saturated does. After
//! the hang, the spare threads keep their connections but receive no new ones, and the next hang reuses them.

use std::io;
use std::sync::Arc;

use crate::{NetworkThreads, TaskHandle, TaskKind, ThreadHandle};

/// Keeps the configured number of a pool's threads responsive.
#[derive(Debug)]
pub struct ThreadReplacer {
    threads: Arc<NetworkThreads>,
    count: usize,
    /// The probes by thread index. Empty while no disk hangs and no thread is blocked.
    probes: Vec<Probe>,
}

#[derive(Debug, Default)]
struct Probe {
    task: Option<TaskHandle>,
    /// The number of checks at which `task` had not run yet.
    missed_checks: usize,
}

impl ThreadReplacer {
    pub fn new(threads: Arc<NetworkThreads>) -> Self {
        Self {
            count: threads.usable_count(),
            threads,
            probes: Vec::new(),
        }
    }

    /// Returns the configured number of threads, without spares.
    pub fn count(&self) -> usize {
        self.count
    }

    pub fn set_count(&mut self, count: usize) -> io::Result<()> {
        self.count = count;
        self.resize()
    }

    /// Replaces the blocked threads, or retires the spares. Call it once per second from a thread outside the pool. It has no
    /// effect in a simulation.
    pub fn check(&mut self, is_disk_hung: bool) -> io::Result<()> {
        let needs_probes = is_disk_hung || self.probes.iter().any(Probe::is_blocked);
        if !needs_probes || self.threads.thread(0).is_inline {
            self.probes.clear();
            return Ok(());
        }
        self.probes.resize_with(self.threads.len(), Probe::default);
        for (index, probe) in self.probes.iter_mut().enumerate() {
            probe.check(&self.threads.thread(index));
        }
        self.resize()
    }

    /// Closes the connections of the threads that stay blocked, so that their clients look for the new leaders. This fails
    /// their requests in flight, so it follows each one's [`crate::net::ShutdownPolicy`] unless `includes_all` is set.
    pub fn disconnect_blocked(&self, includes_all: bool) {
        for (index, probe) in self.probes.iter().enumerate() {
            if probe.missed_checks < CHECKS_BEFORE_DISCONNECT {
                continue;
            }
            let connections = self.threads.thread(index).sockets.shut_down(includes_all);
            if connections > 0 {
                tracing::warn!(
                    thread = index,
                    connections,
                    "closed the connections of a network thread that a hung disk blocks"
                );
            }
        }
    }

    /// Extends the range of usable threads by one for each blocked thread in it. The pool itself skips the blocked ones.
    fn resize(&self) -> io::Result<()> {
        let mut usable = self.count;
        for (index, probe) in self.probes.iter().enumerate() {
            usable += usize::from(index < usable && probe.is_blocked());
        }
        self.threads.resize(usable.min(2 * self.count + EXTRA_SPARES_MAX))
    }
}

impl Probe {
    fn is_blocked(&self) -> bool {
        self.missed_checks > 0
    }

    fn check(&mut self, thread: &ThreadHandle) {
        if self.task.as_ref().is_none_or(TaskHandle::is_finished) {
            self.task = Some(thread.spawn(TaskKind::NetworkTurns, |_| std::future::ready(())));
            self.missed_checks = 0;
            return;
        }
        self.missed_checks += 1;
    }
}

/// A thread that has missed a single check may only be saturated.
const CHECKS_BEFORE_DISCONNECT: usize = 2;
/// Each configured thread may have one spare. This many more replace spares that are blocked in turn.
const EXTRA_SPARES_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{ConnectOptions, Io, ListenOptions, Tasks, block_on, time};

    fn start(count: usize) -> (Arc<NetworkThreads>, ThreadReplacer) {
        let threads = Arc::new(NetworkThreads::start("test", count, Tasks::new()).unwrap());
        (threads.clone(), ThreadReplacer::new(threads))
    }

    #[tokio::test]
    async fn each_blocked_thread_is_replaced_up_to_a_limit_until_it_resumes() {
        let (threads, mut replacer) = start(2);
        let mut suspended = Vec::new();
        for expected in [4, 6, 8, 8] {
            let running = suspended.len()..threads.len();
            suspended.extend(running.map(|index| threads.thread(index).suspend()));
            replacer.check(true).unwrap();
            replacer.check(true).unwrap();
            assert_eq!(threads.usable_count(), expected);
        }
        drop(suspended);
        for probe in &mut replacer.probes {
            probe.task.take().unwrap().join().await;
        }
        replacer.check(false).unwrap();
        assert_eq!((threads.usable_count(), threads.len()), (2, 8));
        assert_eq!([1, 2].map(|index| threads.is_in_use(index)), [true, false]);
    }

    #[test]
    fn clients_are_disconnected_only_on_request_and_if_their_thread_stays_blocked() {
        let io = Io::real(1).unwrap();
        let test = async {
            let (threads, mut replacer) = start(1);
            let reserved = io
                .net
                .reserve_host("127.0.0.1", 0, &ListenOptions::default())
                .await
                .unwrap();
            let address = reserved.local_addr().unwrap();
            let listener = reserved.listen().unwrap();
            let mut client = io.net.connect(address, &ConnectOptions::default()).await.unwrap();
            let mut accepted = listener.accept().await.unwrap();
            accepted.assign_to(&threads.thread(0));
            let server = accepted.into_stream().unwrap();
            let _suspended = threads.thread(0).suspend();
            for is_disk_hung in [false, false, false, false, true, true] {
                replacer.check(is_disk_hung).unwrap();
                replacer.disconnect_blocked(true);
            }
            (0..10).for_each(|_| replacer.check(true).unwrap());
            assert!(!server.is_shut_down());
            replacer.disconnect_blocked(true);
            assert!(server.is_shut_down());
            let mut received = Vec::<u8>::with_capacity(1);
            let read = time::timeout(Duration::from_secs(60), client.read_buf(&mut received)).await;
            assert!(matches!(read, Ok(Ok(0))));
        };
        block_on(test).unwrap();
    }
}
