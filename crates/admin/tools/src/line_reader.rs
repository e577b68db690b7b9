//! Parses lines of standard input into records: optional headers, an optional key, then the value.

use bytes::Bytes;
use klamm_client::ProducerRecord;
use klamm_config::Properties;
use klamm_io::Io;
use klamm_pattern::Pattern;

use crate::failure::{Failure, bail, failure};
use crate::{properties, topic_filter};

/// A parser that splits a line into headers, key and value.
#[derive(Clone, Debug)]
pub(crate) struct LineReader {
    topic: String,
    parses_key: bool,
    key_separator: String,
    parses_headers: bool,
    headers_delimiter: String,
    headers_separator: String,
    /// `headers.separator` is a regular expression, unlike the other separators.
    headers_pattern: Pattern,
    headers_key_separator: String,
    ignores_errors: bool,
    null_marker: Option<String>,
    line_number: u64,
}

/// Splits a byte stream into lines like Java's `readLine`: at `\n`, `\r` or `\r\n`.
#[derive(Debug, Default)]
pub(crate) struct LineSplitter {
    partial_line: Vec<u8>,
    is_after_return: bool,
}

impl LineReader {
    pub(crate) fn new(topic: &str, properties: &Properties) -> Result<Self, Failure> {
        let text = |key: &str, default: &str| properties.get(key).unwrap_or(default).to_owned();
        let flag = |key: &str| properties::flag(properties, key, false);
        let headers_separator = text("headers.separator", ",");
        let reader = Self {
            topic: topic.to_owned(),
            parses_key: flag("parse.key"),
            key_separator: text("key.separator", "\t"),
            parses_headers: flag("parse.headers"),
            headers_delimiter: text("headers.delimiter", "\t"),
            headers_pattern: topic_filter::compile(&headers_separator, &headers_separator)?,
            headers_separator,
            headers_key_separator: text("headers.key.separator", ":"),
            ignores_errors: flag("ignore.error"),
            null_marker: properties.get("null.marker").map(str::to_owned),
            line_number: 0,
        };
        reader.check()?;
        Ok(reader)
    }

    /// Checks that the separators differ from each other and from the null marker.
    fn check(&self) -> Result<(), Failure> {
        let named = [
            ("headers.delimiter", &self.headers_delimiter),
            ("headers.separator", &self.headers_separator),
            ("headers.key.separator", &self.headers_key_separator),
        ];
        for (i, (name, value)) in named.iter().enumerate() {
            if let Some((other, _)) = named[i + 1..].iter().find(|(_, other)| other == value) {
                bail!("{name} and {other} may not be equal");
            }
        }
        let order = [
            ("key.separator", &self.key_separator),
            ("headers.separator", &self.headers_separator),
            ("headers.delimiter", &self.headers_delimiter),
            ("headers.key.separator", &self.headers_key_separator),
        ];
        match order
            .iter()
            .find(|(_, value)| Some(*value) == self.null_marker.as_ref())
        {
            Some((name, _)) => Err(failure!("null.marker and {name} may not be equal")),
            None => Ok(()),
        }
    }

    /// Returns the number of the last line that was parsed or skipped.
    pub(crate) fn line_number(&self) -> u64 {
        self.line_number
    }

    pub(crate) fn skip_line(&mut self) {
        self.line_number += 1;
    }

    pub(crate) fn is_null_marker(&self, text: &str) -> bool {
        self.null_marker.as_deref() == Some(text)
    }

    pub(crate) fn parse(&mut self, line: &str) -> Result<ProducerRecord, Failure> {
        self.line_number += 1;
        let mut rest = line;
        let headers = self.take(
            self.parses_headers,
            line,
            &mut rest,
            &self.headers_delimiter,
            "headers delimiter",
        )?;
        let key = self.take(self.parses_key, line, &mut rest, &self.key_separator, "key separator")?;
        let headers = match headers.filter(|headers| !self.is_null_marker(headers)) {
            Some(headers) => self.headers(headers)?,
            None => Vec::new(),
        };
        Ok(ProducerRecord {
            topic: self.topic.clone(),
            key: key.and_then(|key| self.bytes(key)),
            value: self.bytes(rest),
            headers,
            ..ProducerRecord::default()
        })
    }

    /// Returns the part of `rest` before `separator`, and advances `rest` past the separator.
    fn take<'a>(
        &self,
        enabled: bool,
        line: &str,
        rest: &mut &'a str,
        separator: &str,
        name: &str,
    ) -> Result<Option<&'a str>, Failure> {
        if !enabled {
            return Ok(None);
        }
        match rest.split_once(separator) {
            Some((part, after)) => {
                *rest = after;
                Ok(Some(part))
            }
            None if self.ignores_errors => Ok(None),
            None => {
                let number = self.line_number;
                Err(failure!(
                    "org.apache.kafka.common.KafkaException: No {name} found on line number {number}: '{line}'"
                ))
            }
        }
    }

    fn headers(&self, text: &str) -> Result<Vec<(Bytes, Option<Bytes>)>, Failure> {
        let header = |pair: &str| match pair.split_once(self.headers_key_separator.as_str()) {
            Some((key, _)) if self.is_null_marker(key) => Err(failure!(
                "org.apache.kafka.common.KafkaException: Header keys should not be equal to the null marker '{key}' as \
                 they can't be null"
            )),
            Some((key, value)) => Ok((Bytes::copy_from_slice(key.as_bytes()), self.bytes(value))),
            None if self.ignores_errors => Ok((Bytes::copy_from_slice(pair.as_bytes()), None)),
            None => {
                let number = self.line_number;
                Err(failure!(
                    "org.apache.kafka.common.KafkaException: No header key separator found in pair '{pair}' on line \
                     number {number}"
                ))
            }
        };
        let pairs = self.headers_pattern.split(text);
        let pairs = pairs.map_err(|error| failure!("headers.separator: {error}"))?;
        pairs.into_iter().map(header).collect()
    }

    fn bytes(&self, text: &str) -> Option<Bytes> {
        (!self.is_null_marker(text)).then(|| Bytes::copy_from_slice(text.as_bytes()))
    }
}

