//! Tests of both layouts on a simulated bucket and on a simulated directory.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::Disk;
use klamm_io::object_store::{PART_BYTES, StoreErrorKind};
use klamm_io::sim::{self, BucketBehavior, SimHost, Simulation};
use klamm_io::time;
use klamm_log::{SegmentIndexer, SegmentIndexes};
use klamm_records::{Batch, BatchBuilder, BatchMut, BatchSpec};
use klamm_remote_metadata::{EpochStart, RemoteSegment, SegmentId, SegmentState};
use klamm_types::{LeaderEpoch, NodeId, Offset, Timestamp, TopicIdPartition, TopicName, Uuid};

use super::{BlockReader, IndexKind, SegmentStorage, SegmentWriter, StoredSegment};
use crate::error::{Result, TieringError};
use crate::settings::tests::parse;

const BUCKET: &str = "klamm.remote.storage.url=s3://bucket/p\nrsm.config.chunk.size=3000\n";
const COMPRESSED: &str = "rsm.config.compression.enabled=true\n";
const ENCRYPTED: &str = "rsm.config.encryption.enabled=true\nrsm.config.encryption.key.pair.id=k\n\
    rsm.config.encryption.key.pairs=k\nrsm.config.encryption.key.pairs.k.public.key.file=/tier/public.pem\n\
    rsm.config.encryption.key.pairs.k.private.key.file=/tier/private.pem\n";
const LOCAL: &str = "remote.log.storage.system.enable=true\nrsm.config.dir=/tier\n\
    remote.log.storage.manager.class.name=org.apache.kafka.server.log.remote.storage.LocalTieredStorage\n";

/// A segment of one-record batches from offset 0 on.
struct Upload {
    bytes: Vec<u8>,
    indexes: SegmentIndexes,
    segment: Arc<RemoteSegment>,
}

impl Upload {
    fn new(batches: i64, value_bytes: usize) -> Self {
        let mut bytes = Vec::new();
        let mut indexer = SegmentIndexer::new(Offset::ZERO, None).unwrap();
        for offset in 0..batches {
            let mut builder = BatchBuilder::new(BatchSpec::default());
            builder.push(Timestamp(offset), None, Some(&vec![b'v'; value_bytes]));
            let mut batch = builder.build();
            BatchMut::parse(&mut batch)
                .unwrap()
                .unwrap()
                .set_base_offset(Offset(offset));
            indexer.add(&Batch::parse(&batch).unwrap().unwrap()).unwrap();
            bytes.extend(batch);
        }
        let partition = TopicIdPartition::new(Uuid::from_u64_pair(1, 2), 0);
        let segment = RemoteSegment {
            id: SegmentId {
                topic: TopicName::new("t"),
                partition,
                id: Uuid::from_u64_pair(3, 4),
            },
            start_offset: Offset::ZERO,
            end_offset: Offset(batches - 1),
            broker_id: NodeId(1),
            max_timestamp: indexer.max_timestamp(),
            event_timestamp: Timestamp(0),
            epochs: vec![EpochStart {
                epoch: LeaderEpoch(0),
                start_offset: Offset::ZERO,
            }],
            size_bytes: indexer.size_bytes(),
            custom_metadata: None,
            state: SegmentState::CopyFinished,
            is_txn_index_empty: true,
        };
        Self {
            bytes,
            indexes: indexer.finish(Offset::ZERO),
            segment: Arc::new(segment),
        }
    }

    async fn write(&self, storage: &SegmentStorage) {
        let mut writer = SegmentWriter::new(storage, &self.segment.id, Offset::ZERO).unwrap();
        for piece in self.bytes.chunks(self.bytes.len() / 3 + 1) {
            writer.write(piece.to_vec()).await.unwrap();
        }
        writer.finish(&self.segment, self.indexes.clone()).await.unwrap();
    }

    /// Reads the batches from `offset` on. Returns them with the error that ended the read.
    async fn read(&self, storage: &Arc<SegmentStorage>, mut offset: Offset) -> (Vec<u8>, Result<()>) {
        let mut bytes = Vec::new();
        let block_bytes = self.segment.size_bytes / 8;
        let outcome = async {
            let stored = StoredSegment::open(storage, self.segment.clone()).await?;
            let reader = BlockReader::with_block_bytes(stored, block_bytes).await?;
            while let Some(block) = reader.load_from(offset).await? {
                let (batches, next_offset) = block.slice(offset..Offset(i64::MAX), u32::MAX, true).unwrap();
                bytes.extend_from_slice(&batches);
                offset = next_offset;
            }
            Ok(())
        };
        let outcome = outcome.await;
        (bytes, outcome)
    }

