//! Time series charts as SVG that stretches with the page. The labels are HTML, so they are not distorted.

use std::fmt::Write as _;

use maud::{Html, Output, ToHtml, html};

use super::duration;

/// A chart of up to two series that ends at the current time.
pub(crate) struct Chart<'a> {
    pub(crate) series: &'a [Series],
    /// The current time in milliseconds since the Unix epoch.
    pub(crate) now: i64,
    /// The maximum time span of the chart. The chart covers a shorter span if its oldest point is more recent.
    pub(crate) span_ms_max: i64,
    /// The maximum time between two points that are joined by a line.
    pub(crate) gap_ms: i64,
    /// Formats a value with its unit.
    pub(crate) show: fn(f64) -> String,
}

pub(crate) struct Series {
    pub(crate) name: &'static str,
    /// Pairs of milliseconds since the Unix epoch and a non-negative value, oldest first.
    pub(crate) points: Vec<(i64, f64)>,
}

/// Maps times and values to SVG coordinates.
struct Scale {
    begin: i64,
    span_ms: i64,
    top: f64,
}

impl ToHtml for Chart<'_> {
    fn append_html_to(&self, output: &mut Output) {
        let points = || self.series.iter().flat_map(|series| &series.points);
        let covered_ms = self.now - points().map(|(at, _)| *at).min().unwrap_or(self.now);
        let span_ms = SPANS_MS
            .into_iter()
            .find(|span| *span >= covered_ms)
            .unwrap_or(self.span_ms_max);
        let highest = points().map(|(_, value)| *value).fold(0.0, f64::max);
        let scale = Scale {
            begin: self.now - span_ms,
            span_ms,
            top: highest.max(1.0),
        };
        let last = |series: &Series| (self.show)(series.points.last().map_or(0.0, |(_, value)| *value));
        let span = duration(span_ms as f64 / 1000.0);
        output.push(html! {
            figure.chart {
                figcaption {
                    @for (index, series) in self.series.iter().enumerate() {
                        span.key.second[index > 0] { (series.name) " " strong { (last(series)) } }
                    }
                }
                p.axis { span { (((self.show)(scale.top))) } }
                svg viewBox="0 0 1000 100" preserveAspectRatio="none" role="img"
                    aria-label={ "Maximum in the last " (span) ": " ((self.show)(highest)) } {
                    path.grid d="M0 0H1000M0 50H1000M0 100H1000" {}
                    @for (index, series) in self.series.iter().enumerate() {
                        g.second[index > 0] {
                            path.area d=(scale.path(&series.points, self.gap_ms, true)) {}
                            path.line d=(scale.path(&series.points, self.gap_ms, false)) {}
                        }
                    }
                }
                p.axis { span { (span) " ago" } span { "now" } }
            }
        });
    }
}

/// Renders a sparkline: a small line chart without labels, to be shown next to text that gives the same information.
pub(crate) fn sparkline(points: &[(i64, f64)]) -> Html {
    let (Some(first), Some(last)) = (points.first(), points.last()) else {
        return html! {};
    };
    let top = points.iter().map(|(_, value)| *value).fold(1.0, f64::max);
    let scale = Scale {
        begin: first.0,
        span_ms: (last.0 - first.0).max(1),
        top,
    };
    html! {
        svg.spark viewBox="0 0 1000 100" preserveAspectRatio="none" aria-hidden="true" {
            path.line d=(scale.path(points, i64::MAX, false)) {}
        }
    }
}

impl Scale {
    /// Builds an SVG path with one subpath for each sequence of points that has no gap longer than `gap_ms`. If `is_closed`
    /// is set, each subpath is extended down to the axis to enclose an area.
    fn path(&self, points: &[(i64, f64)], gap_ms: i64, is_closed: bool) -> String {
        let x = |at: i64| ((at - self.begin) as f64 * 1000.0 / self.span_ms as f64).clamp(0.0, 1000.0);
        let mut path = String::new();
        // Writing into a String cannot fail.
        for run in points.chunk_by(|a, b| b.0 - a.0 <= gap_ms) {
            for (index, (at, value)) in run.iter().enumerate() {
                let command = if index == 0 { 'M' } else { 'L' };
                let _ = write!(path, "{command}{:.0} {:.0}", x(*at), 100.0 - value * 100.0 / self.top);
            }
            // `h0` adds a zero-length segment, so that a run with a single point is drawn as a dot.
            let _ = if is_closed {
                write!(path, "V100H{:.0}Z", x(run[0].0))
            } else {
                write!(path, "h0")
            };
        }
        path
    }
}

const SPANS_MS: [i64; 4] = [60_000, 300_000, 900_000, 1_800_000];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_interrupted_at_gaps_in_the_data() {
        let scale = Scale {
            begin: 0,
            span_ms: 100,
            top: 4.0,
        };
        let points = [(0, 0.0), (10, 4.0), (50, 1.0)];
        assert_eq!(scale.path(&points, 10, false), "M0 100L100 0h0M500 75h0");
        assert_eq!(scale.path(&points[..2], 10, true), "M0 100L100 0V100H0Z");
    }
}
