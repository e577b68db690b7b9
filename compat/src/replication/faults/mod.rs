//! Tests network and disk faults that do not kill any process. The faults are injected one at a time while the cluster is
//! under load. Acknowledged records must be present exactly once and in order, unaffected partitions must keep their
//! throughput, and all replicas must be in sync soon after each fault.

mod disk;
mod hung_disk;
mod mixed_hang;
mod network;
mod slow_rolls;

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::cluster::{Partition, ReplicatedCluster};
use super::load::{Load, Workload};

pub(crate) use disk::check as disk_faults;
pub(crate) use hung_disk::check as disk_hangs;
pub(crate) use mixed_hang::check as mixed_disk_hangs;
pub(crate) use network::{check as network_faults, check_inside as network_faults_inside};
pub(crate) use slow_rolls::check as slow_rolls;

const FAULT_DURATION: Duration = Duration::from_secs(25);
const SHORT_FAULT_DURATION: Duration = Duration::from_secs(8);
const CATCH_UP_MAX: Duration = Duration::from_secs(30);
/// The minimum throughput of an unaffected partition, as a fraction of its throughput before the faults.
const RATE_MIN: f64 = 0.9;
const SETTLING_ROUND: Duration = Duration::from_secs(2);
const SETTLING_ROUNDS_MAX: usize = 20;
/// If a round's throughput divided by the baseline is in this range, the clients are considered to have no backlog.
const SETTLED: std::ops::Range<f64> = 0.8..1.25;
/// Makes lagging followers leave the ISR during a fault and rejoin it afterwards.
const PROPERTIES: [(&str, &str); 1] = [("replica.lag.time.max.ms", "10000")];

/// A topic with six partitions, each of which has a replica on all three nodes. The topic [`PAIRS`] also has six
/// partitions, but each has replicas on only two nodes.
const TOPIC: &str = "load";
const REPLICAS: [[i32; 3]; 6] = [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 3, 2], [2, 1, 3], [3, 2, 1]];
const PAIRS: &str = "pairs";
const PAIRS_REPLICAS: [[i32; 2]; 6] = [[1, 2], [2, 3], [3, 1], [2, 1], [3, 2], [1, 3]];

/// A cluster under load.
struct FaultTest {
    cluster: ReplicatedCluster,
    loads: [(&'static str, Load); 2],
    /// The baseline throughput of each partition in records per second, for each load.
    rates: [Vec<f64>; 2],
    fault_duration: Duration,
    /// Violations of the time and throughput limits. They are collected so that the remaining faults still run.
    violations: Vec<String>,
}

impl FaultTest {
    fn start(cluster: ReplicatedCluster, directory: &Path, is_short: bool) -> Result<Self> {
        let mut cluster = cluster;
        cluster.create_topic(TOPIC, &REPLICAS)?;
        cluster.create_topic(PAIRS, &PAIRS_REPLICAS)?;
        cluster.wait_for_full_isr()?;
        let loads = [(TOPIC, Workload::HighRateIsolated), (PAIRS, Workload::LowRateIsolated)];
        let [load, pairs] = loads.map(|(topic, workload)| Load::start(&cluster, topic, workload, directory));
        let mut test = Self {
            cluster,
            loads: [(TOPIC, load?), (PAIRS, pairs?)],
            rates: [Vec::new(), Vec::new()],
            fault_duration: if is_short { SHORT_FAULT_DURATION } else { FAULT_DURATION },
            violations: Vec::new(),
        };
        // The first records are delayed while groups form and connections open.
        thread::sleep(Duration::from_secs(2));
        test.begin_step("no fault")?;
        thread::sleep(test.fault_duration.min(Duration::from_secs(10)));
        test.begin_step("before the faults")?;
        test.rates = test.rates("no fault")?;
        Ok(test)
    }

    /// Applies a fault for `fault_duration`. `is_affected` selects the partitions that the fault may slow down. All other
    /// partitions must keep their throughput.
    fn run_fault(
        &mut self,
        fault: &str,
        is_affected: impl Fn(&Partition) -> bool,
        inject: impl FnOnce(&mut ReplicatedCluster) -> Result<()>,
        heal: impl FnOnce(&mut ReplicatedCluster) -> Result<()>,
    ) -> Result<()> {
        self.cluster.elect_preferred()?;
        self.wait_for_baseline(fault)?;
        let partitions = self.cluster.partitions()?;
        self.begin_step(fault)?;
        inject(&mut self.cluster)?;
        thread::sleep(self.fault_duration);
        self.begin_step(&format!("after {fault}"))?;
        let healed_at = Instant::now();
        heal(&mut self.cluster)?;
        self.cluster.wait_for_full_isr().with_context(|| fault.to_owned())?;
        let catch_up_time = healed_at.elapsed();
        println!(
            "{fault}: in sync {:.1} s after the fault ended",
            catch_up_time.as_secs_f64()
        );
        if catch_up_time > CATCH_UP_MAX {
            self.violations
                .push(format!("{fault}: in sync again only after {catch_up_time:?}"));
        }

        let rates = self.rates(fault)?;
        let mut unaffected_count = 0;
        for (((topic, _), rates), before) in self.loads.iter().zip(rates).zip(&self.rates) {
            for partition in partitions.iter().filter(|partition| partition.topic == *topic) {
                let number = usize::try_from(partition.number)?;
                let ratio = rates[number] / before[number];
                if is_affected(partition) {
                    continue;
                }
                unaffected_count += 1;
                println!("{fault}: {topic}-{number} at {:.0} % of its rate", ratio * 100.0);
                if ratio < RATE_MIN {
                    let violation =
                        format!("{fault}: {topic}-{number} should be unaffected, but its throughput dropped");
                    self.violations.push(violation);
                }
            }
        }
        ensure!(unaffected_count > 0, "{fault}: every partition is affected");
        Ok(())
    }

    /// Waits until throughput is back at the baseline. Some clients may still be waiting for responses lost in the
    /// previous fault.
    fn wait_for_baseline(&mut self, fault: &str) -> Result<()> {
        for round in 0..SETTLING_ROUNDS_MAX {
            let step = format!("round {round} before {fault}");
            self.begin_step(&step)?;
            thread::sleep(SETTLING_ROUND);
            self.begin_step("between")?;
            let rates = self.rates(&step)?;
            let mut pairs = rates.iter().flatten().zip(self.rates.iter().flatten());
            if pairs.all(|(now, before)| SETTLED.contains(&(now / before))) {
                return Ok(());
            }
        }
        bail!("throughput did not return to the baseline before {fault}")
    }

    fn finish(self) -> Result<()> {
        for (_, load) in self.loads {
            print!("{}", load.finish()?);
        }
        self.cluster.kill_and_compare()?;
        ensure!(self.violations.is_empty(), "{}", self.violations.join("\n"));
        Ok(())
    }

    fn begin_step(&mut self, step: &str) -> Result<()> {
        self.loads.iter_mut().try_for_each(|(_, load)| load.begin_step(step))
    }

    fn rates(&self, step: &str) -> Result<[Vec<f64>; 2]> {
        let [(_, load), (_, pairs)] = &self.loads;
        Ok([load.rates(step)?, pairs.rates(step)?])
    }
}