    /// Checks a read of the whole segment, and one of its second half.
    async fn check(&self, storage: &Arc<SegmentStorage>) {
        for (offset, position) in [(0, 0), (self.segment.next_offset().0 / 2, self.bytes.len() / 2)] {
            let (bytes, outcome) = self.read(storage, Offset(offset)).await;
            assert!(
                outcome.is_ok() && bytes == self.bytes[position..],
                "from {offset}: {outcome:?}"
            );
        }
    }
}

fn host(simulation: &Simulation) -> SimHost {
    let host = simulation.host("broker");
    host.disk.create_dir_all("/tier".as_ref()).unwrap();
    let public = include_str!("../../tests/fixtures/test-public.pem");
    // As an editor on Windows saves it.
    let public = format!("\u{feff}{}", public.replace('\n', "\r\n"));
    host.disk
        .replace("/tier/public.pem".as_ref(), public.as_bytes())
        .unwrap();
    host.disk
        .replace(
            "/tier/private.pem".as_ref(),
            include_bytes!("../../tests/fixtures/test-private.pem"),
        )
        .unwrap();
    host
}

fn open(host: &SimHost, lines: &[&str]) -> Arc<SegmentStorage> {
    Arc::new(SegmentStorage::new(&host.io(), parse(&lines.concat()).unwrap()).unwrap())
}

#[test]
fn a_segment_is_written_listed_read_and_deleted_in_every_layout() {
    let directory = "klamm.remote.storage.url=file:///tier\n";
    let layouts: [&[&str]; 6] = [
        &[BUCKET],
        &[BUCKET, COMPRESSED],
        &[BUCKET, ENCRYPTED],
        &[BUCKET, COMPRESSED, ENCRYPTED],
        &[directory],
        &[LOCAL],
    ];
    for lines in layouts {
        sim::run(1, |simulation| async move {
            let storage = open(&host(&simulation), lines);
            let upload = Upload::new(200, 400);
            upload.write(&storage).await;
            upload.check(&storage).await;
            let stored = StoredSegment::open(&storage, upload.segment.clone()).await.unwrap();
            assert_eq!(stored.index(IndexKind::Epochs).await.unwrap(), upload.indexes.epochs);
            assert!(stored.index(IndexKind::Transactions).await.unwrap().is_empty());
            let listed = storage.list().await.unwrap().remove(0);
            let described = listed.describe(&storage).await.unwrap();
            assert_eq!(
                (described.end_offset, &described.epochs),
                (Offset(199), &upload.segment.epochs)
            );
            assert_eq!(listed.log_bytes(), Some(stored.stored_bytes()));
            assert_eq!(stored.stored_bytes() < 20_000, lines.contains(&COMPRESSED));
            storage.delete(&upload.segment).await.unwrap();
            assert!(storage.list().await.unwrap().is_empty());
        });
    }
}

#[test]
fn a_segment_that_the_plugin_compressed_and_encrypted_is_read() {
    macro_rules! fixture {
        ($name:literal) => {
            include_bytes!(concat!("../../tests/fixtures/aiven/", $name)).as_slice()
        };
    }
    sim::run(1, |simulation| async move {
        let host = host(&simulation);
        let bucket = simulation.net.bucket("bucket");
        for (path, key) in [
            ("/tier/public.pem", fixture!("public.pem")),
            ("/tier/private.pem", fixture!("private.pem")),
        ] {
            host.disk.replace(path.as_ref(), key).unwrap();
        }
        let stem = "p/enc-485FZ043SEGNxGdaRczX6w/0/00000000000000001029-IilUAK5NTXyxvPBxWQFxeQ";
        for (suffix, object) in [
            ("log", fixture!("segment.log")),
            ("indexes", fixture!("segment.indexes")),
            ("rsm-manifest", fixture!("segment.rsm-manifest")),
        ] {
            bucket.set_object(&format!("{stem}.{suffix}"), Some(object.into()));
        }
        let storage = open(
            &host,
            &[BUCKET, &ENCRYPTED.replace("=k\n", "=k1\n").replace(".k.", ".k1.")],
        );
        let segment = storage.list().await.unwrap()[0].describe(&storage).await.unwrap();
        let reader = BlockReader::open(&storage, Arc::new(segment)).await.unwrap();
        // A block has only batches with valid checksums.
        let block = reader.load_from(Offset(1029)).await.unwrap().unwrap();
        assert_eq!((block.bytes.len(), block.next_offset()), (1_036_045, Offset(2058)));
        let transactions = reader.stored.index(IndexKind::Transactions).await.unwrap();
        assert_eq!(
            SegmentIndexes::parse_transactions(Offset(1029), &transactions)
                .unwrap()
                .len(),
            1
        );
    });
}

