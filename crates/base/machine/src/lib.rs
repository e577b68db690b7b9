//! The state machine contract of the controller and the group and transaction coordinators, and maps that support rollback.
//!
//! A request goes through decide → replay (uncommitted, can be rolled back) → append → commit → respond. A machine
//! never accesses a log, a clock or a socket: its driver passes in requests, records and the current time.

mod contract;
mod timeline;
mod undo_log;

pub use contract::{Machine, Outcome, OutcomeOf};
pub use timeline::{TimelineMap, TimelineValue};
pub use undo_log::{UndoLog, replace_entry};
