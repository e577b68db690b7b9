//! Runs the text scenarios under `tests/scenarios`.
//!
//! A scenario lists the initial disk state and then events, each followed by its expected effects on indented lines.
//! `check` performs effects as an owner would: it tracks the persisted state and restarts from it. The node under test
//! has ID 1.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use klamm_raft::message::*;
use klamm_raft::{
    ControlRecord, CorrelationId, Effect, Effects, ElectionState, Endpoint, Event, KRaftVersion, LeaderAndEpoch,
    LogHistory, LogView, OffsetAndEpoch, Peer, Raft, RaftConfig, RaftStart, ReplicaKey, RequestId, Timeouts, Voter,
    VoterSet,
};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};

#[derive(Default)]
struct Node {
    election: Option<ElectionState>,
    epochs: BTreeMap<LeaderEpoch, Offset>,
    end: Offset,
    voters: LogHistory<VoterSet>,
    versions: LogHistory<KRaftVersion>,
    static_voters: VoterSet,
    port: u16,
    is_broker: bool,
    now: u64,
    sent: BTreeMap<NodeId, CorrelationId>,
    raft: Option<Raft>,
}

/// The words of a line.
struct Words<'a>(Vec<&'a str>);

impl Words<'_> {
    fn number(&self, index: usize) -> i64 {
        self.0[index]
            .parse()
            .unwrap_or_else(|_| panic!("{:?}: word {index} is not a number", self.0))
    }

    fn id(&self, index: usize) -> NodeId {
        NodeId(self.number(index) as i32)
    }

    fn epoch(&self, index: usize) -> LeaderEpoch {
        LeaderEpoch(self.number(index) as i32)
    }

    /// Parses an offset and epoch such as `7@2`.
    fn offset_and_epoch(&self, index: usize) -> OffsetAndEpoch {
        let (offset, epoch) = self.0[index].split_once('@').unwrap();
        OffsetAndEpoch::new(Offset(offset.parse().unwrap()), LeaderEpoch(epoch.parse().unwrap()))
    }

    fn has(&self, word: &str) -> bool {
        self.0.contains(&word)
    }

    /// Returns the word that follows `word`.
    fn after(&self, word: &str) -> Option<&str> {
        self.0.iter().position(|w| *w == word).map(|index| self.0[index + 1])
    }
}

fn endpoint(id: i32) -> Endpoint {
    Endpoint::new("CONTROLLER", "localhost", 9090 + id as u16)
}

/// Returns the replica key for node `id` with the directory numbered `directory`.
fn key(id: i32, directory: u64) -> ReplicaKey {
    ReplicaKey::new(NodeId(id), Uuid::from_u64_pair(directory, 0))
}

/// Parses a key such as `2:5`, or `2` for an unknown directory.
fn parse_key(text: &str) -> ReplicaKey {
    let (id, directory) = text.split_once(':').unwrap_or((text, "0"));
    key(id.parse().unwrap(), directory.parse().unwrap())
}

fn voter(key: ReplicaKey, port: u16) -> Voter {
    Voter::new(
        key,
        vec![Endpoint {
            port,
            ..endpoint(key.id.0)
        }],
    )
}

fn error(text: Option<&str>) -> ErrorCode {
    let has_name = |code: &&ErrorCode| Some(code.to_string().as_str()) == text;
    ErrorCode::ALL.iter().find(has_name).copied().unwrap_or(ErrorCode::NONE)
}

