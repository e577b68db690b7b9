//! The fixed loads. Their requests are built in advance, so that the client does almost no work while the counts are taken.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use klamm::{Node, NodeOptions};
use klamm_builders::{batches, requests};
use klamm_client::{Connection, ConnectionConfig};
use klamm_config::{NodeConfig, Properties};
use klamm_io::sim::{self, CountingAllocator, NetBehavior, SimHost, Simulation};
use klamm_io::{Io, Part, Stream, time};
use klamm_protocol::frame;
use klamm_protocol::messages::FetchRequest;
use klamm_quorum::FormatOptions;
use klamm_records::BatchBuilder;
use klamm_types::{NodeId, Uuid};

use crate::counts::Counts;

/// An idempotent producer with `acks=all`, which writes to partitions that one node leads and all nodes replicate.
pub(crate) struct Load {
    pub(crate) name: &'static str,
    nodes_count: i32,
    partitions_count: usize,
    batch_records: usize,
    value_bytes: usize,
    /// The number of requests that are sent together, each with one batch.
    in_flight: usize,
    /// Whether a consumer with a fetch session reads each batch of the first partition.
    has_consumer: bool,
}

const SMALL: Load = Load {
    name: "small",
    nodes_count: 1,
    partitions_count: 1,
    batch_records: 1,
    value_bytes: 100,
    in_flight: 1,
    has_consumer: false,
};

pub(crate) const LOADS: [Load; 4] = [
    SMALL,
    Load {
        name: "small-consumed",
        has_consumer: true,
        ..SMALL
    },
    Load {
        name: "replicated-small",
        nodes_count: 3,
        partitions_count: 100,
        ..SMALL
    },
    Load {
        name: "replicated-bulk",
        nodes_count: 3,
        batch_records: 15,
        value_bytes: 1024,
        in_flight: 5,
        ..SMALL
    },
];

const WARM_UP_REQUESTS: usize = 500;
const MEASURED_REQUESTS: usize = 2000;
const TOPIC: &str = "t";
const PORT: u16 = 9092;
const VERSION: i16 = 13;
const TIMEOUT_MS: i32 = 30_000;
const SETTLE_TIME: Duration = Duration::from_secs(3);
const LATENCY: Duration = Duration::from_millis(1);

/// A connection that reuses its receive buffer.
struct RawConnection {
    stream: Stream,
    received: Vec<u8>,
}

impl Load {
    pub(crate) fn records_count(&self) -> usize {
        MEASURED_REQUESTS * self.batch_records
    }

    pub(crate) fn run(&self, is_warm_up_only: bool) -> Result<Counts> {
        let requests_count = WARM_UP_REQUESTS + if is_warm_up_only { 0 } else { MEASURED_REQUESTS };
        sim::run(1, async |simulation| self.measure(&simulation, requests_count).await)
    }

    async fn measure(&self, simulation: &Simulation, requests_count: usize) -> Result<Counts> {
        simulation.net.set_behavior(NetBehavior {
            latency: LATENCY..=LATENCY,
            ..NetBehavior::default()
        });
        let hosts = Vec::from_iter((1..=self.nodes_count).map(|id| simulation.host(&format!("n{id}"))));
        let _nodes = try_join_all((1..).zip(&hosts).map(|(id, host)| self.start_node(id, host))).await?;
        let client = simulation.host("client");
        let io = client.io();
        let admin = Connection::open(&io, "n1", PORT, ConnectionConfig::default()).await?;
        let topic_id = self.create_topic(&admin).await?;
        let session_id = admin.send(&build_fetch(topic_id, 0, 0)).await?.session_id;
        let frames = (0..WARM_UP_REQUESTS + MEASURED_REQUESTS).map(|number| {
            let fetch = FetchRequest {
                session_epoch: number as i32 + 1,
                ..build_fetch(topic_id, session_id, number * self.batch_records)
            };
            let produce = self.build_produce(&io, topic_id, number)?;
            Ok((produce, frame::request(&fetch, VERSION, 0, None)?))
        });
        let frames = frames.collect::<Result<Vec<_>>>()?;
        let mut producer = RawConnection::open(&io).await?;
        let mut consumer = RawConnection::open(&io).await?;
        let read_counters = || {
            let disk_operations: u64 = hosts.iter().map(|host| host.disk.operations()).sum();
            [
                CountingAllocator::allocations(),
                disk_operations + simulation.net.writes(),
            ]
        };
        let mut counters = Vec::with_capacity(2);
        for phase in [&frames[..WARM_UP_REQUESTS], &frames[WARM_UP_REQUESTS..requests_count]] {
            for window in phase.chunks(self.in_flight) {
                producer.exchange(window.iter().map(|(produce, _)| produce)).await?;
                if self.has_consumer {
                    let bytes = consumer.exchange(window.iter().map(|(_, fetch)| fetch)).await?;
                    ensure!(bytes > self.value_bytes, "a fetch returned no record");
                }
            }
            counters.push(read_counters());
        }
        self.check_stored(&admin, requests_count).await?;
        let per_record = |index: usize| (counters[1][index] - counters[0][index]) as f64 / self.records_count() as f64;
        Ok(Counts {
            allocations: per_record(0),
            system_calls: per_record(1),
            instructions: None,
        })
    }

