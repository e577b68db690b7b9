//! Renders a key, value or header as JSON, text or hex, depending on its content. A decoded payload is shown in its
//! decoded form, and a payload that could not be decoded is shown as raw bytes with the reason.
//!
//! JSON is colored and indented token by token and never parsed into values. Large numbers, key order and duplicate
//! keys thus stay as the producer wrote them, and a truncated document can be shown.

use klamm_record_text::{SchemaLink, unescape_json};
use klamm_schema::SchemaId;
use maud::{Html, Output, ToHtml, html};
use serde::de::IgnoredAny;

use super::{Name, bytes, is_bidi_control, url};
use crate::cluster::message::{Decoding, Payload};

/// A payload to render. `None` is shown as null.
pub(crate) struct PayloadView<'a>(pub(crate) Option<&'a Payload>, pub(crate) PayloadStyle);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PayloadStyle {
    /// The start of the payload is shown on one line of a table.
    Line,
    /// The payload is shown in running text, with its line breaks.
    Inline,
    /// Like `Block`, for the expanded row of a table, which omits the raw bytes and most of a hex dump.
    Excerpt,
    /// The payload is shown on its own page.
    Block,
}

#[derive(Debug, PartialEq, Eq)]
enum Content<'a> {
    Json(&'a str),
    Text(&'a str),
    Binary,
}

impl PayloadStyle {
    fn is_block(self) -> bool {
        matches!(self, Self::Excerpt | Self::Block)
    }

    fn hex_bytes_max(self) -> usize {
        match self {
            Self::Line => 32,
            Self::Inline | Self::Excerpt => 256,
            Self::Block => 16 << 10,
        }
    }
}

impl ToHtml for PayloadView<'_> {
    fn append_html_to(&self, output: &mut Output) {
        let Self(Some(payload), style) = *self else {
            return output.push(html! { span.faint { "null" } });
        };
        output.push(match payload.decoding.as_deref() {
            Some(Decoding::Done {
                format,
                origin,
                schema,
                content,
            }) => {
                let (_, body, shown_bytes) = render_content(content, style);
                // The size is that of the stored bytes, not that of their decoded form.
                let size = bytes(payload.len as f64);
                let is_truncated = shown_bytes < content.len;
                html! {
                    @if style.is_block() {
                        p.faint {
                            (format) ", " (size)
                            @if let Some(schema) = schema { " · " a href=(schema_url(schema)) { (Name(origin, 1000)) } }
                            @else if !origin.is_empty() { " · " (Name(origin, 1000)) }
                            @if is_truncated { "; only the start is shown" }
                        }
                        (body)
                        @if style == PayloadStyle::Block { details { summary { "Raw bytes" } (render_bytes(payload, style)) } }
                    } @else {
                        (body) " " span.tag { (format) @if is_truncated { ", " (size) } }
                    }
                }
            }
            Some(Decoding::Failed(reason)) if style.is_block() => {
                html! { p.notice.warn { (Name(reason, 1000)) } (render_bytes(payload, style)) }
            }
            Some(Decoding::Failed(_)) => html! { (render_bytes(payload, style)) " " span.tag.warn { "not decoded" } },
            Some(Decoding::Pending(_)) | None => render_bytes(payload, style),
        });
    }
}

fn schema_url(schema: &SchemaLink) -> String {
    let id = match schema.id {
        SchemaId::Number(number) => number.to_string(),
        SchemaId::Guid(guid) => guid.to_string(),
    };
    url("/schema", &[("id", &id), ("name", &schema.subject)])
}

/// Renders a payload as it is stored, with its kind and size.
fn render_bytes(payload: &Payload, style: PayloadStyle) -> Html {
    let (kind, body, shown_bytes) = render_content(payload, style);
    let is_truncated = shown_bytes < payload.len;
    let size = bytes(payload.len as f64);
    html! {
        @if payload.len == 0 {
            (body)
        } @else if style.is_block() {
            p.faint { (kind) ", " (size) @if is_truncated { "; the first " (bytes(shown_bytes as f64)) " are shown" } }
            (body)
        } @else {
            (body) @if is_truncated || kind == BINARY { " " span.tag { (kind) ", " (size) } }
        }
    }
}