impl Node {
    fn run(&mut self, line: &str) -> String {
        let words = Words(line.split_whitespace().collect());
        let mut out = String::new();
        match words.0[0] {
            "static-voters" => {
                let ids = words.0[1].split(',').map(|id| id.parse::<i32>().unwrap());
                let voters = ids.map(|id| (NodeId(id), "localhost".to_owned(), 9090 + id as u16));
                self.static_voters = VoterSet::from_static_voters("CONTROLLER", voters);
            }
            "formatted" => {
                let voters = words.0[1].split(',').map(parse_key);
                let voters = voters.map(|key| voter(key, endpoint(key.id.0).port));
                self.voters.add(Offset(-1), VoterSet::new(voters));
                self.versions.add(Offset(-1), KRaftVersion::V1);
            }
            "broker" => self.is_broker = true,
            "quorum-state" => {
                self.election = Some(ElectionState::decode(line.split_once(' ').unwrap().1).unwrap());
            }
            "quorum-state-deleted" => self.election = None,
            // A `log` line lists the start offset of each epoch, such as `0@1 10@3`, followed by the log end offset.
            "log" => {
                let last = words.0.len() - 1;
                let epochs = (1..last).map(|index| words.offset_and_epoch(index));
                self.epochs = epochs.map(|start| (start.epoch, start.offset)).collect();
                self.end = Offset(words.number(last));
            }
            "port" => self.port = words.number(1) as u16,
            "start" => self.start(words.number(1) as u64, &mut out),
            "propose" => self.propose(&words, &mut out),
            "upgrade" => self.upgrade(&words, &mut out),
            _ => {
                let event = self.event(&words);
                self.handle(event, &mut out);
            }
        }
        out
    }

    fn event(&mut self, words: &Words<'_>) -> Event {
        match words.0[0] {
            "at" => {
                self.now = words.number(1) as u64;
                Event::Tick
            }
            "flushed" => Event::Flushed {
                end: Offset(words.number(1)),
            },
            "closed" => Event::ConnectionClosed(words.id(1)),
            "resign" => Event::Resign { epoch: words.epoch(1) },
            "shutdown" => Event::Shutdown,
            "installed" => Event::SnapshotInstalled {
                id: words.offset_and_epoch(1),
                size_bytes: 1500,
                kraft_version: Some(KRaftVersion::V1),
                voters: Some(VoterSet::new([voter(key(2, 6), 9092), voter(key(3, 7), 9093)])),
            },
            "from" => self.response(words),
            "vote" | "pre-vote" | "begin" | "end" | "fetch" | "add-voter" | "remove-voter" | "update-voter" => {
                Event::Request {
                    id: RequestId(0),
                    cluster_id: Some(words.after("cluster").unwrap_or("test-cluster").to_owned()),
                    request: request(words),
                }
            }
            other => panic!("unknown line {other}"),
        }
    }

    /// Parses `from 2 …`: a response to the last request to node 2, with the common fields `epoch`, `leader` and `error`.
    fn response(&mut self, words: &Words<'_>) -> Event {
        let from = words.id(1);
        let leader = words.after("leader").map(|id| NodeId(id.parse().unwrap()));
        let epoch = words.after("epoch").map(|epoch| LeaderEpoch(epoch.parse().unwrap()));
        let common = CommonFields {
            error: error(words.after("error")),
            leader: LeaderAndEpoch {
                leader,
                epoch: epoch.unwrap_or_default(),
            },
            leader_endpoints: leader.map(|id| endpoint(id.0)).into_iter().collect(),
        };
        let high_watermark = words
            .after("high-watermark")
            .map(|offset| Offset(offset.parse().unwrap()));
        let fetched = |content| Response::Fetch {
            common: common.clone(),
            high_watermark,
            content,
        };
        let result = match words.0[2] {
            "disconnected" => Err(Failure::Disconnected),
            "failed" => Err(Failure::Rejected(error(Some(words.0[3])))),
            "granted" | "rejected" => Ok(Response::Vote {
                common: common.clone(),
                is_granted: words.0[2] == "granted",
            }),
            "began" => Ok(Response::BeginQuorumEpoch(common.clone())),
            "ended" => Ok(Response::EndQuorumEpoch(common.clone())),
            "empty" => Ok(fetched(FetchedContent::Batches(Vec::new()))),
            "records" => {
                let (from, to) = words.0[3].split_once("..").unwrap();
                let batch = FetchedBatch {
                    base_offset: Offset(from.parse().unwrap()),
                    next_offset: Offset(to.parse().unwrap()),
                    epoch: LeaderEpoch(words.after("of").unwrap().parse().unwrap()),
                    control: Vec::new(),
                };
                Ok(fetched(FetchedContent::Batches(vec![batch])))
            }
            "diverging" => Ok(fetched(FetchedContent::Diverging(words.offset_and_epoch(3)))),
            "snapshot" => Ok(fetched(FetchedContent::Snapshot(words.offset_and_epoch(3)))),
            "chunk" => Ok(Response::FetchSnapshot {
                common: common.clone(),
                chunk: Some(FetchedChunk {
                    id: words.offset_and_epoch(3),
                    position: words.number(4),
                    len: words.number(5) as u64,
                    size_bytes: words.number(6),
                }),
            }),
            "versions" => Ok(Response::ApiVersions {
                error: ErrorCode::NONE,
                kraft_versions: Some(KRaftVersion::SUPPORTED),
            }),
            "updated" => Ok(Response::UpdateVoter(common.clone())),
            other => panic!("unknown response {other}"),
        };
        let correlation_id = self.sent.get(&from).copied().unwrap_or(CorrelationId(u64::MAX));
        Event::Response {
            from: Peer::Node(from),
            correlation_id,
            result,
        }
    }

