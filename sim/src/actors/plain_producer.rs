//! A non-idempotent producer that sends each batch once, with a random `acks` setting and no retries.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_io::sim::SimRandom;
use klamm_io::{Random, time};

use super::produce::{self, ACKS_ALL, Batch, ProduceOutcome};
use super::{pick, think};
use crate::coverage::Coverage;
use crate::history::Observation;
use crate::link::Link;
use crate::topics::LiveTopic;
use crate::value::ValueId;
use crate::world::World;

pub async fn run(world: World, mut link: Link, random: SimRandom) {
    loop {
        think(&random, world.swarm.think_ms_max).await;
        world.phase.wait_while_load_is_reduced().await;
        let Some((topic, partition)) = pick(&world, &random) else {
            continue;
        };
        let mut producer = Producer {
            world: &world,
            link: &mut link,
            random: &random,
            topic,
            partition,
        };
        let has_mixed_acks = world.has_mixed_acks.load(Ordering::Relaxed);
        match random.below(8) {
            0 if has_mixed_acks => drop(producer.send_enclosed().await),
            1 if has_mixed_acks => drop(producer.send(0).await),
            2 | 3 if has_mixed_acks => drop(producer.send(1).await),
            4 => drop(producer.send_pipelined().await),
            _ => drop(producer.send(ACKS_ALL).await),
        }
    }
}

struct Producer<'a> {
    world: &'a World,
    link: &'a mut Link,
    random: &'a SimRandom,
    topic: LiveTopic,
    partition: i32,
}

impl Producer<'_> {
    /// Sends one batch. Returns the values that were sent, or `None` if the batch needs an acknowledgement and got none.
    async fn send(&mut self, acks: i16) -> Option<Vec<ValueId>> {
        let (values, outcome) = self.send_batch(acks).await;
        match outcome {
            ProduceOutcome::Acked { .. } => self.world.counters.hit(Coverage::Acked),
            ProduceOutcome::Unknown(Some(_)) if acks == 0 => return Some(Vec::new()),
            ProduceOutcome::Unknown(None) if acks == 0 => self.world.counters.hit(Coverage::SentWithoutAcks),
            ProduceOutcome::Rejected(_) | ProduceOutcome::Unknown(_) => return None,
        }
        Some(values)
    }

    async fn send_batch(&mut self, acks: i16) -> (Vec<ValueId>, ProduceOutcome) {
        let Self {
            world,
            random,
            partition,
            ..
        } = *self;
        let key = world.history.open(&self.topic, partition);
        let values = world.history.new_values(key, random.between(1, 5) as usize);
        let now = world.swarm.wall(self.link.io());
        let batch = Batch::plain(random, &values, now);
        let call = world.history.call();
        let outcome = produce::call(world, self.link, &self.topic, partition, &batch, acks, random).await;
        produce::record_outcome(world, self.link, key, call, &values, acks, outcome);
        (values, outcome)
    }

    /// Sends several batches on one connection without waiting for their responses, and checks that they keep their order.
    async fn send_pipelined(&mut self) -> Option<()> {
        let Self {
            world,
            random,
            partition,
            ..
        } = *self;
        let key = world.history.open(&self.topic, partition);
        let call = world.history.call();
        self.send(ACKS_ALL).await?;
        let node = self.link.last_responder();
        let connection = self.link.connection(node)?;
        let sends = (0..random.between(2, 5)).map(|number| {
            let mut link = self.link.fork(number);
            let topic = self.topic.clone();
            async move {
                time::sleep(Duration::from_millis(number)).await;
                let acks = if world.has_mixed_acks.load(Ordering::Relaxed) && random.one_in(5) {
                    1
                } else {
                    ACKS_ALL
                };
                let mut producer = Producer {
                    world,
                    link: &mut link,
                    random,
                    topic,
                    partition,
                };
                match producer.send_batch(acks).await {
                    (_, ProduceOutcome::Acked { base_offset }) => Some(base_offset),
                    _ => None,
                }
            }
        });
        let offsets: Vec<i64> = join_all(sends).await.into_iter().flatten().collect();
        world
            .counters
            .add(Coverage::Pipelined, offsets.len().saturating_sub(1) as u64);
        if !offsets.is_sorted() && !connection.is_closed() && world.history.has_led_since(key, node, call) {
            let message = format!(
                "{}-{partition}: pipelined batches got the offsets {offsets:?}",
                self.topic.name
            );
            world.verdict.report("order", message);
        }
        Some(())
    }

    /// Sends an `acks=0` batch between two acknowledged ones. Returns `None` unless all three used one connection.
    async fn send_enclosed(&mut self) -> Option<()> {
        let history = &self.world.history;
        let call = history.call();
        let before = *self.send(1).await?.last()?;
        let node = self.link.last_responder();
        let connection = self.link.connection(node)?;
        // A fault can start during this time.
        think(self.random, self.world.swarm.think_ms_max).await;
        let values = self.send(0).await?;
        let destination = self.link.known_leader(self.topic.id, self.partition);
        let after = *self.send(1).await?.first()?;
        if destination != node || self.link.last_responder() != node || connection.is_closed() {
            return None;
        }
        self.world.counters.hit(Coverage::EnclosedWithoutAcks);
        let key = history.open(&self.topic, self.partition);
        let observation = Observation::Unacknowledged { values, before, after };
        history.record_response(self.link.name(), key, node, call, observation);
        Some(())
    }
}
