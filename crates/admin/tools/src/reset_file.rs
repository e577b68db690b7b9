//! Reads the CSV file of an offset reset, whose rows are `topic,partition,offset` with an optional leading group.
//!
//! The file may come from a spreadsheet: the separator can be a comma, a semicolon or a tab, and a header row, empty rows,
//! empty trailing columns and `#` comments are skipped. Any other row is an error, because skipping it would silently leave
//! a partition out of the reset.

use std::io::ErrorKind;

use csv::{ReaderBuilder, StringRecord, Trim};
use klamm_types::TopicPartition;

use crate::failure::{Failure, failure};
use crate::terminal::Terminal;
use crate::text_file;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ResetRow {
    pub group: Option<String>,
    pub partition: TopicPartition,
    pub offset: i64,
}

pub(crate) fn read(path: &str, terminal: &Terminal<'_>) -> Result<Vec<ResetRow>, Failure> {
    let text = text_file::read(path, terminal).map_err(|error| match error.kind() {
        ErrorKind::NotFound => failure!("java.nio.file.NoSuchFileException: {path}"),
        _ => failure!("Unable to read file {path}: {error}"),
    })?;
    parse(&text).map_err(|reason| failure!("Cannot parse {path}: {reason}"))
}

fn parse(text: &str) -> Result<Vec<ResetRow>, String> {
    let mut reader = ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .trim(Trim::All)
        .delimiter(detect_separator(text))
        .from_reader(text.as_bytes());
    let mut rows = Vec::new();
    for record in reader.records() {
        let record = record.map_err(|error| error.to_string())?;
        let mut fields: Vec<&str> = record.iter().collect();
        while fields.pop_if(|field| field.is_empty()).is_some() {}
        match parse_row(&fields) {
            // A group ID can start with `#`, but a topic name cannot.
            Ok(row) if row.group.is_none() && row.partition.topic.as_str().starts_with('#') => {}
            Ok(row) => rows.push(row),
            Err(_) if is_ignorable(&fields) => {}
            Err(reason) => return Err(format!("line {}: {reason}", line_number(text, &record))),
        }
    }
    Ok(rows)
}

/// Returns the separator before the offset in the first row that ends with a number. The end of the row is used because a
/// group ID can contain any character.
fn detect_separator(text: &str) -> u8 {
    let is_separator = |c: char| matches!(c, ',' | ';' | '\t');
    let mut lines = text.split(['\n', '\r']).filter(|line| !line.starts_with('#'));
    let separator = lines.find_map(|line| {
        let line = line.trim_end_matches(|c| is_separator(c) || c == ' ' || c == '"');
        let before_offset = &line[..line.strip_suffix(|c: char| c.is_ascii_digit())?.rfind(is_separator)? + 1];
        // A tab after a comma or semicolon is padding.
        let unpadded = before_offset
            .trim_end()
            .bytes()
            .last()
            .filter(|last| is_separator(char::from(*last)));
        unpadded.or(Some(b'\t'))
    });
    separator.unwrap_or(b',')
}

fn parse_row(fields: &[&str]) -> Result<ResetRow, String> {
    // The CSV reader keeps the quotes of a field that has a space before its opening quote.
    let fields: Vec<&str> = fields.iter().map(|field| unquote(field)).collect();
    let (group, [topic, partition, offset]) = match fields[..] {
        [topic, partition, offset] => (None, [topic, partition, offset]),
        [group, topic, partition, offset] => (Some(group.to_owned()), [topic, partition, offset]),
        _ => {
            return Err(format!(
                "expected [GROUP,]TOPIC,PARTITION,OFFSET but found '{}'",
                fields.join(",")
            ));
        }
    };
    let partition = partition
        .parse()
        .map_err(|_| format!("the partition '{partition}' is not an integer"))?;
    let offset = offset
        .parse()
        .map_err(|_| format!("the offset '{offset}' is not an integer"))?;
    Ok(ResetRow {
        group,
        partition: TopicPartition::new(topic, partition),
        offset,
    })
}

fn unquote(field: &str) -> &str {
    field
        .strip_prefix('"')
        .and_then(|field| field.strip_suffix('"'))
        .unwrap_or(field)
}

/// Returns whether a row is empty, a comment, Excel's `sep=` line, or a header with the columns in the expected order.
fn is_ignorable(fields: &[&str]) -> bool {
    let names = |field: &str, column: &str| field.to_lowercase().contains(column);
    match fields {
        [] => true,
        [first, ..] if first.starts_with('#') || first.starts_with("sep=") => true,
        [.., topic, partition, offset] => {
            names(topic, "topic") && names(partition, "partition") && names(offset, "offset")
        }
        _ => false,
    }
}

/// Returns the line of a record. The reader's own position is before any blank lines that precede the record.
fn line_number(text: &str, record: &StringRecord) -> usize {
    let position = record.position().map_or(0, |position| position.byte() as usize);
    let rest = text
        .get(position..)
        .unwrap_or_default()
        .trim_start_matches(['\r', '\n']);
    let before = text.strip_suffix(rest).unwrap_or_default();
    before.replace("\r\n", "\n").split(['\r', '\n']).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(group: Option<&str>, partition: i32, offset: i64) -> ResetRow {
        ResetRow {
            group: group.map(str::to_owned),
            partition: TopicPartition::new("t", partition),
            offset,
        }
    }

    #[test]
    fn files_are_read_as_spreadsheets_save_them() {
        for text in [
            "t,0,5\nt,1,7",
            "t,0,5\r\n\r\nt,1,7\r\n,,\r\n",
            "t,0,5\rt,1,7\r",
            "\"t\",\"0\",\"5\"\n t , \"1\",\t7 \n",
            "t,\t0,\t5\nt,\t1,\t7\n",
            "sep=;\nTopic;Partition;New offset\nt;0;5;\nt;1;7;\n",
            "t,0,5\n#t,1,6\n# t,2,0\nt,1,7\n",
            "# Rollback, attempt 2\nt\t0\t5\nt\t1\t7\n",
        ] {
            assert_eq!(parse(text), Ok(vec![row(None, 0, 5), row(None, 1, 7)]), "{text:?}");
        }
        assert_eq!(parse("\"a,\"\"b;\",t,0,5\n"), Ok(vec![row(Some("a,\"b;"), 0, 5)]));
    }

    #[test]
    fn an_invalid_row_is_reported_with_its_line() {
        for (text, expected) in [
            (
                "t,0,5\r\n\r\nt,1,1.2E+11\r\n",
                "line 3: the offset '1.2E+11' is not an integer",
            ),
            (
                "topic,offset,partition\nt,5,0",
                "line 1: the partition 'offset' is not an integer",
            ),
            (
                "t,0,5\nt,1,\n",
                "line 2: expected [GROUP,]TOPIC,PARTITION,OFFSET but found 't,1'",
            ),
        ] {
            assert_eq!(parse(text), Err(expected.to_owned()));
        }
    }
}