/// Returns the kind of a payload's content, its markup, and the number of bytes that the markup shows.
fn render_content(payload: &Payload, style: PayloadStyle) -> (&'static str, Html, usize) {
    let content = content_of(payload);
    let shown_bytes = match content {
        Content::Binary => payload.bytes.len().min(style.hex_bytes_max()),
        Content::Json(text) | Content::Text(text) if style == PayloadStyle::Line => {
            text.floor_char_boundary(LINE_BYTES)
        }
        Content::Json(text) | Content::Text(text) => text.len(),
    };
    let (kind, body) = match content {
        Content::Json(text) => ("JSON", highlight_json(&text[..shown_bytes], style, DEPTH_MAX)),
        Content::Text(text) => ("text", html! { (text[..shown_bytes].replace(ESCAPE, "␛")) }),
        Content::Binary => (BINARY, html! { (hex(&payload.bytes[..shown_bytes], style)) }),
    };
    let markup = html! {
        @if payload.len == 0 { span.faint { "empty" } }
        @else if style.is_block() { pre.payload.hex[kind == BINARY] tabindex="0" { code { (body) } } }
        @else { code.payload { (body) @if shown_bytes < payload.len { "…" } } }
    };
    (kind, markup, shown_bytes)
}

fn content_of(payload: &Payload) -> Content<'_> {
    let text = match str::from_utf8(&payload.bytes) {
        Ok(text) => text,
        // Accept an incomplete UTF-8 character at the end, because truncating the payload may have split a character.
        Err(error) if payload.is_truncated() && error.error_len().is_none() => {
            str::from_utf8(&payload.bytes[..error.valid_up_to()]).unwrap_or_default()
        }
        Err(_) => return Content::Binary,
    };
    let is_hidden =
        |character: char| character.is_control() && !"\n\r\t".contains(character) || is_bidi_control(character);
    // Colored log lines are text. Each ANSI control sequence starts with `ESC [`, which truncation may have split.
    let complete = text
        .strip_suffix(ESCAPE)
        .filter(|_| payload.is_truncated())
        .unwrap_or(text);
    if complete.split("\x1b[").any(|part| part.contains(is_hidden)) {
        return Content::Binary;
    }
    let is_json = text.trim_start().starts_with(['{', '[', '"'])
        && serde_json::from_str::<IgnoredAny>(text)
            .map_or_else(|error| error.is_eof() && payload.is_truncated(), |_| true);
    if is_json {
        Content::Json(text)
    } else {
        Content::Text(text)
    }
}

/// Renders JSON with colors. In a block, it is indented by up to `depth_max` levels.
pub(super) fn highlight_json(text: &str, style: PayloadStyle, depth_max: usize) -> Html {
    let mut tokens = spaced_tokens(text, style, depth_max).peekable();
    html! {
        @while let Some((gap, token)) = tokens.next() {
            (gap)
            @if token.starts_with('"') && tokens.peek().is_some_and(|(_, next)| *next == ":") { b { (readable_string(token)) } }
            @else if token.starts_with('"') { i { (readable_string(token)) } }
            @else if token.starts_with(PUNCTUATION) { (token) }
            @else { u { (token) } }
        }
    }
}

/// Returns each token of JSON text with the whitespace to show before it.
pub(super) fn spaced_tokens(text: &str, style: PayloadStyle, depth_max: usize) -> impl Iterator<Item = (String, &str)> {
    let mut depth = 0_usize;
    let mut previous = "";
    tokens(text).into_iter().map(move |token| {
        let before = std::mem::replace(&mut previous, token);
        let has_opened = matches!(before, "{" | "[");
        let closes = matches!(token, "}" | "]");
        depth = (depth + usize::from(has_opened)).saturating_sub(usize::from(closes));
        let gap = match before {
            _ if style.is_block() && (has_opened != closes || before == ",") => {
                format!("\n{}", "  ".repeat(depth.min(depth_max)))
            }
            ":" | "," => " ".to_owned(),
            _ => String::new(),
        };
        (gap, token)
    })
}

/// Replaces the escape sequences in a string token, except for those that JSON requires or that could reorder the page's text.
fn readable_string(token: &str) -> String {
    let is_readable =
        |character: char| !(character.is_control() || is_bidi_control(character) || matches!(character, '"' | '\\'));
    String::from_utf8_lossy(&unescape_json(token.as_bytes(), is_readable)).into_owned()
}

