//! A client outside the pods: runs Klamm's tools, and verifies that a disruption loses no record.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::certificates::Certificate;
use super::chart::bootstrap;
use super::control_plane::text;
use super::namespace::Namespace;
use super::{Process, images, scratch};

pub(super) struct Client {
    /// The options that select the cluster and the client's properties.
    connection: Vec<String>,
}

/// A process that writes numbers with `acks=all` to all partitions of a topic.
pub(super) struct Producer {
    topic: String,
    process: Process,
}

impl Client {
    /// Creates a client. `bootstrap` is `--bootstrap-server` or `--bootstrap-controller`, with `=` and the addresses.
    pub(super) fn new(namespace: &Namespace<'_>, name: &str, bootstrap: &str, properties: &str) -> Result<Self> {
        let file = scratch(&format!("{}-{name}.properties", namespace.name));
        // The byte-order mark makes the tools read the file as UTF-8. The verifiable producer would turn off the retries and
        // the idempotence of Kafka's producer. The timeout outlasts a restart of all pods.
        let retries = format!("retries={}\ndelivery.timeout.ms=600000", i32::MAX);
        fs::write(
            &file,
            format!("\u{feff}{retries}\nenable.idempotence=true\n{properties}"),
        )?;
        Ok(Self {
            connection: vec![bootstrap.to_owned(), format!("--command-config={}", file.display())],
        })
    }

    /// Creates a client of the chart's Service that uses TLS and SASL.
    pub(super) fn with_sasl(
        namespace: &Namespace<'_>,
        authority: &Certificate,
        mechanism: &str,
        user: &str,
        password: &str,
    ) -> Result<Self> {
        let module = if mechanism == "PLAIN" {
            "plain.Plain"
        } else {
            "scram.Scram"
        };
        let jaas = format!(
            "org.apache.kafka.common.security.{module}LoginModule required username={user:?} password={password:?};"
        );
        let properties = format!(
            "security.protocol=SASL_SSL\n{}sasl.mechanism={mechanism}\nsasl.jaas.config={}",
            authority.trust_properties(),
            jaas.replace('\\', r"\\")
        );
        let name = format!("{user}-{mechanism}");
        Self::new(namespace, &name, &bootstrap(namespace), &properties)
    }

    /// Runs a tool and returns its standard output. `line` is the tool and its options, separated by spaces.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        let output = self.command(line).output()?;
        let [text, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        ensure!(output.status.success(), "`klamm {line}` failed:\n{text}{errors}");
        Ok(text)
    }

    pub(super) fn status(&self) -> Result<Value> {
        Ok(serde_json::from_str(
            &self.run("status --wait-healthy --timeout 120 --json")?,
        )?)
    }

    /// Produces to a new topic during `disruption`, and [verifies](Self::verify) the records.
    pub(super) fn produce_during(
        &self,
        namespace: &mut Namespace<'_>,
        topic: &str,
        disruption: impl FnOnce(&mut Namespace<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut producer = self.produce(namespace, topic)?;
        disruption(namespace)?;
        producer.wait_for_progress(namespace)?;
        producer.stop(namespace)?;
        self.verify(namespace, &producer)
    }

    /// Creates a topic, and returns once its producer has received acknowledgements.
    pub(super) fn produce(&self, namespace: &mut Namespace<'_>, topic: &str) -> Result<Producer> {
        self.run(&format!("topics --create --topic {topic} --partitions 6"))?;
        let line = format!("verifiable-producer --topic {topic} --throughput 50 --repeating-keys 30 --acks -1");
        let producer = Producer {
            topic: topic.to_owned(),
            process: Process::start(&format!("{}-{topic}", namespace.name), &mut self.command(&line))?,
        };
        producer.wait_for_progress(namespace)?;
        Ok(producer)
    }

    /// Checks that no send of an exited producer has failed, and that the topic has every acknowledged record exactly once.
    pub(super) fn verify(&self, namespace: &Namespace<'_>, producer: &Producer) -> Result<()> {
        let Producer { topic, process } = producer;
        let failed = process.output().matches("producer_send_error").count();
        ensure!(failed == 0, "{failed} sends failed; see {}", process.log.display());
        let ends = self.run(&format!("get-offsets --topic {topic}"))?;
        let ends = ends
            .lines()
            .filter_map(|line| line.rsplit(':').next()?.parse::<usize>().ok());
        let count: usize = ends.sum();
        let read = self.run(&format!(
            "console-consumer --topic {topic} --from-beginning --max-messages {count} --timeout-ms 60000"
        ))?;
        let values = BTreeSet::from_iter(read.lines());
        ensure!(values.len() == count, "{count} records have {} values", values.len());
        let sent = producer.acknowledged();
        let missing = sent.iter().filter(|event| !values.contains(text(&event["value"])));
        let missing = missing.count();
        ensure!(missing == 0, "{missing} of {} records were not read", sent.len());
        namespace.report(&format!(
            "{} records of {topic} were acknowledged and read; writes paused for at most {:?}",
            sent.len(),
            producer.longest_pause(0)
        ));
        Ok(())
    }

    fn command(&self, line: &str) -> Command {
        let mut klamm = Command::new(images::binary());
        let mut words = line.split_whitespace();
        klamm.args(words.next()).args(&self.connection).args(words);
        klamm
    }
}

impl Producer {
    /// Returns the event of each acknowledged record.
    pub(super) fn acknowledged(&self) -> Vec<Value> {
        let output = self.process.output();
        let successes = output.lines().filter(|line| line.contains(SUCCESS));
        successes.filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    /// Returns the longest time between two acknowledgements, from the one with the index `first` on. The producer reports
    /// them in the order of sending, so the pause of any one partition counts.
    pub(super) fn longest_pause(&self, first: usize) -> Duration {
        let events = self.acknowledged().into_iter().skip(first.saturating_sub(1));
        let times = Vec::from_iter(events.filter_map(|event| event["timestamp"].as_u64()));
        let pauses = times.windows(2).map(|pair| pair[1].saturating_sub(pair[0]));
        Duration::from_millis(pauses.max().unwrap_or(u64::MAX))
    }

    /// Waits until every key has been written again.
    pub(super) fn wait_for_progress(&self, namespace: &mut Namespace<'_>) -> Result<()> {
        let count = || self.process.output().matches(SUCCESS).count();
        let before = count();
        namespace.wait_for("more records", |_| Ok(count() > before + 30))
    }

    /// Stops the producer after its outstanding records have been acknowledged.
    pub(super) fn stop(&mut self, namespace: &mut Namespace<'_>) -> Result<()> {
        self.process.terminate()?;
        namespace.wait_for("the producer to exit", |_| Ok(self.process.outcome()?.is_some()))
    }

    pub(super) fn kill(&mut self) -> Result<()> {
        Ok(self.process.child.kill()?)
    }
}

const SUCCESS: &str = "producer_send_success";
