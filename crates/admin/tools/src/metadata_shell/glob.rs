//! Matches glob paths with `*`, `?` and `{one,other}` against the metadata tree.
//!
//! `globset` differs from Kafka's shell: its `?` matches a byte instead of a character, and it interprets brackets and nested groups.

use regex::Regex;

use super::Shell;
use super::metadata_node::Node;

/// A node that a glob matched, with its path.
pub(super) struct GlobMatch<'a> {
    path: Vec<String>,
    pub(super) node: Node<'a>,
}

impl GlobMatch<'_> {
    pub(super) fn last_component(&self) -> &str {
        self.path.last().map_or("/", String::as_str)
    }

    pub(super) fn absolute_path(&self) -> String {
        format!("/{}", self.path.join("/"))
    }
}

impl Shell {
    /// Returns the nodes that match `glob`, sorted by name.
    pub(super) fn find(&self, glob: &str) -> Vec<GlobMatch<'_>> {
        let components = self.components(glob);
        let components: Vec<Component> = components.iter().map(|text| Component::new(text)).collect();
        let mut found = Vec::new();
        descend(Node::Root(&self.metadata), &components, &mut Vec::new(), &mut found);
        found
    }

    /// Returns the components of the absolute form of `path`, with `.` and `..` resolved.
    pub(super) fn components(&self, path: &str) -> Vec<String> {
        let absolute = if path.starts_with('/') {
            path.to_owned()
        } else {
            format!("{}/{path}", self.working_directory)
        };
        let mut components = Vec::new();
        for component in absolute.split('/') {
            match component {
                "" | "." => {}
                ".." => drop(components.pop()),
                name => components.push(name.to_owned()),
            }
        }
        components
    }

    pub(super) fn root(&self) -> Node<'_> {
        Node::Root(&self.metadata)
    }
}

fn descend<'a>(node: Node<'a>, components: &[Component], path: &mut Vec<String>, found: &mut Vec<GlobMatch<'a>>) {
    let Some((component, rest)) = components.split_first() else {
        found.push(GlobMatch {
            path: path.clone(),
            node,
        });
        return;
    };
    let names = match &component.pattern {
        None => vec![component.text.clone()],
        Some(pattern) => {
            let mut names = node.child_names();
            names.retain(|name| pattern.is_match(name));
            names
        }
    };
    for name in names {
        if let Some(child) = node.child(&name) {
            path.push(name);
            descend(child, rest, path, found);
            path.pop();
        }
    }
}

/// One component of a glob path.
struct Component {
    text: String,
    /// The compiled glob pattern, or `None` if the component is a literal name.
    pattern: Option<Regex>,
}

impl Component {
    fn new(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            pattern: glob_to_regex(text).and_then(|text| Regex::new(&text).ok()),
        }
    }
}

/// Converts a glob to a regular expression. Returns `None` if the glob is a literal name or is malformed.
fn glob_to_regex(glob: &str) -> Option<String> {
    let mut out = "^".to_owned();
    let mut is_literal = true;
    let mut is_in_group = false;
    let mut chars = glob.chars();
    while let Some(c) = chars.next() {
        match c {
            '?' => out.push('.'),
            '*' => out.push_str(".*"),
            '\\' => out.push_str(&regex::escape(&chars.next().unwrap_or('\\').to_string())),
            '{' if is_in_group => return None,
            '{' => {
                out.push_str("(?:(?:");
                is_in_group = true;
            }
            ',' if is_in_group => out.push_str(")|(?:"),
            '}' if is_in_group => {
                out.push_str("))");
                is_in_group = false;
            }
            other => out.push_str(&regex::escape(&other.to_string())),
        }
        is_literal &= !matches!(c, '?' | '*' | '{');
    }
    out.push('$');
    (!is_literal && !is_in_group).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_as_in_kafkas_shell() {
        let check = |glob: &str, name: &str, expected: bool| {
            let component = Component::new(glob);
            let is_match = match &component.pattern {
                Some(pattern) => pattern.is_match(name),
                None => component.text == name,
            };
            assert_eq!(is_match, expected, "{glob} {name}");
        };
        check("a*", "abc", true);
        check("a?", "abc", false);
        check("Zo?", "Zoë", true);
        check("[::1]*", "[::1]:9092", true);
        check("a.c", "abc", false);
        check("{one,other}", "other", true);
        check("{one,other}", "another", false);
        check("x{1,2}y*", "x2yz", true);
        check("user(*", "user(alice)", true);
        check("\\**", "*a", true);
        check("\\**", "a", false);
        // An unclosed or nested group is treated as literal text.
        check("{a", "{a", true);
        check("{a{b}}", "{a{b}}", true);
        check("a,b}", "a,b}", true);
    }
}
