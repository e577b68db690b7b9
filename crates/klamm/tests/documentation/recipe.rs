//! Runs the recipes (step-by-step procedures) of `docs/operating/security.md`. Unlike in other documents, the command
//! blocks of a recipe depend on each other: they run in one directory and span several sections, and the nodes that they
//! start keep running.
//!
//! A link to a section that has commands runs that section. A command that starts an already running node restarts the
//! node.

use std::collections::BTreeMap;
use std::path::Path;

use super::shell::{Outcome, RunningCommand, Sandbox};

/// The document whose commands only work as recipes.
pub(crate) const DOCUMENT: &str = "docs/operating/security.md";

struct Section {
    /// The anchor by which Markdown links refer to the section.
    anchor: String,
    /// The level of the section's heading, which is its number of `#` characters.
    level: usize,
    steps: Vec<Step>,
}

#[derive(Clone, Debug)]
enum Step {
    /// A shell command. It spans several lines if it has a here-document.
    Command(String),
    /// A link to another section. The runner runs the section with this anchor and then continues with the current section.
    Follow(String),
}

/// Runs the commands of the document.
pub(crate) struct RecipeRunner {
    pub(crate) sandbox: Sandbox,
    sections: Vec<Section>,
    variables: BTreeMap<String, String>,
    /// The running or starting nodes, each with the line that started it.
    nodes: Vec<(String, RunningCommand)>,
    /// The number of entries at the end of `nodes` that are not serving yet. The nodes of a new cluster wait for each
    /// other.
    starting: usize,
}

impl RecipeRunner {
    pub(crate) fn new(root: &Path) -> Self {
        Self::with_changes(root, &[])
    }

    /// Creates a runner for a modified document. Each pair in `changes` holds a text in the document and its replacement.
    pub(crate) fn with_changes(root: &Path, changes: &[(&str, &str)]) -> Self {
        let mut text = std::fs::read_to_string(root.join(DOCUMENT)).unwrap();
        for (written, replacement) in changes {
            assert!(text.contains(written), "{DOCUMENT} no longer has `{written}`");
            text = text.replace(written, replacement);
        }
        Self {
            sandbox: Sandbox::new(root),
            sections: sections(&text),
            variables: BTreeMap::new(),
            nodes: Vec::new(),
            starting: 0,
        }
    }

    /// Runs the recipe in the section `anchor`, and calls `after_part` after the section itself and after each of its
    /// subsections.
    pub(crate) fn follow(&mut self, anchor: &str, mut after_part: impl FnMut(&Self, &str)) {
        for part in self.parts(anchor) {
            self.follow_part(&part);
            self.await_nodes();
            after_part(self, &part);
        }
    }

    /// Returns the anchors of the section and its subsections.
    fn parts(&self, anchor: &str) -> Vec<String> {
        let index = self.sections.iter().position(|section| section.anchor == anchor);
        let index = index.unwrap_or_else(|| panic!("{DOCUMENT} has no section #{anchor}"));
        let level = self.sections[index].level;
        let below = self.sections[index + 1..]
            .iter()
            .take_while(|section| section.level > level);
        let parts = self.sections[index..=index].iter().chain(below);
        parts.map(|section| section.anchor.clone()).collect()
    }

    fn follow_part(&mut self, anchor: &str) {
        let section = self.sections.iter().find(|section| section.anchor == anchor);
        for step in section.unwrap().steps.clone() {
            match step {
                Step::Command(command) => self.run_step_command(&command),
                Step::Follow(anchor) => self.parts(&anchor).iter().for_each(|part| self.follow_part(part)),
            }
        }
    }

    fn run_step_command(&mut self, command: &str) {
        if command.starts_with("klamm server ") {
            return self.start_node(command);
        }
        self.await_nodes();
        self.sandbox.run_command(DOCUMENT, command, &mut self.variables);
    }

    fn start_node(&mut self, command: &str) {
        let previous = self.nodes.iter().position(|(line, _)| line == command);
        if let Some(previous) = previous {
            self.await_nodes();
            self.nodes.remove(previous).1.interrupt();
        }
        let node = self.sandbox.start(&self.sandbox.adapt(command), &self.variables);
        self.nodes.push((command.to_owned(), node));
        self.starting += 1;
        if previous.is_some() {
            self.await_nodes();
        }
    }

    fn await_nodes(&mut self) {
        let first = self.nodes.len() - self.starting;
        for (line, node) in &mut self.nodes[first..] {
            assert!(
                node.wait_for_outcome(DOCUMENT, line) == Outcome::Serving,
                "`{line}` exited. Output:\n{}",
                node.output
            );
        }
        self.starting = 0;
    }
}

fn sections(text: &str) -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    let mut is_shell_block = false;
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.starts_with("```") {
            is_shell_block = line == "```sh";
        } else if is_shell_block {
            let mut command = line.to_owned();
            if let Some((_, end)) = line.split_once("<<") {
                let end = end.split(';').next().unwrap_or_default();
                for line in lines.by_ref() {
                    command = command + "\n" + line;
                    if line == end {
                        break;
                    }
                }
            }
            sections.last_mut().unwrap().steps.push(Step::Command(command));
        } else if line.starts_with('#') {
            let title = line.trim_start_matches('#');
            sections.push(Section {
                anchor: title.trim().to_lowercase().replace(' ', "-"),
                level: line.len() - title.len(),
                steps: Vec::new(),
            });
        } else if let Some(section) = sections.last_mut() {
            let links = line.split("](#").skip(1);
            let anchors = links.filter_map(|after| Some(after.split_once(')')?.0.to_owned()));
            section.steps.extend(anchors.map(Step::Follow));
        }
    }
    sections
}