    fn start(&mut self, directory: u64, out: &mut String) {
        let port = if self.port == 0 { 9091 } else { self.port };
        let config = RaftConfig {
            local: voter(key(1, directory), port),
            cluster_id: "test-cluster".into(),
            listener: "CONTROLLER".into(),
            static_voters: self.static_voters.clone(),
            bootstrap_servers: Vec::new(),
            can_become_voter: !self.is_broker,
            auto_join: false,
            timeouts: Timeouts::default(),
            fetch_max_bytes: 1000,
            fetch_snapshot_max_bytes: 1000,
            seed: 2,
        };
        let epochs = self.epochs.iter().map(|(epoch, offset)| (*epoch, *offset));
        let start = RaftStart {
            election: self.election.clone(),
            commit_points: Vec::new(),
            log: LogView::new(Offset::ZERO, self.end, epochs, []),
            voters: self.voters.clone(),
            kraft_version: self.versions.clone(),
        };
        let mut effects = Effects::new();
        match Raft::start(config, start, self.now, &mut effects) {
            Ok(raft) => self.raft = Some(raft),
            Err(e) => return writeln!(out, "  error: {e}").unwrap(),
        }
        self.perform(effects, out);
    }

    fn propose(&mut self, words: &Words<'_>, out: &mut String) {
        let raft = self.raft.as_mut().unwrap();
        let epoch = words.epoch(1);
        let count = words.number(2);
        match raft.propose(epoch, count as usize) {
            Ok(base) => {
                writeln!(out, "  append at {base}").unwrap();
                self.epochs.entry(epoch).or_insert(base);
                self.end = base + count;
                self.handle(Event::Appended, out);
            }
            Err(e) => writeln!(out, "  error: {e}").unwrap(),
        }
    }

    fn upgrade(&mut self, words: &Words<'_>, out: &mut String) {
        let mut effects = Effects::new();
        let raft = self.raft.as_mut().unwrap();
        match raft.upgrade_kraft_version(self.now, words.epoch(1), KRaftVersion::V1, false, &mut effects) {
            Ok(is_upgraded) => writeln!(out, "  upgraded: {is_upgraded}").unwrap(),
            Err(e) => writeln!(out, "  error: {e}").unwrap(),
        }
        self.perform(effects, out);
    }

    fn handle(&mut self, event: Event, out: &mut String) {
        let mut effects = Effects::new();
        let raft = self.raft.as_mut().unwrap();
        let before = raft.role();
        raft.handle(self.now, event, &mut effects);
        let after = raft.role();
        self.perform(effects, out);
        if before != after {
            writeln!(out, "  is {after:?}").unwrap();
        }
    }

