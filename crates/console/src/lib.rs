//! The web page that shows the cluster: brokers, topics and their messages, groups and their lag, what changed.
//!
//! ```text
//! request ─ guard (host, origin, login) ─ console (routes) ─ pages/<page> ─ cluster/<what> ─ Kafka's protocol ─ brokers
//!                                                                 └ show/ (units, charts, payloads)
//! ```
//! HTML is made here, whole, and works without scripts. The console is a client of the cluster, on the listener between brokers;
//! only the metadata it reads from its own broker's image. What is costly to ask for is a [`survey`], which no page waits for long.

mod cluster;
mod console;
mod failure;
mod guard;
mod pages;
mod sessions;
mod show;
mod survey;

pub use cluster::ChangeLog;
pub use console::{Console, ConsoleParts};
