//! Selects the records of a search: by exact key, by text in the key, value or headers, and by conditions on fields.
//!
//! Text is compared without regard to case. A key or value that can be decoded is searched in its decoded form, and any
//! other is searched as raw bytes. In JSON, whitespace around punctuation is ignored, and an escape sequence also
//! matches its character, because the pages reformat JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use klamm_registry_client::RecordPart;
use klamm_schema::{SchemaId, SchemaType};
use parking_lot::Mutex;

use crate::condition::Condition;
use crate::json_text::{is_equivalent, members};
use crate::{DecodedPayload, Field, Format, RecordView, as_text, unescape_json};

/// The conditions that a record must meet. The default matches every record.
#[derive(Debug, Default)]
pub struct RecordFilter {
    /// The accepted keys. An empty list accepts every key.
    keys: Vec<Vec<u8>>,
    /// The text to find. An empty text matches every record.
    text: SearchText,
    /// The text with its JSON escape sequences replaced, or `None` if it has none.
    unescaped_text: Option<SearchText>,
    scope: SearchScope,
    conditions: Vec<Condition>,
    /// The accepted timestamps, or `None` for all.
    times: Option<Range<i64>>,
    /// The key as the user has typed it, or `None` if a key must have exactly the bytes in `keys`.
    key_text: Option<String>,
    normalized_keys: Mutex<NormalizedKeys>,
    /// Whether a decoded key also matches if it lacks members of the wanted one.
    accepts_fewer_members: bool,
}

/// The decoded form of the wanted key in each schema and Protobuf message, or `None` where it is invalid.
type NormalizedKeys = BTreeMap<(SchemaId, Option<String>), Option<Vec<u8>>>;

#[derive(Debug, Default)]
struct SearchText {
    lowercase: String,
    /// The lowercase text without whitespace around JSON punctuation, or `None` if it has no such punctuation.
    compact: Option<String>,
}

/// The parts of a record in which text is searched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SearchScope {
    #[default]
    Everything,
    Keys,
    Values,
    Headers,
}

impl RecordFilter {
    /// Creates a filter. `key` matches as text, as a decoded string, as a binary number or UUID, and as hex such as `0x2a`.
    pub fn new(key: &str, text: &str, scope: SearchScope) -> Self {
        let keys = (!key.is_empty()).then(|| key.as_bytes().to_vec());
        let unescaped = unescape_json(text.as_bytes(), |_| true);
        Self {
            keys: keys.into_iter().chain(binary_forms(key)).collect(),
            text: SearchText::new(text),
            unescaped_text: (unescaped.len() < text.len())
                .then(|| SearchText::new(&String::from_utf8_lossy(&unescaped))),
            scope,
            key_text: Some(key.to_owned()),
            ..Self::default()
        }
    }

    /// Matches a key, and each key that may be an older version of it.
    pub fn for_key_versions(key: &str) -> Self {
        Self {
            accepts_fewer_members: true,
            ..Self::new(key, "", SearchScope::Keys)
        }
    }

    pub fn for_key_bytes(key: &[u8]) -> Self {
        Self {
            keys: vec![key.to_vec()],
            ..Self::default()
        }
    }

    /// Limits the timestamps. The offsets of a time range are not enough, because producers choose the timestamps.
    pub fn select_times(&mut self, since_ms: Option<i64>, until_ms: Option<i64>) {
        self.times = since_ms
            .or(until_ms)
            .map(|_| since_ms.unwrap_or(i64::MIN)..until_ms.unwrap_or(i64::MAX));
    }

    /// Returns `false` if the timestamp excludes a record, which then needs no decoding.
    pub fn accepts_time(&self, timestamp: i64) -> bool {
        self.times.as_ref().is_none_or(|times| times.contains(&timestamp))
    }

    /// Adds conditions such as `value.total > 10 and key = a`. The error consists of sentences for the user.
    pub fn add_conditions(&mut self, text: &str) -> Result<(), String> {
        self.conditions.extend(Condition::parse_all(text)?);
        Ok(())
    }