    fn perform(&mut self, effects: Effects, out: &mut String) {
        for effect in effects {
            match effect {
                Effect::PersistElection { state, version } => {
                    let line = state.encode(version);
                    writeln!(out, "  persist {line}").unwrap();
                    self.election = Some(ElectionState::decode(&line).unwrap());
                }
                Effect::AppendControl {
                    base_offset,
                    epoch,
                    records,
                } => {
                    write!(out, "  append-control {base_offset} epoch {epoch}:").unwrap();
                    self.append(base_offset, epoch, &records, out);
                }
                Effect::AppendFetched {
                    batches,
                    end,
                    is_synced,
                } => {
                    self.end = end;
                    writeln!(out, "  append {batches} fetched to {end}, synced {is_synced}").unwrap();
                }
                Effect::Sync => writeln!(out, "  sync").unwrap(),
                Effect::Truncate(offset) => writeln!(out, "  truncate to {offset}").unwrap(),
                Effect::WriteSnapshot { id, position } => {
                    writeln!(out, "  write snapshot {}-{} at {position}", id.offset, id.epoch).unwrap();
                }
                Effect::InstallSnapshot(id) => writeln!(out, "  install snapshot {}-{}", id.offset, id.epoch).unwrap(),
                Effect::Send {
                    to: Peer::Node(to),
                    correlation_id,
                    request,
                    ..
                } => {
                    self.sent.insert(to, correlation_id);
                    writeln!(out, "  to {to}: {}", request_text(&request)).unwrap();
                }
                Effect::Send { to, .. } => writeln!(out, "  to {to:?}").unwrap(),
                Effect::Reply { reply, .. } => writeln!(out, "  reply: {}", reply_text(&reply)).unwrap(),
                Effect::LeaderChanged(change) => match change.leader {
                    Some(leader) => writeln!(out, "  leader {leader} epoch {}", change.epoch).unwrap(),
                    None => writeln!(out, "  no leader epoch {}", change.epoch).unwrap(),
                },
                Effect::HighWatermark(offset) => writeln!(out, "  high-watermark {offset}").unwrap(),
                Effect::Fail(fault) => writeln!(out, "  fail: {fault}").unwrap(),
            }
        }
    }

    fn append(&mut self, base: Offset, epoch: LeaderEpoch, records: &[ControlRecord], out: &mut String) {
        for (offset, record) in (base.0..).map(Offset).zip(records) {
            match record {
                ControlRecord::LeaderChange {
                    leader,
                    voters,
                    granting_voters,
                } => write!(out, " leader-change {leader} of {voters:?} by {granting_voters:?}").unwrap(),
                ControlRecord::KRaftVersion(version) => {
                    self.versions.add(offset, *version);
                    write!(out, " kraft.version {}", version.level()).unwrap();
                }
                ControlRecord::Voters(voters) => {
                    self.voters.add(offset, voters.clone());
                    let ports: Vec<u16> = voters.iter().map(|v| v.endpoints[0].port).collect();
                    write!(out, " voters {voters} ports {ports:?}").unwrap();
                }
            }
        }
        out.push('\n');
        self.epochs.entry(epoch).or_insert(base);
        self.end = base + records.len() as i64;
    }
}

/// Parses `vote FROM EPOCH END`, `begin LEADER EPOCH`, `end LEADER EPOCH CANDIDATES`, `fetch FROM EPOCH END` and so on.
/// `for KEY` specifies the intended recipient.
fn request(words: &Words<'_>) -> Request {
    let recipient = words.after("for").map(parse_key);
    match words.0[0] {
        "vote" | "pre-vote" => Request::Vote(VoteRequest {
            epoch: words.epoch(2),
            candidate: parse_key(words.0[1]),
            voter: recipient,
            end: words.offset_and_epoch(3),
            is_pre_vote: words.0[0] == "pre-vote",
        }),
        "begin" => Request::BeginQuorumEpoch(BeginQuorumEpochRequest {
            leader: words.id(1),
            epoch: words.epoch(2),
            voter: recipient,
            leader_endpoints: vec![endpoint(words.id(1).0)],
        }),
        "end" => Request::EndQuorumEpoch(EndQuorumEpochRequest {
            leader: words.id(1),
            epoch: words.epoch(2),
            preferred_candidates: words.0[3].split(',').map(parse_key).collect(),
            leader_endpoints: vec![endpoint(words.id(1).0)],
        }),
        "fetch" => Request::Fetch(FetchRequest {
            replica: parse_key(words.0[1]),
            epoch: words.epoch(2),
            offset: words.offset_and_epoch(3).offset,
            last_fetched_epoch: words.offset_and_epoch(3).epoch,
            high_watermark: Offset(words.after("high-watermark").map_or(-1, |text| text.parse().unwrap())),
            max_wait_ms: if words.has("waiting") { 500 } else { 0 },
            max_bytes: 1000,
        }),
        "add-voter" => Request::AddVoter(AddVoterRequest {
            voter: parse_key(words.0[1]),
            endpoints: vec![endpoint(parse_key(words.0[1]).id.0)],
            ack_when_committed: words.has("committed"),
        }),
        "remove-voter" => Request::RemoveVoter(RemoveVoterRequest {
            voter: parse_key(words.0[1]),
        }),
        _ => Request::UpdateVoter(UpdateVoterRequest {
            epoch: words.epoch(2),
            voter: parse_key(words.0[1]),
            endpoints: vec![Endpoint {
                port: words.number(3) as u16,
                ..endpoint(1)
            }],
            kraft_versions: KRaftVersion::SUPPORTED,
        }),
    }
}

