//! A progress bar for log loading at startup, shown below the log output on a terminal. If the output is not a terminal,
//! progress is reported only in log messages.

use std::io::{IsTerminal, stderr, stdout};
use std::sync::LazyLock;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use klamm_io::{TaskKind, Tasks, time, watch};
use klamm_lifecycle::{BrokerState, BrokerStatus};
use klamm_replica::LoadingStatus;

/// Shows the bar while the node loads logs before serving.
pub fn show(tasks: &Tasks, loading: watch::Receiver<LoadingStatus>, status: watch::Receiver<BrokerStatus>) {
    if !*IS_TERMINAL {
        return;
    }
    tasks.spawn(TaskKind::LoadBar, async move {
        let mut bar: Option<ProgressBar> = None;
        let draw = |progress: LoadingStatus| {
            if progress.is_done() {
                if let Some(bar) = bar.take() {
                    bar.finish_and_clear();
                }
                return;
            }
            let bar = bar.get_or_insert_with(|| BARS.add(new_bar()));
            bar.set_length(progress.logs_total as u64);
            bar.set_position(progress.logs_done as u64);
        };
        draw_until_serving(loading, status, draw).await;
    });
}

/// Draws the progress and returns once the broker is serving, so logs opened later do not count as startup progress.
async fn draw_until_serving(
    mut loading: watch::Receiver<LoadingStatus>,
    mut status: watch::Receiver<BrokerStatus>,
    mut draw: impl FnMut(LoadingStatus),
) {
    let drawing = async {
        // Wait before showing the bar, so that it does not flicker when the logs load quickly.
        time::sleep(SHOW_DELAY).await;
        while loading.changed().await.is_ok() {
            draw(*loading.borrow());
        }
    };
    tokio::select! {
        biased;
        _ = status.wait_for(|status| status.state >= BrokerState::Running) => {}
        () = drawing => {}
    }
}

/// Runs `write` with the bar hidden.
pub(crate) fn with_bar_hidden<T>(write: impl FnOnce() -> T) -> T {
    if *IS_TERMINAL { BARS.suspend(write) } else { write() }
}

fn new_bar() -> ProgressBar {
    let bar = ProgressBar::no_length();
    // Keep the default style if the template is invalid, which could only result from a bug.
    if let Ok(style) = ProgressStyle::with_template("{wide_bar} {pos}/{len} logs loaded, {eta} left") {
        bar.set_style(style);
    }
    bar
}

const SHOW_DELAY: Duration = Duration::from_millis(500);
static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);
/// Whether both the log output and the bar go to a terminal.
static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| stdout().is_terminal() && stderr().is_terminal());

#[cfg(test)]
mod tests {
    use klamm_io::sim;

    use super::*;

    #[test]
    fn progress_is_drawn_only_during_a_slow_startup() {
        sim::run(1, |_| async move {
            let loaded = |logs_done| LoadingStatus {
                logs_done,
                logs_total: 9,
                segments_remaining: 0,
            };
            let status = |state| BrokerStatus { state, epoch: None };
            let (loading, loading_receiver) = watch::channel(loaded(0));
            let (broker, broker_receiver) = watch::channel(status(BrokerState::Starting));
            let mut drawn = Vec::new();
            let updates = async {
                loading.send_replace(loaded(1));
                time::sleep(SHOW_DELAY * 2).await;
                for logs_done in [2, 9] {
                    loading.send_replace(loaded(logs_done));
                    time::sleep(SHOW_DELAY).await;
                }
                broker.send_replace(status(BrokerState::Running));
                time::sleep(SHOW_DELAY).await;
                // Simulate a topic that is created after startup. Loading its logs must not draw the bar.
                loading.send_replace(loaded(0));
                time::sleep(SHOW_DELAY).await;
            };
            let draw = |progress: LoadingStatus| drawn.push(progress.logs_done);
            tokio::join!(draw_until_serving(loading_receiver, broker_receiver, draw), updates);
            assert_eq!(drawn, [1, 2, 9]);
        });
    }
}
