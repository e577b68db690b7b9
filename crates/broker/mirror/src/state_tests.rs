//! Tests the stored formats, which later versions must still read, and the precedence of concurrent writes.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use klamm_config::keys::MIRROR_STATE_PREFIX;
use klamm_types::{BrokerEpoch, NodeId, Uuid};

use crate::*;

const MIRROR: MirrorId = MirrorId(1);
const TOPIC_ID: Uuid = Uuid::from_u64_pair(0, 7);
const PROMOTED: TopicState = TopicState::Stopped(Cutover::Promotion);

fn mirror(id: u64) -> Mirror {
    Mirror::new(
        MirrorId(id),
        "my.dr",
        Definition::new(SourceLocation::Address("a:1".to_owned()), "c"),
    )
}

fn topic() -> TopicEntry {
    TopicEntry::new(MIRROR, "my.topic", TOPIC_ID, None, Some(1000))
}

fn apply(state: &StoredState, change: &StateChange) -> StoredState {
    let mut state = state.clone();
    change.added.iter().for_each(|key| state.insert_key(key));
    change.removed.iter().for_each(|key| state.remove_key(key));
    assert_eq!(state, StoredState::from_keys(state.keys()));
    state
}

fn write(state: &StoredState, entries: &[Entry]) -> StoredState {
    apply(state, &state.plan_write(entries))
}

fn mirroring_state() -> StoredState {
    write(
        &write(&StoredState::default(), &mirror(1).creation_entries()),
        &[Entry::Topic(topic())],
    )
}