fn request_text(request: &Request) -> String {
    match request {
        Request::Vote(vote) => {
            let kind = if vote.is_pre_vote { "pre-vote" } else { "vote" };
            format!("{kind} epoch {} end {}@{}", vote.epoch, vote.end.offset, vote.end.epoch)
        }
        Request::BeginQuorumEpoch(begin) => format!("begin epoch {}", begin.epoch),
        Request::EndQuorumEpoch(end) => {
            let candidates: Vec<NodeId> = end.preferred_candidates.iter().map(|key| key.id).collect();
            format!("end epoch {} candidates {candidates:?}", end.epoch)
        }
        Request::Fetch(fetch) => format!(
            "fetch epoch {} from {}@{} high-watermark {}",
            fetch.epoch, fetch.offset, fetch.last_fetched_epoch, fetch.high_watermark
        ),
        Request::FetchSnapshot(fetch) => {
            format!(
                "fetch snapshot {}-{} from {}",
                fetch.id.offset, fetch.id.epoch, fetch.position
            )
        }
        Request::AddVoter(_) => "add-voter".into(),
        Request::RemoveVoter(remove) => format!("remove {}", remove.voter.id),
        Request::UpdateVoter(update) => format!("update-voter epoch {}", update.epoch),
        Request::ApiVersions => "api-versions".into(),
    }
}

fn reply_text(reply: &Reply) -> String {
    let common_text = |common: &CommonFields| {
        let leader = common.leader.leader.map_or("none".into(), |id| id.to_string());
        format!("{} epoch {} leader {leader}", common.error, common.leader.epoch)
    };
    match reply {
        Reply::Rejected(error) => format!("rejected {error}"),
        Reply::Vote { common, is_granted } => format!("granted {is_granted} {}", common_text(common)),
        Reply::BeginQuorumEpoch(common) | Reply::EndQuorumEpoch(common) | Reply::UpdateVoter(common) => {
            common_text(common)
        }
        Reply::Fetch {
            common,
            high_watermark,
            content,
            ..
        } => {
            let content = match content {
                FetchContent::Empty => "empty".into(),
                FetchContent::Records { from, .. } => format!("records from {from}"),
                FetchContent::Diverging(end) => format!("diverging {}@{}", end.offset, end.epoch),
                FetchContent::Snapshot(id) => format!("snapshot {}-{}", id.offset, id.epoch),
            };
            let high_watermark = high_watermark.map_or("unknown".into(), |offset| offset.to_string());
            format!("{content}, high watermark {high_watermark}, {}", common_text(common))
        }
        Reply::FetchSnapshot { common, .. } => common_text(common),
        Reply::AddVoter(change) | Reply::RemoveVoter(change) => {
            format!("{} {}", change.error, change.message.as_deref().unwrap_or_default())
                .trim_end()
                .into()
        }
    }
}

fn check(scenario: &str) {
    let mut node = Node::default();
    let mut actual = String::new();
    for line in scenario.lines().filter(|line| !line.starts_with("  ")) {
        actual.push_str(line);
        actual.push('\n');
        if !line.is_empty() && !line.starts_with('#') {
            actual.push_str(&node.run(line));
        }
    }
    assert!(actual == scenario, "expected:\n{scenario}\nactual:\n{actual}");
}

macro_rules! scenarios {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            check(include_str!(concat!("scenarios/", stringify!($name), ".txt")));
        }
    )*};
}

scenarios! {
    one_static_voter
    one_dynamic_voter
    invalid_startup_state
    election_with_three_voters
    votes
    follower
    former_voter
    fast_failover
    split_vote
    split_vote_with_unreachable_voter
    succession
    longest_log
    unresponsive_leader
    resignation
    leader_with_three_voters
    changing_voters
    upgraded_kraft_version
    observer
    conflicting_leader
}
