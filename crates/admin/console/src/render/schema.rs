//! Renders the text of a schema, and the difference between two schemas. Registries store JSON on one line, so it is
//! indented first.

use maud::{Html, html};
use serde::de::IgnoredAny;
use similar::{Algorithm, ChangeTag, capture_diff_slices};

use super::payload::{PayloadStyle, highlight_json, spaced_tokens};
use super::{count, is_bidi_control, plural};

pub(crate) fn schema_text(text: &str) -> Html {
    let readable = readable_text(text);
    let end = readable
        .match_indices('\n')
        .nth(LINES_MAX - 1)
        .map_or(readable.len(), |(at, _)| at + 1);
    let shown = &readable[..end];
    html! {
        @if end < readable.len() { p.faint { "The first " (count(LINES_MAX)) " lines are shown." } }
        pre.payload tabindex="0" { code { @if is_json(text) { (highlight_json(shown, PayloadStyle::Block, DEPTH_MAX)) } @else { (shown) } } }
    }
}

/// Renders the changed lines with the lines around them.
pub(crate) fn schema_difference(old: &str, new: &str) -> Html {
    let old = readable_text(old);
    let new = readable_text(new);
    let old: Vec<&str> = old.lines().collect();
    let new: Vec<&str> = new.lines().collect();
    if old == new {
        return html! { p.notice { "The text is the same." } };
    }
    if old.len() + new.len() > COMPARED_LINES_MAX {
        return html! { p.notice { "The texts are too long to compare here. Download both versions to compare them." } };
    }
    let lines: Vec<_> = capture_diff_slices(Algorithm::Myers, &old, &new)
        .iter()
        .flat_map(|operation| operation.iter_changes(&old, &new))
        .map(|change| (change.tag(), change.value()))
        .collect();
    let total = |kind| lines.iter().filter(|(edit, _)| *edit == kind).count();
    let is_near_change = |at: usize| {
        let nearby = &lines[at.saturating_sub(CONTEXT_LINES)..lines.len().min(at + CONTEXT_LINES + 1)];
        nearby.iter().any(|(edit, _)| *edit != ChangeTag::Equal)
    };
    // The first line of each omitted range is replaced by an ellipsis.
    let shown: Vec<usize> = (0..lines.len())
        .filter(|at| *at == 0 || is_near_change(*at) || is_near_change(at - 1))
        .take(LINES_MAX + 1)
        .collect();
    html! {
        p.faint {
            (plural(total(ChangeTag::Insert), "line")) " added, " (count(total(ChangeTag::Delete))) " removed."
            @if shown.len() > LINES_MAX { " The first " (count(LINES_MAX)) " lines are shown. Download both versions to compare the rest." }
        }
        pre.payload tabindex="0" {
            code {
                @for at in shown.into_iter().take(LINES_MAX) {
                    @match lines[at] {
                        (ChangeTag::Insert, line) => { ins.good { "+ " (line) "\n" } },
                        (ChangeTag::Delete, line) => { del.bad { "- " (line) "\n" } },
                        (ChangeTag::Equal, line) => { @if is_near_change(at) { "  " (line) "\n" } @else { span.faint { "  …\n" } } },
                    }
                }
            }
        }
    }
}

/// Indents JSON, and leaves other text unchanged.
pub(crate) fn indent_json(text: &str) -> String {
    if is_json(text) {
        spaced_tokens(text, PayloadStyle::Block, DEPTH_MAX)
            .map(|(gap, token)| gap + token)
            .collect()
    } else {
        text.to_owned()
    }
}

/// Indents JSON, and escapes the characters that are invisible or change the direction of the text.
fn readable_text(text: &str) -> String {
    let text = indent_json(text);
    let mut readable = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() && !matches!(character, '\n' | '\r' | '\t') || is_bidi_control(character) {
            readable.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            readable.push(character);
        }
    }
    readable
}

fn is_json(text: &str) -> bool {
    text.len() <= INDENTED_BYTES_MAX && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

const LINES_MAX: usize = 10_000;
/// Limits the CPU time of a comparison, which grows faster than the number of lines.
const COMPARED_LINES_MAX: usize = 100_000;
const CONTEXT_LINES: usize = 6;
/// The maximum indentation depth. Each nested Avro record takes three or four levels.
const DEPTH_MAX: usize = 24;
/// The size above which text is shown as it is stored, because indentation multiplies it.
const INDENTED_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schema_text_stays_text() {
        for text in ["{\"doc\":\"</pre><a>\u{202e}\"}", "option o = \"</pre><a>\u{202e}\";"] {
            for markup in [
                schema_text(text),
                schema_difference("", text),
                schema_difference(text, ""),
            ] {
                let markup = markup.into_string();
                assert!(markup.contains(r"&lt;/pre&gt;&lt;a&gt;\u202e"), "{markup}");
            }
        }
    }

    #[test]
    fn a_long_schema_is_truncated_but_compared_completely() {
        let old = "line\n".repeat(LINES_MAX + 1);
        assert!(
            schema_text(&old)
                .into_string()
                .contains("The first 10,000 lines are shown.")
        );
        let difference = schema_difference(&old, &format!("{old}last")).into_string();
        assert!(difference.contains("1 line added, 0 removed.") && difference.contains("+ last"));
        assert_eq!(difference.matches("line\n").count(), CONTEXT_LINES);
        let too_long = schema_difference(&old, &"line\n".repeat(COMPARED_LINES_MAX));
        assert!(too_long.into_string().contains("too long to compare"));
    }
}