#[test]
fn a_large_segment_is_uploaded_in_parts() {
    for lines in [BUCKET, LOCAL] {
        sim::run(1, |simulation| async move {
            let storage = open(&host(&simulation), &[lines]);
            let upload = Upload::new(4, PART_BYTES * 3 / 5);
            upload.write(&storage).await;
            upload.check(&storage).await;
        });
    }
}

#[test]
fn a_part_stays_in_flight_while_its_upload_is_throttled() {
    sim::run(1, |simulation| async move {
        let storage = open(&host(&simulation), &[BUCKET]);
        let upload = Upload::new(1, 1);
        let set_outage = |outage| {
            simulation.net.bucket("bucket").set_behavior(BucketBehavior {
                latency: Duration::from_secs(1),
                outage,
                ..BucketBehavior::default()
            });
        };
        let throttle = || time::sleep(Duration::from_secs(600));
        let mut writer = SegmentWriter::new(&storage, &upload.segment.id, Offset::ZERO).unwrap();
        set_outage(None);
        writer.write(vec![0; PART_BYTES]).await.unwrap();
        writer.while_uploading(throttle()).await.unwrap();
        set_outage(Some(StoreErrorKind::Unavailable));
        writer.write(vec![0; PART_BYTES]).await.unwrap();
        let error = writer.while_uploading(throttle()).await.unwrap_err();
        assert_eq!(error.to_string(), "simulated outage");
    });
}

/// KAFKA-15401, KAFKA-15481 and KAFKA-15511.
#[test]
fn a_corrupt_offset_index_does_not_change_what_is_read() {
    for variant in 0..4 {
        sim::run(1, |simulation| async move {
            let storage = open(&host(&simulation), &[BUCKET]);
            let mut upload = Upload::new(200, 400);
            let index = &mut upload.indexes.offsets;
            match variant {
                0 => index.truncate(13),
                1 => index.iter_mut().skip(7).step_by(8).for_each(|byte| *byte ^= 1),
                2 => index.iter_mut().skip(3).step_by(8).for_each(|byte| *byte /= 2),
                _ => index.reverse(),
            }
            upload.write(&storage).await;
            upload.check(&storage).await;
        });
    }
}

#[test]
fn a_read_stops_before_corrupt_bytes() {
    for lines in [&[BUCKET][..], &[BUCKET, ENCRYPTED]] {
        sim::run(1, |simulation| async move {
            let storage = open(&host(&simulation), lines);
            let upload = Upload::new(200, 400);
            upload.write(&storage).await;
            let bucket = simulation.net.bucket("bucket");
            let key = bucket.keys().into_iter().find(|key| key.ends_with(".log")).unwrap();
            let mut object = bucket.object(&key).unwrap().to_vec();
            assert_eq!(
                object.windows(9).any(|bytes| bytes == b"vvvvvvvvv"),
                !lines.contains(&ENCRYPTED)
            );
            object[50_000] ^= 1;
            bucket.set_object(&key, Some(object.into()));
            let (bytes, outcome) = upload.read(&storage, Offset::ZERO).await;
            assert!(matches!(outcome, Err(TieringError::Corrupt { .. })), "{outcome:?}");
            assert!((20_000..50_000).contains(&bytes.len()) && upload.bytes.starts_with(&bytes));
        });
    }
}

#[test]
fn the_manifest_and_not_the_configuration_decides_how_a_segment_is_read() {
    sim::run(1, |simulation| async move {
        let host = host(&simulation);
        let upload = Upload::new(20, 400);
        upload.write(&open(&host, &[BUCKET, COMPRESSED, ENCRYPTED])).await;
        upload
            .check(&open(
                &host,
                &[BUCKET, ENCRYPTED, "rsm.config.encryption.enabled=false"],
            ))
            .await;
        let (_, outcome) = upload.read(&open(&host, &[BUCKET]), Offset::ZERO).await;
        assert!(outcome.unwrap_err().to_string().contains("needs the key pair \"k\""));
    });
}

#[test]
fn a_key_that_is_too_short_to_encrypt_is_rejected_at_startup() {
    sim::run(1, |simulation| async move {
        let host = host(&simulation);
        let public = include_bytes!("../../tests/fixtures/short-public.pem");
        host.disk.replace("/tier/public.pem".as_ref(), public).unwrap();
        let settings = parse(&[BUCKET, ENCRYPTED].concat()).unwrap();
        let error = SegmentStorage::new(&host.io(), settings).unwrap_err().to_string();
        assert!(error.contains("/tier/public.pem has 1024 bits"), "{error}");
    });
}

