//! An operator who decommissions brokers, puts them into maintenance, and starts, interrupts and cancels runs, while the
//! active controller balances the cluster continuously.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_balancer::{Cluster, Journal, Observer, Run, RunHolder, RunRequest, Settings};
use klamm_client::{Client, ClientConfig, ClientError, Endpoint, EndpointKind};
use klamm_io::sim::SimRandom;
use klamm_io::{Io, Random, time};

use crate::coverage::Coverage;
use crate::link::CLIENT_PORT;
use crate::world::World;

pub struct Operator {
    world: World,
    pub cluster: Cluster,
    observer: Observer,
}

pub async fn run(world: World, io: Io, random: SimRandom) {
    let mut operator = Operator::new(&world, io);
    let actions = async {
        loop {
            time::sleep(Duration::from_millis(random.between(200, 4000))).await;
            let outcome = Box::pin(operator.act(&random)).await;
            world.verdict.trace(|| format!("balancer operator: {outcome:?}"));
        }
    };
    let liveness = async {
        while !world.phase.is_liveness() {
            time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        biased;
        () = liveness => {}
        () = actions => {}
    }
}

impl Operator {
    pub fn new(world: &World, io: Io) -> Self {
        let bootstrap = world
            .swarm
            .brokers()
            .map(|broker| Endpoint::new(&broker.host, CLIENT_PORT));
        let mut config = ClientConfig::new(bootstrap.collect(), EndpointKind::Brokers);
        (config.connection.connect_timeout, config.connection.request_timeout) = (TIMEOUT, TIMEOUT);
        let cluster = Cluster::for_client(Client::new(io, config));
        Self {
            world: world.clone(),
            observer: Observer::new(cluster.clone()),
            cluster,
        }
    }

    /// Takes a random action, and returns its description. At most one broker is out of service at a time.
    async fn act(&mut self, random: &SimRandom) -> Result<String, ClientError> {
        let swarm = self.world.swarm.clone();
        let brokers: Vec<i32> = swarm.brokers().map(|broker| broker.id.0).collect();
        let broker = brokers[random.below(brokers.len() as u64) as usize];
        self.withdraw_requests().await?;
        let action = match random.below(6) {
            0 if swarm.moves_replicas => {
                let directory = &swarm.log_dirs[random.below(swarm.log_dirs.len() as u64) as usize];
                klamm_balancer::mark_leaving(&self.cluster, broker, Some(directory)).await?;
                format!("decommissioned {directory} of broker {broker}")
            }
            0..=2 => {
                klamm_balancer::mark_leaving(&self.cluster, broker, None).await?;
                // The admin client must still be able to create topics with three replicas.
                if brokers.len() > 3 {
                    klamm_balancer::cordon(&self.cluster, broker, None).await?;
                }
                format!("decommissioned broker {broker}")
            }
            3 => {
                klamm_balancer::set_maintenance(&self.cluster, broker, true).await?;
                format!("put broker {broker} into maintenance")
            }
            4 => {
                self.execute(true).await?;
                self.world.counters.hit(Coverage::BalancerCancelled);
                "cancelled the moves".to_owned()
            }
            _ => "made no request".to_owned(),
        };
        // Otherwise the continuous balancer does the moves.
        if random.one_in(2) {
            let limit = Duration::from_millis(random.between(100, 10_000));
            match time::timeout(limit, self.execute(false)).await {
                Ok(outcome) => outcome?,
                Err(_) => self.world.counters.hit(Coverage::BalancerInterrupted),
            }
        }
        Ok(action)
    }

    /// Ends every decommissioning and maintenance, and returns the journal as it was before.
    pub async fn withdraw_requests(&mut self) -> Result<Journal, ClientError> {
        let journal = Journal::read(&self.cluster).await?;
        for (broker, directory) in journal.leaving() {
            let snapshot = self.observer.observe_partitions(&BTreeSet::new()).await?.snapshot;
            klamm_balancer::cancel_decommission(&self.cluster, &snapshot, broker, directory).await?;
        }
        for broker in journal.in_maintenance() {
            klamm_balancer::set_maintenance(&self.cluster, broker, false).await?;
        }
        Ok(journal)
    }

    /// Completes the run of a killed command, if there is one.
    pub async fn resume_interrupted_run(&mut self) -> Result<(), ClientError> {
        let journal = Journal::read(&self.cluster).await?;
        if journal.run().is_some_and(|run| run.holder == RunHolder::Tool) {
            self.execute(false).await?;
        }
        Ok(())
    }

    /// Does what `klamm balance cancel` or `klamm balance apply` does.
    pub async fn execute(&mut self, is_cancellation: bool) -> Result<(), ClientError> {
        let request = RunRequest {
            holder: RunHolder::Tool,
            settings: Settings::of_cluster(&self.cluster).await?,
            target: None,
            ignores_offline: false,
        };
        let create = if is_cancellation { Run::cancellation } else { Run::new };
        let mut run = create(&mut self.observer, request);
        while let Some(delay) = run.step().await?.delay() {
            time::sleep(delay).await;
        }
        Ok(())
    }
}

const TIMEOUT: Duration = Duration::from_secs(5);
