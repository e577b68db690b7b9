//! Decodes, filters and formats the records of `klamm consume`.

use std::io::{self, ErrorKind, IsTerminal, stdout};

use jiff::Timestamp;
use klamm_client::ConsumedRecord;
use klamm_record_text::{Field, RecordFilter, RecordView, TopicFormats, escape_text, write_json_record};
use klamm_records::RecordHeader;
use klamm_registry_client::RecordPart;

use super::decoder::Decoder;
use super::pipe;
use super::template::{Piece, Template};
use crate::failure::{Failure, Outcome, bail, failure};
use crate::terminal::{Terminal, printable};
use crate::verbs::Session;

pub(super) struct Printer<'a> {
    decoder: Decoder<'a>,
    formats: TopicFormats,
    filter: RecordFilter,
    layout: Layout<'a>,
    /// Whether the output is a terminal, which would interpret control characters. Pipes and files receive the exact bytes.
    escapes: bool,
    undecoded_count: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout<'a> {
    Value,
    /// The key, this separator, and the value.
    KeyAndValue(&'a str),
    Json,
    Template(&'a Template),
    /// No output, for a command that only filters.
    Nothing,
}

/// The result of formatting one record.
pub(super) struct Formatted {
    pub(super) is_match: bool,
    /// The reason why the key or value was used as raw bytes.
    pub(super) warning: Option<String>,
}

impl<'a> Printer<'a> {
    pub(super) fn new(
        session: &'a Session,
        formats: TopicFormats,
        filter: RecordFilter,
        layout: Layout<'a>,
        terminal: &Terminal<'_>,
    ) -> Self {
        Self {
            decoder: Decoder::new(session),
            formats,
            filter,
            layout,
            escapes: terminal.handles_signals && stdout().is_terminal(),
            undecoded_count: 0,
        }
    }

    /// Appends the record's line to `out` if the record matches the filter.
    pub(super) async fn format(&mut self, record: &ConsumedRecord, out: &mut Vec<u8>) -> Result<Formatted, Failure> {
        let (view, warning) = self.select(record).await?;
        view.iter().for_each(|view| self.write_line(view, out));
        Ok(Formatted {
            is_match: view.is_some(),
            warning,
        })
    }

    /// Returns the decoded record if it matches the filter, and the reason why a part was used as raw bytes.
    pub(super) async fn select<'r>(
        &mut self,
        record: &'r ConsumedRecord,
    ) -> Result<(Option<RecordView<'r>>, Option<String>), Failure> {
        if !self.filter.accepts_time(record.timestamp) {
            return Ok((None, None));
        }
        let headers = record.headers.iter().map(|(key, value)| RecordHeader {
            key,
            value: value.as_deref(),
        });
        let mut view = RecordView {
            topic: &record.partition.topic,
            partition: record.partition.partition.0,
            offset: record.offset,
            timestamp: record.timestamp,
            key: Field::new(record.key.as_deref()),
            value: Field::new(record.value.as_deref()),
            headers: headers.collect(),
        };
        let mut warning = None;
        // The first pass decodes only the parts that the filter reads.
        for is_for_filter in [true, false] {
            if is_for_filter && !self.filter.reads_content() {
                continue;
            }
            for part in [RecordPart::Key, RecordPart::Value] {
                if (is_for_filter || self.layout.shows(part))
                    && self.filter.reads(part) == is_for_filter
                    && let Some(encoded) = self.formats.detect(&view, part)
                {
                    match self.decoder.decode(&encoded, view.topic).await {
                        Ok(decoded) => view.set_decoded(part, decoded),
                        Err(error) if error.is_fatal => bail!("{}", explain(record, part, &error.reason)),
                        Err(error) => warning = Some(explain(record, part, &error.reason)),
                    }
                }
            }
            if is_for_filter {
                self.filter.check_types(&view).map_err(Failure::Message)?;
                if !self.filter.matches(&view) {
                    return Ok((None, warning));
                }
            }
        }
        Ok((Some(view), warning))
    }

    /// Applies the filter, and fails if a part that it reads cannot be decoded.
    pub(super) async fn matches(&mut self, record: &ConsumedRecord) -> Result<bool, Failure> {
        if !self.filter.reads_content() {
            return Ok(self.filter.accepts_time(record.timestamp));
        }
        let (view, warning) = self.select(record).await?;
        warning.map_or(Ok(view.is_some()), |warning| Err(Failure::Message(warning)))
    }

    fn write_line(&self, record: &RecordView<'_>, out: &mut Vec<u8>) {
        match self.layout {
            Layout::Json => return write_json_record(record, out),
            Layout::KeyAndValue(separator) => {
                self.write_field(&record.key, out);
                out.extend_from_slice(separator.as_bytes());
                self.write_field(&record.value, out);
            }
            Layout::Value => self.write_field(&record.value, out),
            Layout::Template(template) => template.0.iter().for_each(|piece| self.write_piece(piece, record, out)),
            Layout::Nothing => return,
        }
        out.push(b'\n');
    }

    fn write_piece(&self, piece: &Piece, record: &RecordView<'_>, out: &mut Vec<u8>) {
        match piece {
            Piece::Text(text) => out.extend_from_slice(text.as_bytes()),
            Piece::Topic => out.extend_from_slice(record.topic.as_bytes()),
            Piece::Partition => out.extend(record.partition.to_string().bytes()),
            Piece::Offset => out.extend(record.offset.to_string().bytes()),
            Piece::Timestamp => out.extend(record.timestamp.to_string().bytes()),
            Piece::Time => {
                let time = Timestamp::from_millisecond(record.timestamp).ok();
                let text = time.filter(|_| record.timestamp >= 0).map(|time| format!("{time:.3}"));
                out.extend_from_slice(text.as_deref().unwrap_or("null").as_bytes());
            }
            Piece::Part(part) => self.write_field(record.field(*part), out),
            Piece::Headers => {
                for (index, header) in record.headers.iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    self.write_field(&Field::new(Some(header.key)), out);
                    out.push(b'=');
                    self.write_field(&Field::new(header.value), out);
                }
            }
            Piece::Header(name) => {
                let header = record.headers.iter().rfind(|header| header.key == name.as_bytes());
                self.write_field(&Field::new(header.and_then(|header| header.value)), out);
            }
        }
    }

    fn write_field(&self, field: &Field<'_>, out: &mut Vec<u8>) {
        match (&field.decoded, field.bytes) {
            (Some(decoded), _) => out.extend_from_slice(decoded.to_dated_text().as_bytes()),
            (None, Some(bytes)) if self.escapes => out.extend_from_slice(escape_text(bytes).as_bytes()),
            (None, bytes) => out.extend_from_slice(bytes.unwrap_or(b"null")),
        }
    }

    /// Counts a record that was not decoded, and prints the first such warning.
    pub(super) fn warn(&mut self, warning: &str, terminal: &mut Terminal<'_>) -> Outcome {
        self.undecoded_count += 1;
        if self.undecoded_count == 1 {
            terminal.error_line(format!("WARN {warning}"))?;
        }
        Ok(())
    }

    pub(super) fn check_all_decoded(&self) -> Outcome {
        match self.undecoded_count {
            0 => Ok(()),
            count => Err(failure!(
                "Records that could not be decoded and were used as raw bytes: {count}."
            )),
        }
    }
}

