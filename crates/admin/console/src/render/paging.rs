//! Pagination, which keeps the page size independent of the cluster size.

use maud::{Html, html};

use super::{count, url};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Paging {
    /// The page number, starting at 1.
    number: usize,
    total: usize,
}

impl Paging {
    /// Selects page `requested` of a list with `total` rows, or the nearest valid page.
    pub(crate) fn new(requested: &str, total: usize) -> Self {
        let number = requested
            .parse::<usize>()
            .unwrap_or(1)
            .clamp(1, total.div_ceil(ROWS).max(1));
        Self { number, total }
    }

    pub(crate) fn rows<T>(self, all: &[T]) -> &[T] {
        &all[self.first().min(all.len())..(self.number * ROWS).min(all.len())]
    }

    /// Like [`Self::rows`], for a list that is too long to collect.
    pub(crate) fn select<T>(self, all: impl Iterator<Item = T>) -> Vec<T> {
        all.skip(self.first()).take(ROWS).collect()
    }

    pub(crate) fn is_single_page(self) -> bool {
        self.total <= ROWS
    }

    /// Renders links to the previous and next pages. The links keep the parameters in `query`, and pass the page number in
    /// the parameter `key`.
    pub(crate) fn links(self, path: &str, query: &[(&str, &str)], key: &str) -> Html {
        let to = |number: usize| url(path, &[query, &[(key, &number.to_string())]].concat());
        self.render(|number, label, rel| html! { a.button href=(to(number)) rel=(rel) { (label) } })
    }

    /// Like [`Self::links`], but submits the enclosing form, so that its entries stay.
    pub(crate) fn buttons(self, key: &str) -> Html {
        self.render(|number, label, _| html! { button name=(key) value=(number) { (label) } })
    }

    fn render(self, control: impl Fn(usize, &str, &str) -> Html) -> Html {
        let last = (self.number * ROWS).min(self.total);
        html! {
            @if !self.is_single_page() {
                p.paging {
                    span.faint { (count(self.first() + 1)) " to " (count(last)) " of " (count(self.total)) }
                    @if self.number > 1 { (control(self.number - 1, "Previous", "prev")) }
                    @if last < self.total { (control(self.number + 1, "Next", "next")) }
                }
            }
        }
    }

    fn first(self) -> usize {
        (self.number - 1) * ROWS
    }
}

const ROWS: usize = 100;