    /// Returns whether anything but the timestamp can exclude a record.
    pub fn reads_content(&self) -> bool {
        !(self.keys.is_empty() && self.text.lowercase.is_empty() && self.conditions.is_empty())
    }

    /// Returns whether the caller must decode `part` before it calls [`Self::matches`].
    pub fn reads(&self, part: RecordPart) -> bool {
        let is_compared = match part {
            RecordPart::Key => !self.keys.is_empty() || self.searches(SearchScope::Keys),
            RecordPart::Value => self.searches(SearchScope::Values),
        };
        is_compared || self.conditions.iter().any(|condition| condition.reads(part))
    }

    pub fn matches(&self, record: &RecordView<'_>) -> bool {
        let has_text =
            |scope, bytes: Option<&[u8]>| self.searches(scope) && bytes.is_some_and(|bytes| self.matches_text(bytes));
        let mut headers = record
            .headers
            .iter()
            .flat_map(|header| [Some(header.key), header.value]);
        self.accepts_time(record.timestamp)
            && self.accepts_key(&record.key)
            && self.conditions.iter().all(|condition| condition.matches(record))
            && (self.text.lowercase.is_empty()
                || has_text(SearchScope::Keys, record.key.content())
                || headers.any(|bytes| has_text(SearchScope::Headers, bytes))
                || has_text(SearchScope::Values, record.value.content())
                || has_text(SearchScope::Keys, record.key.dated_content())
                || has_text(SearchScope::Values, record.value.dated_content()))
    }

    /// Fails if a condition cannot match its field's type in the record's schema. The error is a sentence for the user.
    pub fn check_types(&self, record: &RecordView<'_>) -> Result<(), String> {
        self.conditions
            .iter()
            .try_for_each(|condition| condition.check_type(record))
    }

    /// Returns `false` if the exact key excludes a record, whose value then needs no decoding.
    pub fn accepts_key(&self, key: &Field<'_>) -> bool {
        self.keys.is_empty()
            || key
                .decoded
                .as_deref()
                .is_some_and(|decoded| self.matches_in_schema(decoded))
            || self.matches_key(key.bytes, key.decoded.as_ref().map(|decoded| &decoded.content[..]))
            || self.matches_key(None, key.dated_content())
    }

    /// Compares a key as its own schema prints it, which adds defaults and settles the form of numbers and the order of members.
    fn matches_in_schema(&self, decoded: &DecodedPayload) -> bool {
        let (Some(text), Some(link)) = (&self.key_text, &decoded.schema) else {
            return false;
        };
        if decoded.format == SchemaType::Json.title() {
            return is_equivalent(text, &String::from_utf8_lossy(&decoded.content), JSON_DEPTH_MAX);
        }
        if self.accepts_fewer_members && has_members_of(text, &String::from_utf8_lossy(&decoded.content)) {
            return true;
        }
        let mut normalized = self.normalized_keys.lock();
        if normalized.len() == NORMALIZED_KEYS_MAX {
            normalized.pop_first();
        }
        let entry = normalized.entry((link.id, link.message.clone()));
        entry.or_insert_with(|| decoded.normalize(text)).as_ref() == Some(&decoded.content)
    }

    fn searches(&self, scope: SearchScope) -> bool {
        !self.text.lowercase.is_empty() && [SearchScope::Everything, scope].contains(&self.scope)
    }

    fn matches_text(&self, bytes: &[u8]) -> bool {
        if self.text.is_in(bytes) {
            return true;
        }
        let has_escapes = || bytes.contains(&b'\\') || self.unescaped_text.is_some();
        if !starts_like_json(bytes) || !has_escapes() {
            return false;
        }
        let unescaped = unescape_json(bytes, |_| true);
        self.text.is_in(&unescaped) || self.unescaped_text.as_ref().is_some_and(|text| text.is_in(&unescaped))
    }