/// Returns the length at which a tool rejects a line or a file instead of running out of memory.
pub(crate) fn line_bytes_max(io: &Io) -> usize {
    crate::admin::record_bytes_max(io).min(256 << 20)
}

impl LineSplitter {
    /// Returns the lines that `chunk` completes. An empty chunk is the end of the input.
    pub(crate) fn split(&mut self, chunk: &[u8]) -> Vec<Vec<u8>> {
        if chunk.is_empty() {
            self.finish().into_iter().collect()
        } else {
            self.push(chunk)
        }
    }

    pub(crate) fn partial_bytes(&self) -> usize {
        self.partial_line.len()
    }

    /// Appends `bytes` to the input, and returns the lines that are now complete.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Vec<Vec<u8>> {
        let mut lines = Vec::new();
        let mut start = 0;
        for end in memchr::memchr2_iter(b'\n', b'\r', bytes) {
            let is_crlf = self.is_after_return && end == start && bytes[end] == b'\n';
            if !is_crlf {
                let mut line = std::mem::take(&mut self.partial_line);
                line.extend_from_slice(&bytes[start..end]);
                lines.push(line);
            }
            self.is_after_return = bytes[end] == b'\r';
            start = end + 1;
        }
        self.is_after_return &= start == bytes.len();
        self.partial_line.extend_from_slice(&bytes[start..]);
        lines
    }

    /// Returns the unterminated last line, if any.
    pub(crate) fn finish(&mut self) -> Option<Vec<u8>> {
        (!self.partial_line.is_empty()).then(|| std::mem::take(&mut self.partial_line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &str, line: &str) -> Result<String, String> {
        let mut properties = Properties::new();
        properties::add_pairs(&mut properties, pairs.split_whitespace());
        let mut reader = LineReader::new("t", &properties).map_err(|f| f.to_string())?;
        let record = reader.parse(line).map_err(|f| f.to_string())?;
        let text = |bytes: Option<Bytes>| bytes.map_or("-".to_owned(), |b| String::from_utf8_lossy(&b).into_owned());
        let headers: Vec<String> = record
            .headers
            .into_iter()
            .map(|(k, v)| format!("{}={}", text(Some(k)), text(v)))
            .collect();
        Ok(format!(
            "{} {} [{}]",
            text(record.key),
            text(record.value),
            headers.join(" ")
        ))
    }

    #[test]
    fn lines_are_parsed_into_records() {
        let check = |pairs: &str, line: &str, expected: &str| assert_eq!(parse(pairs, line).as_deref(), Ok(expected));
        check("", "a\tb", "- a\tb []");
        check("parse.key=true", "a\tb\tc", "a b\tc []");
        check("parse.key=true key.separator=:", "a:b", "a b []");
        check("parse.headers=true parse.key=TRUE", "h:1,i:2\tk\tv", "k v [h=1 i=2]");
        check("parse.key=true ignore.error=true", "b", "- b []");
        check("parse.key=true null.marker=NULL", "NULL\tNULL", "- - []");
        check("parse.headers=true null.marker=NULL", "h:NULL\tv", "- v [h=-]");
    }

    #[test]
    fn invalid_lines_and_properties_are_reported() {
        let check = |pairs: &str, line: &str, expected: &str| {
            let error = parse(pairs, line).unwrap_err();
            assert!(error.ends_with(expected), "{error}");
        };
        check("parse.key=true", "b", "No key separator found on line number 1: 'b'");
        check(
            "parse.headers=true",
            "h\tb",
            "No header key separator found in pair 'h' on line number 1",
        );
        check(
            "headers.separator=:",
            "",
            "headers.separator and headers.key.separator may not be equal",
        );
        check(
            "null.marker=,",
            "",
            "null.marker and headers.separator may not be equal",
        );
    }

    #[test]
    fn line_endings_match_java() {
        let mut lines = LineSplitter::default();
        let mut all = lines.push(b"a\r");
        all.extend(lines.push(b"\nb\n\nc\rd"));
        assert_eq!(all, ["a", "b", "", "c"].map(str::as_bytes));
        assert_eq!(lines.finish(), Some(b"d".to_vec()));
        assert_eq!(lines.finish(), None);
        assert_eq!(lines.push(b"\ne\r\n\n"), ["", "e", ""].map(str::as_bytes));
    }

    #[test]
    fn the_headers_separator_is_a_regular_expression() {
        let properties = Properties::parse_text("parse.headers=true\nheaders.separator=[;|] *").unwrap();
        let record = LineReader::new("t", &properties)
            .unwrap()
            .parse("a:1; b:2|\tvalue")
            .unwrap();
        let keys: Vec<&[u8]> = record.headers.iter().map(|(key, _)| &key[..]).collect();
        assert_eq!(keys, [b"a", b"b"]);
    }
}
