//! A bounded queue between the threads that log and the one thread that writes to a destination.
//!
//! Adding a line never waits for the destination, because the writer does not hold the lock while it writes. Lines are
//! written in the order in which they were added. A line that does not fit is dropped and counted.

use std::time::Duration;

use klamm_io::{Clock, Monotonic, SystemClock};
use parking_lot::{Condvar, Mutex};

pub(super) struct LineQueue {
    bytes_max: usize,
    clock: SystemClock,
    state: Mutex<QueueState>,
    added: Condvar,
    written: Condvar,
}

/// Consecutive whole lines for one write.
pub(super) struct Chunk {
    pub(super) text: String,
    /// Whether the lines go to standard output if the write fails.
    pub(super) needs_fallback: bool,
}

#[derive(Default)]
struct QueueState {
    chunks: Vec<Chunk>,
    /// The size of the unwritten lines, including those that the writer has taken.
    waiting_bytes: usize,
    written_bytes: u64,
    dropped_lines: u64,
    /// The start of the write that is in progress, if any.
    writing_since: Option<Monotonic>,
}

impl LineQueue {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            clock: SystemClock::new(),
            state: Mutex::default(),
            added: Condvar::new(),
            written: Condvar::new(),
        }
    }

    /// Adds whole lines, or drops them if the queue is full.
    pub(super) fn push(&self, text: &str, needs_fallback: bool) {
        let mut state = self.state.lock();
        if state.waiting_bytes + text.len() > self.bytes_max {
            state.dropped_lines += text.lines().count() as u64;
            return;
        }
        state.waiting_bytes += text.len();
        match state.chunks.last_mut() {
            Some(last) if last.needs_fallback == needs_fallback && last.text.len() + text.len() <= CHUNK_BYTES_MAX => {
                last.text.push_str(text);
            }
            _ => state.chunks.push(Chunk {
                text: text.to_owned(),
                needs_fallback,
            }),
        }
        drop(state);
        self.added.notify_one();
    }

    /// Waits for lines and takes all of them. They occupy the queue until the writer calls [`Self::mark_written`].
    pub(super) fn take(&self) -> Vec<Chunk> {
        let mut state = self.state.lock();
        while state.chunks.is_empty() {
            self.added.wait(&mut state);
        }
        std::mem::take(&mut state.chunks)
    }

    /// Records the start of a write, so that a flush can recognize a blocked destination.
    pub(super) fn mark_writing(&self) {
        self.state.lock().writing_since = Some(self.clock.monotonic());
    }

    /// Records that the write of `chunk` has returned, with or without an error.
    pub(super) fn mark_written(&self, chunk: &Chunk) {
        let mut state = self.state.lock();
        state.waiting_bytes -= chunk.text.len();
        state.written_bytes += chunk.text.len() as u64;
        state.writing_since = None;
        drop(state);
        self.written.notify_all();
    }

    /// Waits until the lines that were added before this call are written. Returns `false` once the writer has made no
    /// progress for `stall_timeout`, and therefore immediately if the destination has long been blocked.
    pub(super) fn flush(&self, stall_timeout: Duration) -> bool {
        let mut state = self.state.lock();
        let target = state.written_bytes + state.waiting_bytes as u64;
        while state.written_bytes < target {
            let now = self.clock.monotonic();
            let before = state.written_bytes;
            let stalled = state.writing_since.map_or(Duration::ZERO, |start| now.since(start));
            let wait = self.written.wait_for(&mut state, stall_timeout.saturating_sub(stalled));
            if wait.timed_out() && state.written_bytes == before {
                return false;
            }
        }
        true
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.state.lock().waiting_bytes
    }

    pub(super) fn dropped_lines(&self) -> u64 {
        self.state.lock().dropped_lines
    }
}

/// The maximum size of a chunk of several lines. Up to this size, a write to a pipe is atomic, so the lines of processes
/// that share the pipe do not mix. It is also the smallest rotation size.
const CHUNK_BYTES_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_writer_causes_counted_drops_until_it_resumes() {
        let queue = LineQueue::new(4);
        queue.push("a\n", false);
        let in_flight = queue.take();
        queue.mark_writing();
        for text in ["b\n", "c\n", "d\ne\n"] {
            queue.push(text, false);
        }
        assert_eq!(queue.dropped_lines(), 3);
        assert!(!queue.flush(Duration::from_millis(1)));

        queue.mark_written(&in_flight[0]);
        queue.push("f\n", false);
        let rest = queue.take();
        assert_eq!(rest[0].text, "b\nf\n");
        queue.mark_written(&rest[0]);
        assert!(queue.flush(Duration::ZERO));
    }

    #[test]
    fn concurrent_lines_are_written_in_order_and_before_a_flush_returns() {
        const THREADS: usize = 4;
        const LINES: usize = 2000;
        let queue = &LineQueue::new(1 << 20);
        let written = &Mutex::new(vec![Vec::<usize>::new(); THREADS]);
        std::thread::scope(|scope| {
            for thread in 0..THREADS {
                scope.spawn(move || {
                    let mut is_flushed = true;
                    for number in 1..=LINES {
                        queue.push(&format!("{thread} {number}\n"), thread == 0);
                        if number.is_multiple_of(100) {
                            is_flushed &= queue.flush(Duration::from_secs(60));
                            is_flushed &= written.lock()[thread].len() == number;
                        }
                    }
                    assert!(is_flushed);
                });
            }
            let mut count = 0;
            while count < THREADS * LINES {
                for chunk in queue.take() {
                    for (thread, number) in chunk.text.lines().filter_map(|line| line.split_once(' ')) {
                        written.lock()[thread.parse::<usize>().unwrap()].push(number.parse().unwrap());
                        count += 1;
                    }
                    queue.mark_written(&chunk);
                }
            }
        });
        let expected: Vec<usize> = (1..=LINES).collect();
        assert_eq!(*written.lock(), vec![expected; THREADS]);
    }
}
