//! A record's headers as the text of a form.
//!
//! A header is `name: value`. Each further line of its value starts with `|`, and a name is a JSON string if it would
//! otherwise be read differently. A binary value is hex with `0x`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_record_text::{Format, as_text, write_compact_json};
use serde_json::Deserializer;

use crate::failure::Failure;

pub(super) type Header = (Vec<u8>, Option<Vec<u8>>);

/// Formats one header, without a final line break.
pub(super) fn format_header((name, value): &Header) -> String {
    let is_plain = |name: &&str| {
        name.trim() == *name && !name.starts_with(['"', CONTINUATION]) && !name.contains([':', '\n', '\r'])
    };
    let name = as_text(name)
        .filter(is_plain)
        .map_or_else(|| quote(name), str::to_owned);
    let value = value.as_deref().unwrap_or_default();
    let value = as_text(value).map_or_else(
        || const_hex::encode_prefixed(value),
        |text| text.replace("\r\n", "\n").replace(['\r', '\n'], "\n| "),
    );
    format!("{name}: {value}")
}

/// Parses the text of a form. Each of the `originals` whose text is unchanged keeps its exact bytes.
pub(super) fn parse_headers(text: &str, originals: &[Header]) -> Result<Vec<Header>, Failure> {
    let mut unedited: BTreeMap<String, VecDeque<&Header>> = BTreeMap::new();
    // A binary header remains binary after either its name or its digits are edited.
    let mut binary_texts = BTreeSet::new();
    for header in originals {
        unedited.entry(format_header(header)).or_default().push_back(header);
        if let Some(value) = header.1.as_deref().filter(|value| as_text(value).is_none()) {
            binary_texts.insert(String::from_utf8_lossy(&header.0).into_owned());
            binary_texts.insert(const_hex::encode_prefixed(value));
        }
    }
    let mut entries: Vec<String> = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        match entries.last_mut().filter(|_| line.starts_with(CONTINUATION)) {
            Some(entry) => entry.extend(["\n", line]),
            None => entries.push(line.to_owned()),
        }
    }
    let parse = |entry: &String| {
        let original = unedited.get_mut(entry).and_then(VecDeque::pop_front);
        original.cloned().map_or_else(|| parse_header(entry, &binary_texts), Ok)
    };
    entries.iter().map(parse).collect()
}

fn parse_header(entry: &str, binary_texts: &BTreeSet<String>) -> Result<Header, Failure> {
    let mut lines = entry.split('\n');
    let first = lines.next().unwrap_or_default();
    let (name, value) = split_name(first.trim_start()).ok_or_else(|| {
        Failure::invalid(format!(
            "Invalid header “{first}”: expected name: value. Start each further line of a value with {CONTINUATION}."
        ))
    })?;
    let mut value = value.trim().to_owned();
    for line in lines.filter_map(|line| line.strip_prefix(CONTINUATION)) {
        value.extend(["\n", line.strip_prefix(' ').unwrap_or(line)]);
    }
    let is_hex = value.starts_with("0x") && (binary_texts.contains(&name) || binary_texts.contains(&value));
    let format = if is_hex { Format::Hex } else { Format::Text };
    let bytes = format
        .encode(&value)
        .map_err(|reason| Failure::invalid(format!("Cannot encode the header {name}: {reason}.")))?;
    Ok((name.into_bytes(), Some(bytes)))
}

/// Splits a line after its name and the colon.
fn split_name(line: &str) -> Option<(String, &str)> {
    if !line.starts_with('"') {
        return line
            .split_once(':')
            .map(|(name, value)| (name.trim().to_owned(), value));
    }
    let mut strings = Deserializer::from_str(line).into_iter::<String>();
    let name = strings.next()?.ok()?;
    Some((name, line.get(strings.byte_offset()..)?.trim_start().strip_prefix(':')?))
}

fn quote(name: &[u8]) -> String {
    let json = serde_json::Value::from(String::from_utf8_lossy(name)).to_string();
    let mut escaped = Vec::new();
    write_compact_json(json.as_bytes(), &mut escaped);
    String::from_utf8_lossy(&escaped).into_owned()
}

const CONTINUATION: char = '|';

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_header_parses_to_the_same_header() {
        for name in ["a", "a: b", "", " a", "|a", "\"a\"", "a\nb\u{202e}"] {
            for value in ["", "\"json\"", "a: b\n\n\t| c \n", "C:\\new", "\n x"] {
                let header: Header = (name.into(), Some(value.into()));
                let text = format!("{0}\n{0}\n", format_header(&header)).replace('\n', "\r\n");
                assert_eq!(parse_headers(&text, &[]).ok(), Some(vec![header; 2]), "{text}");
            }
        }
    }
}
