//! Tests of the object store client against a scripted HTTP server on the loopback interface, with static credentials.

mod assumed_role;
mod faults;
mod gcs;
mod options;
mod scripted_server;
