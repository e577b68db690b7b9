//! A test machine that keeps sums by name. It has immediate responses, parked calls and timers.

use std::collections::{BTreeMap, VecDeque};

use klamm_machine::{Machine, Outcome, OutcomeOf, TimelineMap};
use klamm_protocol::{DecodeError, EncodeError, Encoder};
use klamm_types::{NodeId, Offset, ProducerId, Timestamp, TopicPartition};

use crate::shard::{Delivery, EndOfTransaction, ShardMachine, Ticket, TransactionEnd, TransactionWriter, Writer};

/// A state machine that keeps named sums. Each record contains a name and the new value of that sum.
#[derive(Default)]
pub(super) struct SumMachine {
    sums: TimelineMap<String, i64>,
    /// The records of open transactions, by producer.
    pending: BTreeMap<ProducerId, Vec<Sum>>,
    waiting: VecDeque<(Ticket, String)>,
    timers: BTreeMap<Timestamp, Vec<Sum>>,
    update: String,
    /// The number of records that the machine produced but that were never replayed into it.
    unreplayed: i64,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Call {
    Add(&'static str, i64),
    /// Adds to a sum, and writes a record of the given size in bytes.
    AddLarge(&'static str, i64, usize),
    /// Adds to a sum. The call counts as a notification of an external event.
    Notify(&'static str, i64),
    /// Adds to a sum. The call counts as expensive.
    AddExpensively(&'static str, i64),
    /// Panics while adding to a sum.
    AddAndPanic(&'static str, i64),
    Get(&'static str),
    /// The call stays parked until another call adds to the named sum.
    Await(&'static str),
    /// Schedules a timer that sets the sum at the given time.
    SetAt(&'static str, i64, Timestamp),
    LastUpdate,
    Unreplayed,
    /// Adds to a sum once the transaction is committed.
    AddInTransaction(TransactionWriter, &'static str, i64),
    End(EndOfTransaction),
    /// Adds to a sum, and sends a message to other nodes.
    AddAndSend(&'static str, i64),
}

/// An output of the machine.
pub(super) enum Output {
    Response(Ticket, Response),
    Outgoing(&'static str),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Response {
    Sum(i64),
    Text(String),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Sum {
    name: String,
    sum: i64,
    padding: usize,
}

pub(super) enum Request {
    Call(Ticket, Call),
    Update(String),
    Tick,
}

impl SumMachine {
    fn sum(&self, name: &str) -> i64 {
        self.sums.get(name).copied().unwrap_or(0)
    }

    fn add(&mut self, name: &str, count: i64, padding: usize) -> OutcomeOf<Self> {
        let sum = Sum {
            name: name.to_owned(),
            sum: self.sum(name) + count,
            padding,
        };
        let response = Response::Sum(sum.sum);
        self.unreplayed += 1;
        let (done, waiting) = self.waiting.drain(..).partition(|(_, awaited)| awaited == name);
        self.waiting = waiting;
        let done: VecDeque<(Ticket, String)> = done;
        Outcome {
            records: vec![sum],
            response: Some(response.clone()),
            sends: done
                .into_iter()
                .map(|(ticket, _)| Output::Response(ticket, response.clone()))
                .collect(),
            events: Vec::new(),
        }
    }
}

impl Machine for SumMachine {
    type Request = Request;
    type Response = Option<Response>;
    type Record = Sum;
    type Send = Output;
    type Event = ();

    fn decide(&mut self, now: Timestamp, request: Request) -> OutcomeOf<Self> {
        let (ticket, call) = match request {
            Request::Call(ticket, call) => (ticket, call),
            Request::Update(update) => {
                self.update = update;
                return Outcome::reply(None);
            }
            Request::Tick => {
                let due = self.timers.first_entry().filter(|entry| *entry.key() <= now);
                return Outcome::new(due.map(|entry| entry.remove()).unwrap_or_default(), None);
            }
        };
        match call {
            Call::Add(name, count) | Call::Notify(name, count) | Call::AddExpensively(name, count) => {
                self.add(name, count, 0)
            }
            Call::AddLarge(name, count, padding) => self.add(name, count, padding),
            Call::AddAndPanic(name, count) => {
                self.sums.insert(Offset(i64::MAX), name.to_owned(), count);
                panic!("an assertion fails");
            }
            Call::Get(name) => Outcome::reply(Some(Response::Sum(self.sum(name)))),
            Call::Await(name) => {
                self.waiting.push_back((ticket, name.to_owned()));
                Outcome::reply(None)
            }
            Call::SetAt(name, sum, at) => {
                self.timers.entry(at).or_default().push(Sum {
                    name: name.to_owned(),
                    sum,
                    padding: 0,
                });
                Outcome::reply(Some(Response::Sum(sum)))
            }
            Call::Unreplayed => Outcome::reply(Some(Response::Sum(self.unreplayed))),
            Call::AddInTransaction(_, name, count) => self.add(name, count, 0),
            Call::End(_) => Outcome::reply(Some(Response::Sum(0))),
            Call::AddAndSend(name, count) => {
                let mut outcome = self.add(name, count, 0);
                outcome.sends.push(Output::Outgoing(name));
                outcome
            }
            Call::LastUpdate => Outcome::reply(Some(Response::Text(self.update.clone()))),
        }
    }

    fn replay(&mut self, offset: Offset, record: &Sum) {
        self.unreplayed = (self.unreplayed - 1).max(0);
        self.sums.insert(offset, record.name.clone(), record.sum);
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        self.timers.first_key_value().map(|(at, _)| *at)
    }

    fn commit(&mut self, up_to: Offset) {
        self.sums.commit(up_to);
    }

    fn roll_back_to(&mut self, offset: Offset) {
        self.sums.roll_back_to(offset);
    }
}

impl ShardMachine for SumMachine {
    type Call = Call;
    type CallResponse = Response;
    type Update = String;
    type Outgoing = &'static str;

    const NAME: &'static str = "sum";
    const TOPIC: &'static str = "__sums";
    const TITLE: &'static str = "SumMachine";

    fn request(ticket: Ticket, call: Call) -> Request {
        Request::Call(ticket, call)
    }

    fn is_expensive(&self, _now: Timestamp, call: &Call) -> bool {
        matches!(call, Call::AddExpensively(..))
    }

    fn is_notification(call: &Call) -> bool {
        matches!(call, Call::Notify(..))
    }

    fn activate(update: &String) -> Request {
        Request::Update(format!("{update} at the start"))
    }

    fn notify(update: &String) -> Request {
        Request::Update(update.clone())
    }

    fn tick() -> Request {
        Request::Tick
    }

    fn call_response(response: Option<Response>) -> Option<Response> {
        response
    }

    fn writer(call: &Call) -> Writer {
        match call {
            Call::AddInTransaction(transaction, ..) => Writer::Transaction(*transaction),
            Call::End(end) => Writer::EndOfTransaction(*end),
            _ => Writer::Coordinator,
        }
    }

    fn delivery(send: Output) -> Delivery<Response, &'static str> {
        match send {
            Output::Response(ticket, response) => Delivery::Response(ticket, response),
            Output::Outgoing(message) => Delivery::Outgoing(message),
        }
    }

    fn log(_: NodeId, _: &TopicPartition, (): ()) {}

    fn replay_transactional(&mut self, _offset: Offset, producer_id: ProducerId, record: &Sum) {
        self.pending.entry(producer_id).or_default().push(record.clone());
    }

    fn replay_end_of_transaction(&mut self, offset: Offset, end: TransactionEnd) {
        for sum in self.pending.remove(&end.producer_id).unwrap_or_default() {
            if end.is_commit {
                self.replay(offset, &sum);
            }
        }
    }

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Sum>, DecodeError> {
        if key.starts_with(b"?") {
            return Ok(None);
        }
        let value = String::from_utf8_lossy(value.unwrap_or_default()).into_owned();
        let sum = value.trim_end().parse().map_err(|_| DecodeError::InvalidUtf8)?;
        Ok(Some(Sum {
            name: String::from_utf8_lossy(key).into_owned(),
            sum,
            padding: 0,
        }))
    }

    fn encode_key(record: &Sum, e: &mut Encoder) -> Result<(), EncodeError> {
        if record.name.len() > NAME_BYTES_MAX {
            return Err(EncodeError::TooLong {
                field: "name",
                length: record.name.len(),
            });
        }
        e.raw(record.name.as_bytes());
        Ok(())
    }

    fn encode_value(record: &Sum, e: &mut Encoder) -> Result<bool, EncodeError> {
        let mut value = record.sum.to_string().into_bytes();
        value.resize(value.len().max(record.padding), b' ');
        e.raw(&value);
        Ok(true)
    }
}

const NAME_BYTES_MAX: usize = 100;
