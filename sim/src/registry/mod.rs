//! The registry run of a seed: clients register and delete schemas on all brokers, while nodes fail, `_schemas` is compacted
//! and another registry comes and goes. In half of the runs with another registry, nodes also swap between Klamm and Apache
//! Kafka. No fault of this run excuses a lost schema or a reused ID.

mod api;
mod clients;
mod foreign;
mod kafka_nodes;
mod model;
#[cfg(test)]
mod scenarios;

use std::time::Duration;

use futures_util::future::join_all;
use klamm_io::sim::{self, NetBehavior, SimNet, SimRandom, Simulation};
use klamm_io::{Random, time};

use self::api::Api;
use self::clients::{Client, TICK_MS};
use self::foreign::ForeignRegistry;
use self::kafka_nodes::KafkaNodes;
use self::model::Model;
use crate::cluster::Cluster;
use crate::durability::StopKind;
use crate::node_faults;
use crate::scenario::Report;
use crate::swarm::Swarm;
use crate::world::World;

/// Returns the cluster and the settings of a seed's registry run.
pub fn swarm_of(seed: u64) -> Swarm {
    let random = SimRandom::new(seed).fork("registry");
    let mut swarm = Swarm::draw_without_operations(&random);
    swarm.duration = Duration::from_secs(random.between(8, 16));
    swarm.faults.while_starting = false;
    swarm.set(
        "klamm.schema.registry.listeners",
        &format!("http://0.0.0.0:{}", api::PORT),
    );
    // The other registry's group membership must survive a power loss.
    swarm.set("log.flush.interval.messages", "1");
    swarm.set("log.initial.task.delay.ms", "0");
    swarm.set("log.cleaner.backoff.ms", &random.between(300, 1500).to_string());
    swarm.set(
        "log.cleaner.delete.retention.ms",
        &random.between(500, 3000).to_string(),
    );
    swarm.set("replica.fetch.wait.max.ms", "500");
    swarm.set("metadata.max.idle.interval.ms", "2000");
    if !has_foreign_registry(seed) {
        swarm.set("producer.id.expiration.ms", &random.between(500, 5000).to_string());
        swarm.set("producer.id.expiration.check.interval.ms", "500");
    }
    swarm
}

/// Runs one seed. A verbose run prints a trace to stderr.
///
/// # Errors
/// The simulator itself failed, so the run says nothing about the nodes.
pub fn run(seed: u64, verbose: bool) -> anyhow::Result<Report> {
    sim::run(seed, |simulation| async move {
        let world = World::new(&simulation, swarm_of(seed), verbose);
        world.verdict.trace(|| format!("{:#?}", world.swarm));
        let mut cluster = Cluster::new(&simulation, &world)?;
        let foreign = has_foreign_registry(seed).then(|| ForeignRegistry::new(&simulation, &world));
        let kafka = seed.is_multiple_of(6).then(KafkaNodes::default);
        tokio::select! {
            biased;
            () = world.verdict.violated() => {}
            () = time::sleep(RUN_LIMIT) => world.verdict.report("liveness", "the registry does not recover"),
            () = Box::pin(run_phases(&simulation, &world, &mut cluster, foreign, kafka.as_ref())) => {}
        }
        if kafka.as_ref().is_some_and(KafkaNodes::has_received_change) {
            world
                .verdict
                .report("schema IDs", "a change was sent to an Apache Kafka leader");
        }
        Ok(Report::new(seed, &simulation, &world))
    })
}

async fn run_phases(
    simulation: &Simulation,
    world: &World,
    cluster: &mut Cluster,
    mut foreign: Option<ForeignRegistry>,
    kafka: Option<&KafkaNodes>,
) {
    let all = Vec::from_iter(0..cluster.nodes.len());
    node_faults::start(world, cluster, &all).await;
    let model = Model::new(world);
    let api = Api::new(simulation, world);
    let client = |name: &str| Client::new(world, &api, &model, name);
    simulation.net.set_behavior(world.swarm.net.behaviour());
    let inject_faults = async {
        run_faults(world, cluster, &simulation.net, kafka).await;
        world.verdict.trace(|| "the faults stop".to_owned());
        world.phase.start_liveness();
        simulation.net.set_behavior(NetBehavior::default());
    };
    let visit = async {
        if let Some(foreign) = &mut foreign {
            foreign.run(&model).await;
        }
    };
    let workload = join_all(["a", "b", "c", "d"].map(|name| client(name).run()));
    tokio::join!(Box::pin(inject_faults), Box::pin(visit), workload);
    let mut checker = client("checker");
    // The second round sees only the records that compaction has kept.
    for is_last in [false, true] {
        if let Some(foreign) = &mut foreign {
            while cluster.out_of_sync().is_some() {
                time::sleep(RETRY_BACKOFF).await;
            }
            // A coordinator that failed may have lost the last departure.
            foreign.leave().await;
        }
        checker.check_all_brokers().await;
        node_faults::stop(world, cluster, &all, StopKind::Kill).await;
        if !is_last {
            node_faults::start(world, cluster, &all).await;
        }
    }
}

async fn run_faults(world: &World, cluster: &mut Cluster, net: &SimNet, kafka: Option<&KafkaNodes>) {
    let random = world.random.fork("registry faults");
    let deadline = world.verdict.now_ms() + world.swarm.duration.as_millis() as u64;
    while world.verdict.now_ms() < deadline {
        // Faults start shortly after a tick of the clients, while writes are in flight.
        let until_tick = random.between(1, 4) * TICK_MS - world.verdict.now_ms() % TICK_MS;
        let write_ms = 20 * world.swarm.net.latency.end().as_millis() as u64;
        node_faults::run_for(world, cluster, until_tick + random.below(write_ms)).await;
        if let Some(kafka) = kafka {
            for node in &cluster.nodes {
                if random.one_in(2) {
                    kafka.swap(net, node.host.ip, !random.one_in(3));
                }
            }
        }
        node_faults::inject(world, cluster, net, &random).await;
    }
    if let Some(kafka) = kafka {
        for node in &cluster.nodes {
            kafka.swap(net, node.host.ip, false);
        }
    }
}

fn has_foreign_registry(seed: u64) -> bool {
    seed.is_multiple_of(3)
}

const TOPIC: &str = "_schemas";
/// The subject to which all writers add versions. It is never deleted.
const SHARED_SUBJECT: &str = "shared";
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
const RUN_LIMIT: Duration = Duration::from_mins(4);
