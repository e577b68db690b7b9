//! Adapts the manual to the release tree, which has no source files.

use std::path::Path;

use anyhow::Result;

use super::files;

/// Replaces each link to a file that `tree` lacks with the link's text.
pub(super) fn remove_dead_links(tree: &Path) -> Result<()> {
    let names = files::list(tree)?;
    for name in names
        .iter()
        .filter(|name| name.extension().is_some_and(|extension| extension == "md"))
    {
        let page = tree.join(name);
        let exists = |target: &str| page.with_file_name(target).exists();
        files::write(&page, &without_dead_links(&files::read(&page)?, exists))?;
    }
    Ok(())
}

fn without_dead_links(mut rest: &str, exists: impl Fn(&str) -> bool) -> String {
    let mut page = String::new();
    while let Some((before, after)) = rest.split_once("](") {
        let link = before.rsplit_once('[').zip(after.split_once(')'));
        match link.filter(|(_, (target, _))| file_of(target).is_some_and(|file| !exists(file))) {
            Some(((before, text), (_, after))) => {
                page.extend([before, text]);
                rest = after;
            }
            None => {
                page.extend([before, "]("]);
                rest = after;
            }
        }
    }
    page + rest
}

/// Returns the relative path in the target of a link. Returns `None` for a URL, for a section of the same page, and for code
/// that only looks like a link.
fn file_of(target: &str) -> Option<&str> {
    let file = target.split_once('#').map_or(target, |(file, _)| file);
    let is_path = file.chars().all(|c| c.is_ascii_alphanumeric() || "./_-".contains(c));
    (is_path && file.contains(['.', '/'])).then_some(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_to_missing_files_become_text() {
        let exists = |file: &str| file == "limits.md";
        let kept = "[a](limits.md#size), [b](#usage), [c](https://example.com/x.md) and `handlers[0](request)`";
        assert_eq!(without_dead_links(kept, exists), kept);
        assert_eq!(
            without_dead_links(
                "[1] [the `log`](../crates/log#top), [a](limits.md), [b](STYLE.md).",
                exists
            ),
            "[1] the `log`, [a](limits.md), b."
        );
    }
}
