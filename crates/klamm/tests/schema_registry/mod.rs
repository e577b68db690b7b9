//! Tests the schema registry of real nodes, and the features that use it.

mod access;
mod backup;
mod console;
mod failover;
mod listener;
mod recordings;
pub(crate) mod registry_node;
mod rules;
mod tools;
mod validation;
