//! The web console: shows brokers, topics and their messages, groups and their lag, schemas, ACLs, quotas and recent changes.
//!
//! ```text
//! request ─ guard (host, origin, login) ─ console (routes) ─ pages/<page> ─ cluster/<area> ─ Kafka's protocol ─ brokers
//!                                                                 │              └ decoding/ ─ schema registry
//!                                                                 ├ visitor (role, ACLs)
//!                                                                 └ render/ (units, charts, payloads)
//! ```
//! HTML is rendered entirely on the server and works without scripts. The console is a client of the cluster on the
//! inter-broker listener, and reads only the metadata from its own broker's image. Expensive queries run as a
//! [`survey`], for which no page waits long.

mod cluster;
mod console;
mod decoding;
mod failure;
mod guard;
mod pages;
mod render;
mod sessions;
mod single_sign_on;
mod site;
mod submissions;
mod survey;
mod time_zone;
mod visitor;

pub use cluster::ChangeLog;
pub use console::{Console, ConsoleParts};