    async fn start_node(&self, id: i32, host: &SimHost) -> Result<Node> {
        let voters = Vec::from_iter((1..=self.nodes_count).map(|id| format!("{id}@n{id}:9093"))).join(",");
        let properties = Properties::parse_text(&format!(
            "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters={voters}\nlog.dirs=/log\n\
             listeners=PLAINTEXT://n{id}:{PORT},CONTROLLER://n{id}:9093\ncontroller.listener.names=CONTROLLER\n"
        ))?;
        let config = Arc::new(NodeConfig::from_properties(&properties, &[])?);
        let options = FormatOptions {
            directories: vec![PathBuf::from("/log")],
            ..FormatOptions::new(NodeId(id), "5L6g3nShT-eMCtK--X86sw", PathBuf::from("/log"))
        };
        klamm_quorum::format(&host.io(), &options)?;
        Ok(Node::start(host.io(), NodeOptions::new(config)).await?)
    }

    async fn create_topic(&self, admin: &Connection) -> Result<Uuid> {
        let replicas = Vec::from_iter(1..=self.nodes_count);
        let assignments = Vec::from_iter((0..self.partitions_count as i32).map(|index| (index, &replicas[..])));
        let request = requests::create_topic(requests::assigned_topic(TOPIC, &assignments), TIMEOUT_MS);
        let created = admin
            .send(&request)
            .await?
            .topics
            .pop()
            .context("no topic was created")?;
        ensure!(created.error_code == 0, "cannot create the topic: {created:?}");
        time::sleep(SETTLE_TIME).await;
        Ok(created.topic_id)
    }

    fn build_produce(&self, io: &Io, topic_id: Uuid, number: usize) -> Result<Vec<u8>> {
        let sequence = number / self.partitions_count * self.batch_records;
        let mut batch = BatchBuilder::new(batches::idempotent(1, 0, sequence as i32));
        for _ in 0..self.batch_records {
            batch.push(io.clock.wall(), None, Some(&vec![b'v'; self.value_bytes]));
        }
        let partition = (number % self.partitions_count) as i32;
        let request = requests::produce((TOPIC, topic_id), partition, batch.build(), -1, TIMEOUT_MS);
        Ok(frame::request(&request, VERSION, 0, None)?)
    }

    /// Fails unless every record was committed, because a rejected one would be cheap.
    async fn check_stored(&self, admin: &Connection, requests_count: usize) -> Result<()> {
        let mut stored = 0;
        for partition in 0..self.partitions_count as i32 {
            let response = admin.send(&requests::list_offsets(TOPIC, partition, -1)).await?;
            stored += response.topics[0].partitions[0].offset;
        }
        let sent = requests_count * self.batch_records;
        ensure!(stored == sent as i64, "{stored} of {sent} records are stored");
        Ok(())
    }
}

fn build_fetch(topic_id: Uuid, session_id: i32, offset: usize) -> FetchRequest {
    FetchRequest {
        session_id,
        session_epoch: 0,
        max_wait_ms: 500,
        min_bytes: 1,
        max_bytes: 1 << 20,
        ..requests::fetch((TOPIC, topic_id), 0, offset as i64, 1 << 20)
    }
}

impl RawConnection {
    async fn open(io: &Io) -> Result<Self> {
        let address = io.net.resolve("n1", PORT).await?[0];
        Ok(Self {
            stream: io.net.connect(address, &Default::default()).await?,
            received: Vec::with_capacity(1 << 20),
        })
    }

    /// Sends the requests, and returns the size of their responses.
    async fn exchange(&mut self, frames: impl ExactSizeIterator<Item = &Vec<u8>>) -> Result<usize> {
        let mut missing_count = frames.len();
        for frame in frames {
            self.stream.send(&[Part::Bytes(frame)]).await?;
        }
        self.received.clear();
        let mut start = 0;
        while missing_count > 0 {
            let frame = self.received[start..].split_first_chunk();
            let frame = frame.and_then(|(size, rest)| rest.get(..u32::from_be_bytes(*size) as usize));
            if let Some(frame) = frame {
                start += size_of::<u32>() + frame.len();
                missing_count -= 1;
            } else {
                let count = self.stream.read_buf(&mut self.received).await?;
                ensure!(count > 0, "the node closed the connection");
            }
        }
        Ok(start)
    }
}
