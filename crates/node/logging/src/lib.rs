//! A node's log: the levels of its loggers, the format of its lines, and their destinations.
//!
//! Lines that scripts wait for use Kafka's class name as their target. Other lines use their module path. Logging is
//! configured by the environment, not by the properties file, so that errors in that file can be logged.
//!
//! A thread that logs only queues its line, so the process must call [`flush`] before it exits.

mod file;
mod format;
mod levels;
pub mod load_bar;
mod log4j;
mod loggers;
mod metrics;
mod queue;
mod settings;
mod writers;

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use anyhow::Context as _;
use jiff::ZonedDateTime;
use klamm_config_loader::LocalSource;
use klamm_io::{Metrics, ProcessEnvironment, RealDisk};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use self::file::{LogFile, Rotation};
use self::format::{Entry, Format};
use self::settings::Settings;
use self::writers::{Writers, print_error_with_timeout};

pub use levels::process_levels;

/// The destinations of the log lines.
struct Output {
    format: Format,
    writers: Arc<Writers>,
    stdout: StdoutUse,
    has_started: AtomicBool,
}

/// The lines that go to standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StdoutUse {
    All,
    /// All lines until the node has started, and afterwards only the line that reports the shutdown.
    Startup,
    Unused,
}

/// The layer that passes enabled events to the [`Output`].
struct OutputLayer(&'static Output);

/// Starts the log of `klamm server` on standard output, and in `server.log` if a directory is configured. A problem with
/// the logging settings causes a warning, not a failure.
pub fn start_server(source: LocalSource<'_>, properties_file: Option<&Path>) {
    let mut settings = Settings::read(source, properties_file);
    let path = settings
        .directory
        .as_ref()
        .map(|directory| directory.join("server.log"));
    let file = path.and_then(|path| {
        let opened = LogFile::open(&path, settings.rotation);
        let warn = |error: &io::Error| {
            let path = path.display();
            settings.warnings.push(format!(
                "cannot write {path}: {error}; set LOG_DIR to a writable directory"
            ));
        };
        opened.inspect_err(warn).ok()
    });
    let stdout = if file.is_some() {
        settings.stdout
    } else {
        StdoutUse::All
    };
    start(settings, file, stdout);
}

/// Returns the warnings that `klamm server` would log about its logging settings, without starting the log.
pub fn check_settings(source: LocalSource<'_>, properties_file: Option<&Path>) -> Vec<String> {
    Settings::read(source, properties_file).warnings
}

/// Starts the log of a development node in the file at `path`, or on standard output if `path` is `None`.
pub fn start_dev(path: Option<&Path>) -> anyhow::Result<()> {
    let source = LocalSource {
        disk: &RealDisk,
        environment: &ProcessEnvironment::real(),
    };
    let open =
        |path: &Path| LogFile::open(path, DEV_ROTATION).with_context(|| format!("cannot write {}", path.display()));
    let stdout = if path.is_some() {
        StdoutUse::Unused
    } else {
        StdoutUse::All
    };
    start(Settings::read(source, None), path.map(open).transpose()?, stdout);
    Ok(())
}

/// Returns the notice that a node prints at startup unless it is a release build.
pub fn build_notice() -> Option<&'static str> {
    let is_release = matches!(env!("KLAMM_BUILD_IS_RELEASE"), "true");
    (!is_release).then_some("This is a development build. For production or benchmarks, use cargo build --release.")
}

/// Adds the metrics of the log's queues to a node's registry.
pub fn register_metrics(registry: &Metrics) {
    if let Some(output) = OUTPUT.get() {
        registry.register(&output.writers);
    }
}

/// Records that the node has logged its last startup line.
pub fn mark_started() {
    if let Some(output) = OUTPUT.get() {
        output.has_started.store(true, Ordering::Relaxed);
    }
}

/// Prints a line that Kafka's tools print before a node starts. In a JSON log, the line becomes a log entry.
pub fn print_progress(line: &str) {
    if OUTPUT.get().is_some_and(|output| output.format == Format::Json) {
        tracing::info!("{line}");
    } else {
        print(&format!("{line}\n"));
    }
}

/// Prints whole lines to standard output, after the lines that have been logged so far.
pub fn print(text: &str) {
    match OUTPUT.get() {
        Some(output) => output.writers.stdout.push(text, false),
        None => print!("{text}"),
    }
}

/// Waits until all lines that have been logged so far are written. Returns `false` if a destination is blocked.
pub fn flush() -> bool {
    OUTPUT.get().is_none_or(|output| output.writers.flush())
}

/// Writes the error with which the process exits to the log file and to standard error, after all queued lines.
pub fn print_fatal_error(message: &str) {
    copy_error_to_file(message);
    flush();
    print_error_with_timeout(message);
}

fn copy_error_to_file(message: &str) {
    if let Some(output) = OUTPUT.get()
        && let Some(file) = &output.writers.file
    {
        let entry = Entry::new(Level::ERROR, "kafka.Kafka$", message);
        file.push(&output.format.line(&entry, &ZonedDateTime::now()), false);
    }
}

fn start(settings: Settings, file: Option<LogFile>, stdout: StdoutUse) {
    // If logging is started twice in one process, the first settings stay in use.
    let output = OUTPUT.get_or_init(|| Output {
        format: settings.format,
        writers: Writers::start(file),
        stdout,
        has_started: AtomicBool::new(false),
    });
    let filter = levels::create_filter(settings.levels);
    if tracing_subscriber::registry()
        .with(filter)
        .with(OutputLayer(output))
        .try_init()
        .is_err()
    {
        return;
    }
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.to_string();
        copy_error_to_file(&message);
        if flush() {
            print_panic(panic);
        } else {
            // Standard error often shares the blocked pipe or disk, and the thread must unwind for the node to exit.
            print_error_with_timeout(&message);
        }
    }));
    tracing::info!(
        target: "org.apache.kafka.common.utils.AppInfoParser",
        pid = std::process::id(),
        "Starting Klamm {}, compatible with Apache Kafka {}",
        env!("CARGO_PKG_VERSION"),
        klamm_metadata::KAFKA_VERSION
    );
    if let Some(notice) = build_notice() {
        tracing::info!("{notice}");
    }
    for path in &settings.log4j_files {
        tracing::info!(
            "using the log levels in {}; its appenders and layouts are ignored",
            path.display()
        );
    }
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
}

impl<S: Subscriber> Layer<S> for OutputLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let output = self.0;
        let line = output.format.line(&Entry::from_event(event), &ZonedDateTime::now());
        let is_for_stdout = match output.stdout {
            StdoutUse::All => true,
            StdoutUse::Startup => {
                let is_lifecycle = event.metadata().target() == "kafka.server.KafkaRaftServer";
                is_lifecycle || !output.has_started.load(Ordering::Relaxed)
            }
            StdoutUse::Unused => false,
        };
        if let Some(file) = &output.writers.file {
            file.push(&line, output.stdout == StdoutUse::Startup && !is_for_stdout);
        }
        if is_for_stdout {
            output.writers.stdout.push(&line, false);
        }
    }
}

static OUTPUT: OnceLock<Output> = OnceLock::new();
const DEV_ROTATION: Rotation = Rotation {
    bytes_max: 32 << 20,
    backups: 1,
};
