//! The console, metrics and health of real nodes, over plain HTTP. What needs a browser is `cargo xtask compat browser`.

#[path = "../cluster/mod.rs"]
mod cluster;
mod lag;
mod login;
mod messages;
mod monitoring;
#[expect(dead_code, reason = "nodes here are started as a cluster")]
#[path = "../process/mod.rs"]
mod process;
mod site;