/// Splits possibly truncated JSON into tokens, dropping whitespace between them.
fn tokens(text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let len = if rest.starts_with(PUNCTUATION) {
            Some(1)
        } else if let Some(string) = rest.strip_prefix('"') {
            let mut is_escaped = false;
            let mut ends = |byte: u8| {
                let was_escaped = std::mem::take(&mut is_escaped);
                is_escaped = byte == b'\\' && !was_escaped;
                byte == b'"' && !was_escaped
            };
            string.bytes().position(&mut ends).map(|at| at + 2)
        } else {
            rest.find(|character: char| PUNCTUATION.contains(&character) || character.is_whitespace())
        };
        let (token, after) = rest.split_at(len.unwrap_or(rest.len()));
        tokens.push(token);
        rest = after.trim_start();
    }
    tokens
}

fn hex(bytes: &[u8], style: PayloadStyle) -> String {
    let pairs = |bytes: &[u8]| {
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<Vec<_>>()
            .join(" ")
    };
    let line = |(number, bytes): (usize, &[u8])| {
        let characters = bytes.iter().map(|byte| {
            if (b' '..=b'~').contains(byte) {
                char::from(*byte)
            } else {
                '.'
            }
        });
        format!(
            "{:06x}  {:47}  {}\n",
            number * 16,
            pairs(bytes),
            characters.collect::<String>()
        )
    };
    if style.is_block() {
        bytes.chunks(16).enumerate().map(line).collect()
    } else {
        pairs(bytes)
    }
}

const PUNCTUATION: [char; 6] = ['{', '}', '[', ']', ':', ','];
/// The maximum indentation depth for JSON. Without this limit, a value of only brackets would expand to megabytes of
/// spaces.
const DEPTH_MAX: usize = 12;
const LINE_BYTES: usize = 400;
const BINARY: &str = "binary";
const ESCAPE: char = '\x1b';

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the content of the `code` element rendered from the first `shown_bytes` bytes.
    fn check(bytes: &[u8], shown_bytes: usize, style: PayloadStyle, expected: &str) {
        let shown = PayloadView(Some(&Payload::new(bytes, shown_bytes)), style)
            .to_html()
            .into_string();
        let code = shown
            .split_once("<code")
            .and_then(|(_, rest)| rest.split_once('>')?.1.split_once("</code>"));
        assert_eq!(code.unwrap().0.replace("&quot;", "'"), expected);
    }

    #[test]
    fn json_is_shown_as_written() {
        let json = br#"{"a" :[12345678901234567890.0,{}], "a":"x\\\":<"}"#;
        let block = "{\n  <b>'a'</b>: [\n    <u>12345678901234567890.0</u>,\n    {}\n  ],\n  <b>'a'</b>: <i>'x\\\\\\':&lt;'</i>\n}";
        check(json, 100, PayloadStyle::Block, block);
        check(json, 10, PayloadStyle::Line, "{<b>'a'</b>: [<u>123</u>…");
        check(b"{\"a\": [123", 100, PayloadStyle::Line, "{'a': [123");
        check(b"[INFO] <b>", 100, PayloadStyle::Line, "[INFO] &lt;b&gt;");
    }

    #[test]
    fn json_strings_are_shown_as_their_text() {
        let json = br#"{"\u00e4":"M\u00fcller\u003c\u202e\u0022\n"}"#;
        check(
            json,
            100,
            PayloadStyle::Line,
            r"{<b>'ä'</b>: <i>'Müller&lt;\u202e\u0022\n'</i>}",
        );
        check(br#""\u00fc\u00fc""#, 10, PayloadStyle::Line, r"<i>'ü\u0</i>…");
    }

    #[test]
    fn binary_data_is_shown_as_hex() {
        check("größe".as_bytes(), 3, PayloadStyle::Line, "gr…");
        check(b"gr\xc3", 3, PayloadStyle::Line, "67 72 c3");
        check(
            b"\0\0\0\x01<",
            100,
            PayloadStyle::Block,
            &format!("000000  {:47}  ....&lt;\n", "00 00 00 01 3c"),
        );
    }

    #[test]
    fn deep_nesting_does_not_inflate_the_page() {
        let deep = Payload::new(&[b'['; 1 << 20], 64 << 10);
        assert!(
            PayloadView(Some(&deep), PayloadStyle::Block)
                .to_html()
                .into_string()
                .len()
                < 2 << 20
        );
    }

    #[test]
    fn text_with_ansi_colors_is_shown_as_text() {
        check(b"\x1b[31mred\x1b[0m", 100, PayloadStyle::Line, "␛[31mred␛[0m");
        check(b"red\x1b[0m", 4, PayloadStyle::Line, "red␛…");
        check(b"a\x1b", 100, PayloadStyle::Line, "61 1b");
    }
}