#[test]
fn a_directory_that_is_not_mounted_is_an_outage_and_is_not_created() {
    sim::run(1, |simulation| async move {
        let host = host(&simulation);
        let upload = Upload::new(2, 1);
        let storage = open(&host, &["klamm.remote.storage.url=file:///absent"]);
        let mut writer = SegmentWriter::new(&storage, &upload.segment.id, Offset::ZERO).unwrap();
        writer.write(upload.bytes.clone()).await.unwrap();
        let errors = [
            writer
                .finish(&upload.segment, upload.indexes.clone())
                .await
                .unwrap_err(),
            storage.probe().await.unwrap_err(),
            storage.delete(&upload.segment).await.unwrap_err(),
            upload.read(&storage, Offset::ZERO).await.1.unwrap_err(),
        ];
        assert!(errors.iter().all(|error| !error.is_permanent()), "{errors:?}");
        assert!(!host.disk.exists("/absent".as_ref()).unwrap());
    });
}

fn open_as_broker(host: &SimHost, properties: &str) -> Arc<SegmentStorage> {
    let storage = SegmentStorage::new(&host.io(), parse(properties).unwrap()).unwrap();
    Arc::new(storage.with_mount_check())
}

#[test]
fn a_broker_treats_a_segment_as_lost_only_in_a_mounted_directory() {
    for properties in ["klamm.remote.storage.url=file:///tier\n", LOCAL] {
        sim::run(1, |simulation| async move {
            let host = host(&simulation);
            let upload = Upload::new(200, 400);
            let tool = open(&host, &[properties]);
            assert!(upload.read(&tool, Offset::ZERO).await.1.unwrap_err().is_not_found());

            let broker = open_as_broker(&host, properties);
            assert!(!upload.read(&broker, Offset::ZERO).await.1.unwrap_err().is_permanent());
            assert!(broker.outage().unwrap().contains("mount its file system"));
            host.disk.replace("/tier/.klamm-bucket".as_ref(), b"mounted").unwrap();
            assert!(upload.read(&broker, Offset::ZERO).await.1.unwrap_err().is_not_found());
        });
    }
}

#[test]
fn a_missing_transaction_index_is_empty_only_in_a_mounted_directory() {
    sim::run(1, |simulation| async move {
        let host = host(&simulation);
        let storage = open_as_broker(&host, LOCAL);
        let upload = Upload::new(2, 1);
        let stored = StoredSegment::open(&storage, upload.segment.clone()).await.unwrap();
        assert!(!stored.index(IndexKind::Transactions).await.unwrap_err().is_permanent());

        // A directory that Kafka wrote has no marker, and may be read-only.
        upload.write(&storage).await;
        assert!(stored.index(IndexKind::Transactions).await.unwrap().is_empty());
        assert!(!host.disk.exists("/tier/.klamm-bucket".as_ref()).unwrap());
    });
}

#[test]
fn a_store_is_healthy_only_while_it_responds_to_probes() {
    sim::run(1, |simulation| async move {
        let host = host(&simulation);
        let storage = open(&host, &[BUCKET]);
        let bucket = simulation.net.bucket("bucket");
        assert!(storage.outage().unwrap().contains("has not responded"));
        for hung_one_in in [0, 1, 0] {
            bucket.set_behavior(BucketBehavior {
                hung_one_in,
                ..BucketBehavior::default()
            });
            let probed = time::timeout(Duration::from_secs(11), storage.update_health()).await;
            assert_eq!(probed.is_ok(), hung_one_in == 0);
            assert_eq!(storage.outage().is_none(), hung_one_in == 0);
        }
    });
}

#[test]
fn an_upload_that_hangs_is_an_outage_before_its_retries_end() {
    sim::run(1, |simulation| async move {
        let storage = open(&host(&simulation), &[BUCKET, "klamm.remote.request.timeout.ms=5000"]);
        storage.update_health().await;
        simulation.net.bucket("bucket").set_behavior(BucketBehavior {
            hung_one_in: 1,
            ..BucketBehavior::default()
        });
        let upload = storage.bucket.put("key", vec!["value".into()]);
        assert!(time::timeout(Duration::from_secs(6), upload).await.is_err());
        assert!(storage.outage().unwrap().contains("no response within 5000 ms"));
    });
}

#[test]
fn an_empty_index_is_written_to_a_real_directory() {
    let root = tempfile::tempdir().unwrap();
    let io = klamm_io::Io::real(1).unwrap();
    let settings = parse(&LOCAL.replace("=/tier", &format!("={}", root.path().display()))).unwrap();
    let storage = Arc::new(SegmentStorage::new(&io, settings).unwrap());
    let upload = Upload::new(1, 1);
    let write_and_read = async {
        upload.write(&storage).await;
        let stored = StoredSegment::open(&storage, upload.segment.clone()).await.unwrap();
        stored.index(IndexKind::Offsets).await.unwrap()
    };
    assert!(klamm_io::block_on(write_and_read).unwrap().is_empty());
}