#[test]
fn entries_have_stable_names() {
    let json = concat!(
        r#"{"source":{"address":"a:1"},"source_cluster_id":"c","topics":{"include":[".*"],"exclude":[]},"#,
        r#""groups":{"include":[".*"],"exclude":[]},"syncs_acls":false,"start_time_ms":null,"follows_log_start":false,"#,
        r#""log_start_topics":{"include":[],"exclude":[]},"#,
        r#""bytes_per_second_max":null,"replication_factor":null,"is_paused":false}"#
    );
    let [existence, definition] = mirror(1).creation_entries();
    // Release 0.5.0 omits an empty filter.
    let stored = URL_SAFE_NO_PAD.encode(json.replace(r#""log_start_topics":{"include":[],"exclude":[]},"#, ""));
    let parsed = Entry::parse(&format!("{MIRROR_STATE_PREFIX}definition.1.0.{stored}"));
    assert_eq!(parsed.as_ref(), Some(&definition));
    let mut promoted = topic().with_max_message_bytes(None).with_state(PROMOTED).unwrap();
    promoted.source_topic_id = Some(Uuid::METADATA_TOPIC);
    let lease = Lease {
        term: 3,
        broker: NodeId(2),
        broker_epoch: BrokerEpoch(40),
    };
    for (entry, name) in [
        (existence, "mirror.1.my.dr"),
        (definition, &format!("definition.1.0.{}", URL_SAFE_NO_PAD.encode(json))),
        (Entry::Closed(MIRROR), "closed.1"),
        (
            Entry::Topic(topic()),
            "topic.1.AAAAAAAAAAAAAAAAAAAABw.0.mirroring.0.0.none.1000.my.topic",
        ),
        (
            Entry::Topic(promoted),
            "topic.1.AAAAAAAAAAAAAAAAAAAABw.0.promoted.1.1.AAAAAAAAAAAAAAAAAAAAAQ.none.my.topic",
        ),
        (Entry::Lease(lease), "lease.3.2.40"),
    ] {
        let key = format!("klamm.mirror.state.{name}");
        assert_eq!(entry.key(), key);
        assert_eq!(Entry::parse(&key), Some(entry));
    }
}

#[test]
fn an_unreadable_name_blocks_its_topics_and_is_deleted_only_with_its_mirror() {
    for (name, is_blocked) in [
        ("topic.1.AAAAAAAAAAAAAAAAAAAABw.0.future.1.0.none.none.t", true),
        ("topic.1.AAAAAAAAAAAAAAAAAAAABw", true),
        ("definition.1.1.e30", true),
        ("closed.1.x", true),
        ("future.1", false),
    ] {
        let key = format!("{MIRROR_STATE_PREFIX}{name}");
        let mut state = mirroring_state();
        state.insert_key(&key);
        assert_eq!(state.topic(TOPIC_ID) == TopicLookup::Unreadable, is_blocked, "{name}");
        assert!(state.topic(TOPIC_ID).rejects_writes() && !state.topic(Uuid::ZERO).rejects_writes());
        assert!(state.unreadable_keys().any(|unreadable| unreadable == key));
        assert!(state.plan_write(&[]).is_empty());
        assert!(apply(&state, &state.plan_mirror_deletion(MIRROR)).is_empty());
    }
}

#[test]
fn no_delayed_write_undoes_a_promotion_or_a_deletion() {
    let initial = mirroring_state();
    let promoted = write(&initial, &[Entry::Topic(topic().with_state(PROMOTED).unwrap())]);
    let deleted = apply(&promoted, &promoted.plan_mirror_deletion(MIRROR));
    let recreated = write(&deleted, &mirror(2).creation_entries());
    assert_eq!(promoted.keys().count(), 3);
    for state in TopicState::ALL {
        let entry = Entry::Topic(TopicEntry {
            state,
            revision: 9,
            ..topic()
        });
        let delayed = initial.plan_write(&[entry, mirror(1).with_definition(mirror(1).definition)]);
        for current in [&promoted, &deleted, &recreated] {
            let after = apply(current, &delayed);
            assert!(!after.topic(TOPIC_ID).rejects_writes(), "{state:?}");
            assert_eq!(write(&after, &[]).keys().count(), current.keys().count());
        }
        assert_eq!(
            topic().with_state(PROMOTED).unwrap().with_state(state).is_some(),
            state > PROMOTED
        );
    }
}

#[test]
fn only_an_unfinished_promotion_is_cancelled() {
    let promoting = topic().with_state(TopicState::Stopping(Cutover::Promotion)).unwrap();
    let cancelled = promoting.cancel_promotion().unwrap();
    for state in [promoting.state, TopicState::Stopping(Cutover::Failover), PROMOTED] {
        let delayed = topic().with_state(state).unwrap();
        let stored = write(
            &mirroring_state(),
            &[&cancelled, &delayed].map(|entry| Entry::Topic(entry.clone())),
        );
        let expected = if state.is_promoting() { &cancelled } else { &delayed };
        assert_eq!(stored.topic(TOPIC_ID).entry(), Some(expected));
        assert_eq!(delayed.cancel_promotion().is_some(), state.is_promoting());
    }
}

#[test]
fn a_synced_setting_does_not_undo_a_concurrent_pause() {
    let initial = mirroring_state();
    let paused = topic().with_state(TopicState::Paused).unwrap();
    let delayed = initial.plan_write(&[Entry::Topic(topic().with_max_message_bytes(Some(5)))]);
    let state = apply(&write(&initial, &[Entry::Topic(paused.clone())]), &delayed);
    assert_eq!(state.topic(TOPIC_ID).entry(), Some(&paused));
}

#[test]
fn a_reversal_starts_a_generation_and_keeps_the_earlier_promotion() {
    let promoted = write(
        &mirroring_state(),
        &[Entry::Topic(topic().with_state(PROMOTED).unwrap())],
    );
    let entry = TopicEntry {
        mirror: MirrorId(2),
        generation: promoted.next_generation(TOPIC_ID),
        ..topic()
    };
    let back = Mirror::new(MirrorId(2), "back", mirror(2).definition);
    let reversed = write(
        &write(&promoted, &back.creation_entries()),
        &[Entry::Topic(entry.clone())],
    );
    assert_eq!(reversed.topic(TOPIC_ID).entry(), Some(&entry));
    assert_eq!(reversed.topics_of(MIRROR).count(), 0);
    assert_eq!(apply(&reversed, &reversed.plan_mirror_deletion(MirrorId(2))), promoted);
}

#[test]
fn a_delayed_creation_does_not_hide_the_mirror_that_has_the_topics() {
    for id in [0, 2] {
        let state = write(&mirroring_state(), &mirror(id).creation_entries());
        assert!(state.mirrors().eq([&mirror(1)]));
        assert!(apply(&state, &state.plan_mirror_deletion(MIRROR)).is_empty());
    }
}

#[test]
fn thousands_of_entries_are_written_once() {
    let entry = |index| TopicEntry::new(MIRROR, &format!("t{index}"), Uuid::from_u64_pair(1, index), None, None);
    let entries = Vec::from_iter((1..5000).map(entry).map(Entry::Topic));
    let state = write(&mirroring_state(), &entries);
    assert_eq!(state.topics_of(MIRROR).count(), 5000);
    assert!(state.plan_write(&entries).is_empty());
}

#[test]
fn every_invalid_setting_is_named_without_credentials() {
    let mut definition = Definition::new(SourceLocation::Address("user:secret@host:1".to_owned()), "c");
    definition.topics.exclude = vec!["(".to_owned(), "[".to_owned()];
    definition.bytes_per_second_max = Some(0);
    definition.replication_factor = Some(0);
    assert_eq!(definition.problems().len(), 5);
    assert!(!definition.problems().concat().contains("secret"));
    assert!(SourceLocation::Address("a:1, [::1]:2".to_owned()).validate().is_ok());
    for name in ["", "../server", "/etc/a", "a/b"] {
        assert!(SourceLocation::File(name.to_owned()).validate().is_err(), "{name}");
    }
    let filter = Filter {
        include: vec!["a.*".to_owned()],
        exclude: vec!["ab".to_owned()],
    };
    let matcher = filter.compile().unwrap();
    assert_eq!(
        ["abc", "ab", "ba"].map(|name| matcher.matches(name).unwrap()),
        [true, false, false]
    );
}

#[test]
fn records_have_a_stable_encoding() {
    let key = topic().partition_key(2);
    let progress = Progress {
        source_end_offset: 9,
        seen_at_ms: 1,
        caught_up_at_ms: None,
    };
    let failure = Failure {
        kind: FailureKind::Diverged,
        message: "m".to_owned(),
        at_ms: 1,
    };
    let gap = Gap {
        start_offset: 3,
        end_offset: 5,
        at_ms: 1,
    };
    let point = CutoverPoint {
        end_offset: 8,
        at_ms: 1,
        ..CutoverPoint::default()
    };
    let partition = r#"{"mirror":1,"topic_id":"AAAAAAAAAAAAAAAAAAAABw","generation":0,"partition":2}"#;
    let mut history = History::default();
    for (record, expected) in [
        (Record::source_epoch(key, 50, 7), r#"{"source_epoch":[P,50]}7"#),
        (Record::marker_hole(key), r#"{"marker_hole":P}true"#),
        (
            Record::progress(key, &progress),
            r#"{"progress":P}{"source_end_offset":9,"seen_at_ms":1,"caught_up_at_ms":null}"#,
        ),
        (
            Record::failure(key, 4, &failure),
            r#"{"failure":[P,4]}{"kind":"diverged","message":"m","at_ms":1}"#,
        ),
        (
            Record::gap(key, &gap),
            r#"{"gap":[P,3]}{"start_offset":3,"end_offset":5,"at_ms":1}"#,
        ),
        (
            Record::cutover(key, &point),
            r#"{"cutover":P}{"end_offset":8,"at_ms":1}"#,
        ),
        (
            Record::synced(MIRROR, SyncedKind::Group, "g", &6),
            r#"{"synced":[1,"group","g"]}6"#,
        ),
    ] {
        let encoded = [record.key.encode(), record.value.clone().unwrap()].concat();
        assert_eq!(String::from_utf8(encoded).unwrap(), expected.replace('P', partition));
        assert_eq!(RecordKey::decode(&record.key.encode()).as_ref(), Some(&record.key));
        history.apply(record);
    }
    let expected = PartitionHistory {
        source_epochs: [(50, 7)].into(),
        progress: Some(progress),
        failures: [(4, failure)].into(),
        gaps: vec![gap],

        cutover: Some(point),
        may_lack_marker: true,
        ..PartitionHistory::default()
    };
    assert_eq!(history.partition(key), Ok(expected));
    assert_eq!(history.synced(MIRROR, SyncedKind::Group, "g"), Ok(Some(6)));
    for key in history.clone().keys() {
        history.apply(Record::tombstone(key.clone()));
    }
    assert_eq!(history, History::default());
}

#[test]
fn the_cutover_point_of_release_0_5_is_readable() {
    let stored = r#"{"end_offset":8,"source_end_offset":9,"is_uncompared":true,"at_ms":1}"#;
    let point: CutoverPoint = serde_json::from_str(stored).unwrap();
    assert_eq!((point.end_offset, point.at_ms, point.unproven), (8, 1, None));
}

#[test]
fn an_unreadable_value_is_an_error_of_its_partition() {
    let key = topic().partition_key(2);
    let mut history = History::default();
    history.apply(Record {
        key: RecordKey::Gap(key, 3),
        value: Some("{".into()),
    });
    assert!(history.partition(key).is_err());
    assert_eq!(
        history.partition(topic().partition_key(1)),
        Ok(PartitionHistory::default())
    );
}

#[test]
fn reports_round_trip_and_missing_information_is_unknown() {
    let partition = PartitionReport::default();
    assert_eq!(
        (partition.state, partition.lag_records()),
        (PartitionState::Unknown, None)
    );
    let report = BrokerReport {
        topics: vec![TopicReport::new(&topic(), vec![partition])],
        ..Default::default()
    };
    assert!(report.topics[0].is_current(&topic().with_max_message_bytes(None)));
    assert!(!report.topics[0].is_current(&topic().with_state(TopicState::Mirroring).unwrap()));
    let json = serde_json::to_vec(&report).unwrap();
    assert_eq!(serde_json::from_slice::<BrokerReport>(&json).unwrap(), report);
}
