//! Progress reporting for long operations: a bar below the output on a terminal, otherwise periodic lines on standard
//! error.

use std::io;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use klamm_io::Monotonic;

use crate::terminal::Terminal;

/// The progress of an operation that consists of many equal steps.
pub(crate) struct Progress {
    bar: ProgressBar,
    /// The label, such as `log directories formatted`.
    label: &'static str,
    reported_at: Monotonic,
}

impl Progress {
    pub(crate) fn new(label: &'static str, terminal: &Terminal<'_>) -> Self {
        let bar = if terminal.is_interactive {
            ProgressBar::no_length()
        } else {
            ProgressBar::hidden()
        };
        // An invalid template would be a bug here, and the default style is good enough.
        if let Ok(style) = ProgressStyle::with_template("{wide_bar} {pos}/{len} {msg}") {
            bar.set_style(style);
        }
        bar.set_message(label);
        Self {
            bar,
            label,
            reported_at: terminal.io.clock.monotonic(),
        }
    }

    /// Updates the progress. `line` is the tool's regular output, which goes to standard output above the bar.
    pub(crate) fn set(&mut self, done: usize, total: usize, line: &str, terminal: &mut Terminal<'_>) -> io::Result<()> {
        self.bar.suspend(|| {
            terminal.line(line)?;
            // Flush, because the user is waiting for this line.
            terminal.out.flush()
        })?;
        self.bar.set_length(total as u64);
        self.bar.set_position(done as u64);
        let now = terminal.io.clock.monotonic();
        if !terminal.is_interactive && now.since(self.reported_at) >= REPORT_INTERVAL {
            self.reported_at = now;
            terminal.error_line(format!("{done} of {total} {}", self.label))?;
        }
        Ok(())
    }

    /// Hides the bar while `action` uses the terminal.
    pub(crate) fn suspend<T>(&self, action: impl FnOnce() -> T) -> T {
        self.bar.suspend(action)
    }

    pub(crate) fn finish(self) {
        self.bar.finish_and_clear();
    }
}

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use klamm_io::{sim, time};

    use super::*;

    #[test]
    fn progress_goes_to_standard_error_without_a_terminal() {
        sim::run(1, |simulation| async move {
            let mut out = Vec::new();
            let mut err = Vec::new();
            let mut terminal = Terminal::in_memory(&mut out, &mut err, simulation.host("h").io());
            let mut progress = Progress::new("directories formatted", &terminal);
            for done in 0..5 {
                let line = format!("Formatting {done}.");
                progress.set(done, 5, &line, &mut terminal).unwrap();
                time::sleep(Duration::from_millis(600)).await;
            }
            progress.finish();
            let text = |bytes| String::from_utf8(bytes).unwrap();
            assert_eq!(text(out).lines().count(), 5, "every line of regular output is printed");
            assert_eq!(
                text(err),
                "2 of 5 directories formatted\n4 of 5 directories formatted\n"
            );
        });
    }
}
