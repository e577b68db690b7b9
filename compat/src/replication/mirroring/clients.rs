//! Reads and writes the mirrored topic with Java's client and librdkafka.

use anyhow::{Result, ensure};

use super::TOPIC;
use super::topics::PARTITIONS;
use crate::external_tools::{self, apache_kafka};
use crate::program::Program;
use crate::replication::cluster::ReplicatedCluster;

/// The topic's records at both isolation levels, as sorted lines of partition, offset, timestamp and value.
pub(super) struct Contents {
    committed: Vec<String>,
    uncommitted: Vec<String>,
}

/// A consumer group that moves from the source to the destination.
pub(super) struct Group {
    library: Library,
    values: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
enum Library {
    Java,
    Librdkafka,
}

impl Contents {
    pub(super) fn read(cluster: &ReplicatedCluster) -> Result<Self> {
        let committed = sorted_lines(python(cluster, &["read", "read_committed"]))?;
        let uncommitted = sorted_lines(python(cluster, &["read", "read_uncommitted"]))?;
        ensure!(
            (1..uncommitted.len()).contains(&committed.len()),
            "{TOPIC} lacks committed or aborted records"
        );
        Ok(Self { committed, uncommitted })
    }

    pub(super) fn compare(&self, cluster: &ReplicatedCluster) -> Result<()> {
        let actual = Self::read(cluster)?;
        compare("read_committed", &self.committed, &actual.committed)?;
        compare("read_uncommitted", &self.uncommitted, &actual.uncommitted)
    }
}

impl Group {
    /// Consumes and commits half of the records in one group per library.
    pub(super) fn consume_half(source: &ReplicatedCluster, contents: &Contents) -> Result<Vec<Self>> {
        let consume = |library: Library| {
            let values = library.consume(source, contents.committed.len() / 2)?;
            Ok(Self { library, values })
        };
        [Library::Java, Library::Librdkafka].into_iter().map(consume).collect()
    }

    /// Checks that the group neither skips nor repeats a record. The committed values are unique.
    pub(super) fn consume_rest(mut self, destination: &ReplicatedCluster, contents: &Contents) -> Result<()> {
        let remaining = contents.committed.len() - self.values.len();
        self.values.extend(self.library.consume(destination, remaining)?);
        self.values.sort();
        let values = contents.committed.iter().filter_map(|line| line.rsplit(' ').next());
        let mut expected: Vec<String> = values.map(str::to_owned).collect();
        expected.sort();
        compare(&format!("the {:?} group", self.library), &expected, &self.values)
    }
}

impl Library {
    fn consume(self, cluster: &ReplicatedCluster, count: usize) -> Result<Vec<String>> {
        let values = sorted_lines(match self {
            Self::Librdkafka => python(cluster, &["consume", &count.to_string()]),
            Self::Java => {
                let line = format!(
                    "--bootstrap-server {} --topic {TOPIC} --group java --from-beginning --max-messages {count} \
                     --isolation-level read_committed --timeout-ms 60000",
                    cluster.bootstrap().join(",")
                );
                apache_kafka::tool("console-consumer", &Vec::from_iter(line.split(' ')))?
            }
        })?;
        ensure!(
            values.len() == count,
            "the {self:?} group read {} of {count} records",
            values.len()
        );
        Ok(values)
    }
}

/// Ends every partition with an aborted transaction.
pub(super) fn abort_transaction(cluster: &ReplicatedCluster) -> Result<()> {
    python(cluster, &["write", "abort"]).run_checked().map(drop)
}

/// Commits a record to every partition, and checks that exactly these records become visible.
pub(super) fn check_new_transaction(cluster: &ReplicatedCluster, before: &Contents) -> Result<()> {
    python(cluster, &["write", "commit"]).run_checked()?;
    let expected = before.committed.len() + PARTITIONS as usize;
    let actual = Contents::read(cluster)?.committed.len();
    ensure!(
        actual == expected,
        "{actual} records are committed instead of {expected}"
    );
    Ok(())
}

fn python(cluster: &ReplicatedCluster, arguments: &[&str]) -> Program {
    let interpreter = external_tools::commands().join("confluent-kafka-python");
    Program::new(interpreter, &["-m", "mirroring", &cluster.bootstrap().join(","), TOPIC]).arguments(arguments)
}

fn sorted_lines(program: Program) -> Result<Vec<String>> {
    let mut lines: Vec<String> = program.run_checked()?.stdout.lines().map(str::to_owned).collect();
    lines.sort();
    Ok(lines)
}

fn compare(reader: &str, expected: &[String], actual: &[String]) -> Result<()> {
    ensure!(
        expected == actual,
        "{reader}: expected {} records and read {}; the first difference is {:?}",
        expected.len(),
        actual.len(),
        expected
            .iter()
            .zip(actual)
            .find(|(expected, actual)| expected != actual)
    );
    Ok(())
}
