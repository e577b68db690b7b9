//! The metrics of the log's queues.

use klamm_io::metrics::{Collect, Metric, Sample};

use super::writers::{QUEUE_BYTES_MAX, Writers};

impl Collect for Writers {
    fn collect(&self, samples: &mut Vec<Sample>) {
        for (destination, queue) in [("file", self.file.as_ref()), ("stdout", Some(&self.stdout))] {
            let Some(queue) = queue else { continue };
            let labels = || vec![("destination", destination.to_owned())];
            samples.push(Sample::counter(&DROPPED_LINES, labels(), queue.dropped_lines()));
            samples.push(Sample::count(&WAITING_BYTES, labels(), queue.waiting_bytes()));
            samples.push(Sample::count(&WAITING_BYTES_MAX, labels(), QUEUE_BYTES_MAX));
        }
    }
}

static DROPPED_LINES: Metric = Metric {
    name: "klamm_logging_dropped_lines_total",
    mbean: None,
    help: "Number of log lines dropped because the output was blocked or too slow",
};
static WAITING_BYTES: Metric = Metric {
    name: "klamm_logging_waiting_bytes",
    mbean: None,
    help: "Bytes of log lines queued for writing",
};
static WAITING_BYTES_MAX: Metric = Metric {
    name: "klamm_logging_waiting_bytes_max",
    mbean: None,
    help: "Capacity of the queue of log lines in bytes",
};