    fn matches_key(&self, raw: Option<&[u8]>, decoded: Option<&[u8]>) -> bool {
        let unquoted = decoded.and_then(|json| serde_json::from_slice::<String>(json).ok());
        let forms = [raw, decoded, unquoted.as_ref().map(String::as_bytes)];
        let is_key = |key: &[u8]| {
            forms
                .into_iter()
                .flatten()
                .any(|form| form == key || self.key_text.is_some() && is_same_json(form, key))
        };
        self.keys.iter().any(|key| is_key(key))
    }
}

impl SearchText {
    fn new(text: &str) -> Self {
        let lowercase = text.to_lowercase();
        let compact = String::from_utf8(compact_json(lowercase.as_bytes()).collect()).ok();
        Self {
            compact: compact.filter(|text| text.as_bytes().iter().any(|byte| PUNCTUATION.contains(byte))),
            lowercase,
        }
    }

    fn is_in(&self, bytes: &[u8]) -> bool {
        let compact = self.compact.as_deref().filter(|_| starts_like_json(bytes));
        contains_text(bytes, &self.lowercase) || compact.is_some_and(|text| contains_json_text(bytes, text))
    }
}

/// Parses partitions and ranges, such as `0,2-4`, of a topic with `count` partitions. A range is truncated after the first
/// partition that the topic lacks, which the caller reports. The error is a sentence for the user.
pub fn parse_partitions(text: &str, count: usize) -> Result<BTreeSet<i32>, String> {
    let mut partitions = BTreeSet::new();
    let mut ranges = Vec::new();
    for item in text.split([',', ';', ' ']).filter(|item| !item.is_empty()) {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        match (first.parse::<i32>(), last.parse::<i32>()) {
            (Ok(first), Ok(last)) if first <= last => ranges.push((first, last.min(first.max(count as i32)))),
            _ => {
                return Err(format!(
                    "The partitions must be numbers or ranges such as 0,2-4, not {text:?}."
                ));
            }
        }
    }
    // In this order, overlapping ranges are expanded only once.
    ranges.sort_unstable();
    for (first, last) in ranges {
        partitions.extend(first.max(partitions.last().copied().unwrap_or(0))..=last);
    }
    Ok(partitions)
}

/// Returns the binary data that `text` can stand for. Encodings that are themselves text are omitted, because the number
/// 12594 must not find the key `12`. Likewise, only a number with a decimal point finds floating-point data.
pub(crate) fn binary_forms(text: &str) -> Vec<Vec<u8>> {
    if text.starts_with("0x") {
        return Format::Hex.encode(text).into_iter().collect();
    }
    let formats = Format::FIXED_SIZE
        .into_iter()
        .filter(|format| matches!(format, Format::Float | Format::Double) == text.contains('.'));
    formats
        .filter_map(|format| format.encode(text).ok())
        .filter(|bytes| as_text(bytes).is_none())
        .collect()
}

/// Returns whether `bytes` contain `lowercase_text` in any case. The bytes are converted in overlapping windows, so that a
/// large record is never copied whole.
fn contains_text(bytes: &[u8], lowercase_text: &str) -> bool {
    // A character can take three times as many bytes as its lowercase form.
    let overlap = 3 * lowercase_text.len();
    (0..bytes.len()).step_by(WINDOW_BYTES).any(|start| {
        let window = &bytes[start..bytes.len().min(start + WINDOW_BYTES + overlap)];
        String::from_utf8_lossy(window).to_lowercase().contains(lowercase_text)
    })
}

/// Like [`contains_text`], but compares `compact_text` with the JSON without its whitespace around punctuation.
fn contains_json_text(json: &[u8], compact_text: &str) -> bool {
    let mut bytes = compact_json(json);
    let mut window = Vec::new();
    let window_bytes = WINDOW_BYTES + 3 * compact_text.len();
    loop {
        let free = window_bytes - window.len();
        window.extend(bytes.by_ref().take(free));
        if contains_text(&window, compact_text) {
            return true;
        }
        if window.len() < window_bytes {
            return false;
        }
        window.drain(..WINDOW_BYTES);
    }
}

