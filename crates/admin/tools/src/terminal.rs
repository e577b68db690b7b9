//! A tool's environment apart from the cluster: standard output, standard error, standard input and [`Io`].
//!
//! Everything that a script may parse goes to `out`, and diagnostics go to `err`. Both are plain writers so that a test
//! can capture them.

use std::io::{self, BufRead, Write};

use klamm_client::{ClientError, Endpoint};
use klamm_io::Io;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::connection::ClusterTarget;
use crate::failure::{Failure, failure};

/// The streams of one run of a tool.
pub struct Terminal<'a> {
    pub out: &'a mut dyn Write,
    pub err: &'a mut dyn Write,
    pub input: Box<dyn BufRead + Send>,
    /// Whether the session is interactive, so that a prompt should be shown.
    pub is_interactive: bool,
    /// Whether the tool owns the process, so that it may install handlers for SIGINT and SIGTERM.
    pub handles_signals: bool,
    pub io: Io,
    /// The cluster of a tool whose command line has no address.
    pub target: Option<ClusterTarget>,
}

/// Reports that the cluster is not responding. It writes directly to the process's standard error, because the waiting
/// tool holds the [`Terminal`].
pub(crate) fn report_outage(server: &Endpoint, error: Option<&ClientError>) {
    let reason = match error {
        Some(ClientError::Connect { error, .. } | ClientError::UnknownHost { error, .. }) => format!(" ({error})"),
        Some(ClientError::Disconnected { reason, .. }) => format!(" ({reason})"),
        _ => String::new(),
    };
    let _ = writeln!(io::stderr(), "{server} is not responding{reason}; retrying.");
}

/// Like [`report_outage`], for a client whose pending connection may also be waiting for a service ticket.
pub(crate) fn report_outage_with_kerberos(server: &Endpoint, error: Option<&ClientError>) {
    if error.is_some() {
        return report_outage(server, error);
    }
    let _ = writeln!(
        io::stderr(),
        "{server} or the Kerberos KDC is not responding; retrying."
    );
}

/// Reads the next chunk of standard input on another thread, because the read blocks. Returns an empty chunk at end of
/// input.
pub(crate) async fn read_chunk(input: &mut Box<dyn BufRead + Send>, io: &Io) -> io::Result<Vec<u8>> {
    let mut reader = std::mem::replace(input, Box::new(io::empty()));
    let read = move || {
        let chunk = reader.fill_buf().map(<[u8]>::to_vec);
        reader.consume(chunk.as_ref().map_or(0, Vec::len));
        (reader, chunk)
    };
    let chunk;
    (*input, chunk) = io.disk_threads.run(read).await;
    chunk
}

/// Handlers for SIGINT and SIGTERM. Once they are installed, the signals no longer terminate the process, so the tool
/// must wrap every wait in [`ShutdownSignals::run_until_signal`].
#[derive(Debug)]
pub(crate) struct ShutdownSignals {
    /// The streams of SIGINT and SIGTERM, or `None` if the tool does not own the process.
    streams: Option<[Signal; 2]>,
}

impl<'a> Terminal<'a> {
    /// Creates a non-interactive terminal that writes to memory and has no input.
    pub fn in_memory(out: &'a mut Vec<u8>, err: &'a mut Vec<u8>, io: Io) -> Self {
        Self {
            out,
            err,
            input: Box::new(io::empty()),
            is_interactive: false,
            handles_signals: false,
            io,
            target: None,
        }
    }
}

impl Terminal<'_> {
    pub(crate) fn line(&mut self, text: impl std::fmt::Display) -> io::Result<()> {
        writeln!(self.out, "{text}")
    }

    /// Prints and flushes output that Kafka's tools do not have. Unlike them, it reports a write error such as a full disk.
    /// A closed pipe is no error, because the reader has received all that it wants.
    pub(crate) fn print_checked(&mut self, text: impl std::fmt::Display) -> Result<(), Failure> {
        let written = write!(self.out, "{text}").and_then(|()| self.out.flush());
        match written {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err(failure!("Cannot write to standard output: {error}"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn error_line(&mut self, text: impl std::fmt::Display) -> io::Result<()> {
        writeln!(self.err, "{text}")
    }

    /// Prints a table. Each column is as wide as its widest cell and is followed by a tab.
    pub(crate) fn table<const N: usize>(&mut self, rows: &[[String; N]]) -> io::Result<()> {
        write!(self.out, "{}", format_table(rows))
    }

    pub(crate) fn listen_for_signals(&self) -> io::Result<ShutdownSignals> {
        if !self.handles_signals {
            return Ok(ShutdownSignals { streams: None });
        }
        let streams = Some([signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?]);
        Ok(ShutdownSignals { streams })
    }
}

impl ShutdownSignals {
    /// Runs `work`, or cancels it if a signal arrives first. After a signal, the returned failure contains the shell's exit
    /// code for that signal.
    pub(crate) async fn run_until_signal<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let Some([interrupt, terminate]) = &mut self.streams else {
            return work.await;
        };
        tokio::select! {
            biased;
            // Poll the work first, so that it handles anything that was ready before the signal.
            outcome = work => outcome,
            _ = interrupt.recv() => Err(Failure::Exit(INTERRUPTED)),
            _ = terminate.recv() => Err(Failure::Exit(TERMINATED)),
        }
    }
}

/// Formats a table as [`Terminal::table`] prints it.
pub(crate) fn format_table<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    let mut text = String::new();
    for row in rows {
        text.extend(row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}\t")));
        text.push('\n');
    }
    text
}

/// Escapes control characters, because a terminal would interpret them in names that clients or brokers chose.
pub(crate) fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// The shell's exit code for SIGINT: 128 plus the signal number.
const INTERRUPTED: u8 = 130;
/// The shell's exit code for SIGTERM: 128 plus the signal number.
const TERMINATED: u8 = 143;
