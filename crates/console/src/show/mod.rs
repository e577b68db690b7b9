//! How things are shown on any page: numbers, times, names, links, lists in pages, charts, the bytes of a message.
//!
//! Everything here is [`maud::Markup`], which escapes what it is given: no text of a client ever becomes HTML.

mod chart;
mod paging;
mod payload;
mod units;

use maud::{Markup, Render, html};

use crate::cluster::lags::Lag;
use crate::survey::Found;

pub(crate) use chart::{Chart, Series, sparkline};
pub(crate) use paging::Paging;
pub(crate) use payload::{Form, Shown};
pub(crate) use units::{bytes, count, duration, parse_time, plural, rate, time};

/// A text that a client has chosen, with at most so many characters. What is invisible, or turns the text around it, is shown as
/// its escape.
pub(crate) struct Name<'a>(pub(crate) &'a str, pub(crate) usize);

impl Render for Name<'_> {
    fn render(&self) -> Markup {
        let mut shown = String::new();
        let mut letters = self.0.chars();
        for letter in letters.by_ref().take(self.1) {
            match letter.is_control() || is_bidi_control(letter) {
                true => shown.extend(letter.escape_default()),
                false => shown.push(letter),
            }
        }
        shown.extend(letters.next().map(|_| '…'));
        html! { @if shown.trim().is_empty() { "“" (shown) "”" } @else { (shown) } }
    }
}

/// As long as a topic's may be.
pub(crate) fn name(text: &str) -> Name<'_> {
    Name(text, 249)
}

fn is_bidi_control(letter: char) -> bool {
    matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A path with those pairs of its query that have a value.
pub(crate) fn url(path: &str, pairs: &[(&str, &str)]) -> String {
    let given = pairs.iter().filter(|(_, value)| !value.is_empty());
    match form_urlencoded::Serializer::new(String::new())
        .extend_pairs(given)
        .finish()
    {
        query if query.is_empty() => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// The name of a topic has only letters that a path may have, whatever a group says that it reads.
pub(crate) fn topic_url(topic: &str, page: &str) -> String {
    format!(
        "/topics/{}{page}",
        form_urlencoded::byte_serialize(topic.as_bytes()).collect::<String>()
    )
}

pub(crate) fn topic_link(topic: &str) -> Markup {
    html! { a href=(topic_url(topic, "")) { (name(topic)) } }
}

pub(crate) fn group_link(group: &str) -> Markup {
    html! { a href=(url("/group", &[("id", group)])) { (name(group)) } }
}

/// A table that scrolls sideways where the screen is too narrow, by keyboard too.
pub(crate) fn table(label: &str, head: Markup, rows: Markup) -> Markup {
    html! {
        div.scrolls role="group" aria-label=(label) tabindex="0" {
            table { thead { tr { (head) } } tbody { (rows) } }
        }
    }
}

/// One figure of a page's head, within a `dl.figures`.
pub(crate) fn figure(label: &str, value: impl Render) -> Markup {
    html! { div { dt { (label) } dd { (value) } } }
}

/// A dash for what is not known.
pub(crate) fn known(value: Option<impl Render>) -> Markup {
    html! { @if let Some(value) = value { (value) } @else { span.faint { "–" } } }
}

/// `1, 2, 3`
pub(crate) fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items
        .into_iter()
        .map(|item| item.to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

pub(crate) fn lag_records(lag: Option<Lag>) -> Markup {
    known(
        lag.filter(|lag| !lag.is_partial || lag.records > 0)
            .map(|lag| html! { @if lag.is_partial { "≥ " } (count(lag.records)) }),
    )
}

/// Marked from a minute on.
pub(crate) fn lag_time(lag: Option<Lag>) -> Markup {
    known(
        lag.filter(|lag| !lag.is_partial || lag.records > 0)
            .map(|lag| html! { span.late[lag.seconds >= 60.0] { (duration(lag.seconds)) } }),
    )
}

/// Says that a survey has no result yet, or only an old one.
pub(crate) fn freshness<T>(what: &str, found: Option<&Found<T>>) -> Markup {
    html! {
        @match found {
            None => p.faint { (what) ": still being looked up. Load the page again in a moment." },
            Some(found) if found.is_old() => p.notice.warn { (what) ": as of " (duration(found.age.as_secs_f64())) " ago." },
            Some(_) => {},
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_text() {
        let check = |text: &str, expected: &str| assert_eq!(Name(text, 12).render().into_string(), expected);
        check("<b a=\"1\">&", "&lt;b a=&quot;1&quot;&gt;&amp;");
        check("a\0\nb\u{202e}", r"a\u{0}\nb\u{202e}");
        check("größer als zwölf", "größer als z…");
        check(" ", "“ ”");
        assert_eq!(
            url("/group", &[("id", "../a&b#"), ("page", "")]),
            "/group?id=..%2Fa%26b%23"
        );
        assert_eq!(topic_url("a/b?", "/configs"), "/topics/a%2Fb%3F/configs");
    }
}
