//! Rendering shared by all pages: numbers, times, names, links, pagination, charts, message payloads and schemas.
//!
//! All output goes through [`maud::Html`], which escapes its input, so client-supplied text never becomes HTML.

mod chart;
mod paging;
mod payload;
mod schema;
mod units;

use klamm_schema::is_bidi_control;
use klamm_types::NodeId;
use maud::{Html, Output, ToHtml, html};

use crate::cluster::lags::Lag;
use crate::survey::SurveyResult;

pub(crate) use chart::{Chart, Series, sparkline};
pub(crate) use paging::Paging;
pub(crate) use payload::{PayloadStyle, PayloadView};
pub(crate) use schema::{indent_json, schema_difference, schema_text};
pub(crate) use units::{bytes, count, duration, parse_time, plural, rate, time};

/// Client-supplied text, truncated to a number of characters. Control and bidirectional control characters are escaped.
pub(crate) struct Name<'a>(pub(crate) &'a str, pub(crate) usize);

impl ToHtml for Name<'_> {
    fn append_html_to(&self, output: &mut Output) {
        let mut shown = String::new();
        let mut characters = self.0.chars();
        for character in characters.by_ref().take(self.1) {
            if character.is_control() || is_bidi_control(character) {
                shown.extend(character.escape_default())
            } else {
                shown.push(character)
            }
        }
        shown.extend(characters.next().map(|_| '…'));
        output.push(html! { @if shown.trim().is_empty() { "“" (shown) "”" } @else { (shown) } });
    }
}

/// Wraps client-supplied text, truncated to the maximum length of a topic name.
pub(crate) fn name(text: &str) -> Name<'_> {
    Name(text, 249)
}

/// Renders the host of a `host:port` pair, with brackets around an IPv6 address.
pub(crate) fn endpoint_host(host: &str) -> Html {
    html! { @if host.contains(':') { "[" (name(host)) "]" } @else { (name(host)) } }
}

/// Builds a URL from a path and the query pairs that have a value.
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

/// Builds the URL of a topic's page. The name is encoded because a group can report an invalid topic name.
pub(crate) fn topic_url(topic: &str, page: &str) -> String {
    format!(
        "/topics/{}{page}",
        form_urlencoded::byte_serialize(topic.as_bytes()).collect::<String>()
    )
}

pub(crate) fn topic_link(topic: &str) -> Html {
    html! { a href=(topic_url(topic, "")) { (name(topic)) } }
}

pub(crate) fn broker_link(broker: NodeId) -> Html {
    html! { a href={ "/brokers/" (broker) } { "Broker " (broker) } }
}

/// Renders the first `count_max` items, separated by commas, and the number of the remaining items.
pub(crate) fn first_few<T>(items: &[T], count_max: usize, render: impl Fn(&T) -> Html) -> Html {
    html! {
        @for (index, item) in items.iter().take(count_max).enumerate() { @if index > 0 { ", " } (render(item)) }
        @if items.is_empty() { span.faint { "none" } }
        @if items.len() > count_max { span.faint { " and " (count(items.len() - count_max)) " more" } }
    }
}

pub(crate) fn group_link(group: &str) -> Html {
    html! { a href=(url("/group", &[("id", group)])) { (name(group)) } }
}

/// Renders a table. A table that is wider than the screen can be scrolled horizontally, including with the keyboard.
pub(crate) fn table(label: &str, head: Html, rows: Html) -> Html {
    html! {
        div.scrolls role="group" aria-label=(label) tabindex="0" {
            table { thead { tr { (head) } } tbody { (rows) } }
        }
    }
}

/// Renders one statistic for a `dl.figures` in a page header.
pub(crate) fn figure(label: &str, value: impl ToHtml) -> Html {
    html! { div { dt { (label) } dd { (value) } } }
}

/// Renders the value, or a dash if it is unknown.
pub(crate) fn or_dash(value: Option<impl ToHtml>) -> Html {
    html! { @if let Some(value) = value { (value) } @else { span.faint { "–" } } }
}

/// Formats a list as `1, 2, 3`.
pub(crate) fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items
        .into_iter()
        .map(|item| item.to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

pub(crate) fn lag_records(lag: Option<Lag>) -> Html {
    or_dash(
        lag.filter(|lag| !lag.is_partial || lag.records > 0)
            .map(|lag| html! { @if lag.is_partial { "≥ " } (count(lag.records)) }),
    )
}

/// Renders a time lag, highlighted if it is a minute or more.
pub(crate) fn lag_time(lag: Option<Lag>) -> Html {
    or_dash(
        lag.filter(|lag| !(lag.is_partial || lag.is_time_partial) || lag.seconds > 0.0)
            .map(|lag| html! { span.late[lag.seconds >= 60.0] { @if lag.is_time_partial { "≥ " } (duration(lag.seconds)) } }),
    )
}

/// Renders a notice if a background survey has not produced a result yet, or if its latest result is stale.
pub(crate) fn freshness<T>(label: &str, result: Option<&SurveyResult<T>>) -> Html {
    html! {
        @match result {
            None => p.faint { (label) ": still loading. Reload the page in a moment." },
            Some(result) if result.is_stale() => p.notice.warn {
                (label) ": last updated " (duration(result.age.as_secs_f64())) " ago."
            },
            Some(_) => {},
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_supplied_text_is_escaped() {
        let check = |text: &str, expected: &str| assert_eq!(Name(text, 12).to_html().into_string(), expected);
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

    #[test]
    fn only_an_ipv6_host_has_brackets() {
        assert_eq!(endpoint_host("::1").into_string(), "[::1]");
        assert_eq!(endpoint_host("broker").into_string(), "broker");
    }
}