/// Returns whether two JSON documents differ only in their escape sequences and the whitespace between their tokens.
fn is_same_json(first: &[u8], second: &[u8]) -> bool {
    // The parsed values distinguish whitespace inside strings, and the texts distinguish numbers that parsing would round.
    let parse = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).ok();
    starts_like_json(first)
        && compact_json(&unescape_json(first, |_| true)).eq(compact_json(&unescape_json(second, |_| true)))
        && parse(first).is_some_and(|value| Some(value) == parse(second))
}

fn has_members_of(json: &str, part: &str) -> bool {
    let has =
        |name: &str, value| members(json).any(|other| other.0 == name && is_equivalent(other.1, value, JSON_DEPTH_MAX));
    part.starts_with('{') && members(part).all(|(name, value)| has(&name, value))
}

fn starts_like_json(bytes: &[u8]) -> bool {
    matches!(bytes.trim_ascii_start(), [b'{' | b'[' | b'"', ..])
}

/// Removes the whitespace around punctuation. Strings are not exempt, because a search text may start inside a string.
fn compact_json(bytes: &[u8]) -> impl Iterator<Item = u8> {
    let runs = bytes.chunk_by(|a, b| PUNCTUATION.contains(a) == PUNCTUATION.contains(b));
    runs.flat_map(<[u8]>::trim_ascii).copied()
}

const NORMALIZED_KEYS_MAX: usize = 100;
const JSON_DEPTH_MAX: usize = 32;
const PUNCTUATION: &[u8] = b"{}[]:,";
const WINDOW_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_found_in_any_case_between_binary_data_and_across_windows() {
        for start in WINDOW_BYTES - 8..WINDOW_BYTES + 2 {
            let bytes = [&vec![0xff; start], "GRÖẞE".as_bytes(), &[0]].concat();
            assert!(contains_text(&bytes, "größe"), "{start}");
            assert!(!contains_text(&bytes, "größer"), "{start}");
        }
        assert!(!contains_text(b"", "a"));
    }

    #[test]
    fn an_escape_sequence_matches_its_character() {
        let matches =
            |text: &str, json: &str| RecordFilter::new("", text, SearchScope::Values).matches_text(json.as_bytes());
        let json = r#"{"name":"M\u00dcller \"Jr\"","path":"a\/b"}"#;
        for text in ["müller", r#""name": "Müller \"Jr"#, r#"Müller "Jr""#, r"M\u00dc", "a/b"] {
            assert!(matches(text, json), "{text}");
        }
        assert!(matches("Müller", r#""M\u00fcller""#));
        assert!(!matches("Müller", r#"["M\\u00fcller"]"#) && !matches("Müller", r"M\u00fcller"));
        let filter = RecordFilter::new(r#"{"id": "ü"}"#, "", SearchScope::Keys);
        assert!(filter.matches_key(Some(br#"{"id":"\u00fc"}"#), None));
    }

    #[test]
    fn json_matches_as_it_is_shown_and_as_it_was_written() {
        let matches =
            |text: &str, json: &str| RecordFilter::new("", text, SearchScope::Values).matches_text(json.as_bytes());
        for padding in (WINDOW_BYTES - 20..WINDOW_BYTES + 60).step_by(10) {
            let json = format!(r#"{{"a":"{}","state":"PAID"}}"#, "x".repeat(padding));
            assert!(matches(r#""state": "PAID""#, &json) && !matches(r#""state": "PA ID""#, &json));
        }
        assert!(matches(r#""a": [1, 2]"#, "{\"a\" : [\n  1,\n  2\n]}"));
        assert!(matches(r#""a":1"#, r#"{"a": 1}"#));
        assert!(!matches("a, b", "a,b"));

        let filter = RecordFilter::new(r#"{"id": "a, b"}"#, "", SearchScope::Keys);
        assert!(filter.matches_key(Some(br#"{"id":"a, b"}"#), None));
        assert!(!filter.matches_key(Some(br#"{"id":"a,b"}"#), None));
    }
}