impl Layout<'_> {
    fn shows(self, part: RecordPart) -> bool {
        match self {
            Self::Value => part == RecordPart::Value,
            Self::KeyAndValue(_) | Self::Json => true,
            Self::Template(template) => template.0.contains(&Piece::Part(part)),
            Self::Nothing => false,
        }
    }
}

/// Writes and flushes formatted lines. A closed pipe ends the command successfully, because its reader has all that it wants.
pub(super) fn print(lines: &[u8], terminal: &mut Terminal<'_>) -> Outcome {
    let written = terminal.out.write_all(lines).and_then(|()| terminal.out.flush());
    written.map_err(explain_write_error)
}

/// Like [`print()`], but writes on another thread, so that a slow reader does not block a group's heartbeats. For a pipe, it
/// returns once the reader has taken the lines.
pub(super) async fn print_in_background(lines: &[u8], terminal: &mut Terminal<'_>) -> Outcome {
    // The output is the process's standard output only if the tool owns the process.
    if lines.is_empty() || !terminal.handles_signals {
        return print(lines, terminal);
    }
    let lines = lines.to_vec();
    let write = move || -> io::Result<()> {
        let mut rest = &lines[..];
        while !rest.is_empty() {
            // A blocked write must not hold the lock of `Stdout`, which the process needs to exit.
            let count = rustix::io::retry_on_intr(|| rustix::io::write(stdout(), rest))?;
            rest = &rest[count..];
        }
        if pipe::is_output_a_pipe() {
            pipe::wait_until_read()
        } else {
            Ok(())
        }
    };
    terminal.io.disk_threads.run(write).await.map_err(explain_write_error)
}

fn explain_write_error(error: io::Error) -> Failure {
    match error.kind() {
        ErrorKind::BrokenPipe => Failure::Done,
        _ => failure!("Cannot write to standard output: {error}"),
    }
}

fn explain(record: &ConsumedRecord, part: RecordPart, reason: &str) -> String {
    printable(&format!(
        "The {part} at offset {} of {} is not decoded. {reason} For other data, use --{part}-format, such as hex or int64.",
        record.offset, record.partition
    ))
}
