//! Reads `classes.txt`, which lists the integration test classes of an Apache Kafka release.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail};

use super::results::{TestRun, WHOLE_CLASS};
use crate::layout;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The test methods of the class can run concurrently.
    Method,
    /// The test methods of the class run one after another, but other classes can run at the same time.
    Class,
    /// The class changes JVM-wide settings, so no other class may run in its JVM at the same time.
    Alone,
}

impl Mode {
    pub(super) fn runs_alone(self) -> bool {
        self == Self::Alone
    }
}

#[derive(Clone, Debug)]
pub(super) struct TestClass {
    pub(super) name: String,
    pub(super) mode: Mode,
    pub(super) is_in_ci: bool,
    /// The methods to run. If the set is empty, all methods run.
    selected: BTreeSet<String>,
    pub(super) excluded: BTreeSet<String>,
}

pub(super) fn read(release: &str) -> Result<Vec<TestClass>> {
    let path = layout::sources("kafka-suite").join(release).join("classes.txt");
    let text = std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| TestClass::parse(line).with_context(|| format!("{}: `{line}`", path.display())))
        .collect()
}

impl TestClass {
    fn parse(line: &str) -> Result<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let mode = match words.get(1).copied() {
            Some("method") => Mode::Method,
            Some("class") => Mode::Class,
            Some("alone") => Mode::Alone,
            _ => bail!("the mode must be method, class or alone"),
        };
        let excluded = words.iter().filter_map(|word| word.strip_prefix('-'));
        Ok(Self {
            name: words[0].to_owned(),
            mode,
            is_in_ci: words.contains(&"ci"),
            selected: BTreeSet::new(),
            excluded: excluded.map(str::to_owned).collect(),
        })
    }

    /// Returns whether `filter`, which is `CLASS` or `CLASS#METHOD`, names this class with or without its package.
    pub(super) fn matches(&self, filter: &str) -> bool {
        let class = filter.split_once('#').map_or(filter, |(class, _)| class);
        self.name == class || self.name.ends_with(&format!(".{class}"))
    }

    /// Selects the test methods that `filters` name. Returns `false` if no filter names this class.
    pub(super) fn apply_filters(&mut self, filters: &BTreeSet<&str>) -> bool {
        let own: Vec<&str> = filters.iter().copied().filter(|filter| self.matches(filter)).collect();
        let methods = own.iter().map(|filter| Some(filter.split_once('#')?.1.to_owned()));
        self.selected = methods.collect::<Option<_>>().unwrap_or_default();
        !own.is_empty()
    }

    /// Returns a copy of this class that selects only the methods in `runs`, or `None` if no run belongs to this class.
    pub(super) fn narrowed_to(&self, runs: &[&TestRun]) -> Option<Self> {
        let own = runs
            .iter()
            .filter(|run| run.class == self.name && run.test != WHOLE_CLASS);
        let selected: BTreeSet<String> = own.map(|run| run.method().to_owned()).collect();
        (!selected.is_empty()).then(|| Self {
            selected,
            ..self.clone()
        })
    }

    /// Returns this class's line in `plan.txt`, the input file of the test runner.
    pub(super) fn plan_line(&self) -> String {
        let unit = if self.mode == Mode::Method { "method" } else { "class" };
        let selected = self.selected.iter().map(|method| format!(" +{method}"));
        let excluded = self.excluded.iter().map(|method| format!(" -{method}"));
        format!("{} {unit}{}\n", self.name, selected.chain(excluded).collect::<String>())
    }
}
