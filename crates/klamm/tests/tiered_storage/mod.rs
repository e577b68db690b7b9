//! Tests of tiered storage: on a simulated cluster with a simulated bucket, and the commands on real processes. A `KAFKA-` number
//! names the bug of Apache Kafka that a test rules out.

mod backup;
mod commands;
mod missing_information;
mod reads;
mod replication;
mod retention;
mod reverted_settings;
pub(crate) mod simulated_cluster;
mod tools;
mod uploads;
