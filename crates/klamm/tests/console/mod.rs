//! Tests the console, metrics and health endpoints of real nodes over plain HTTP. Browser tests are in `cargo xtask compat
//! browser`.

mod administration;
mod balance;
mod console_node;
mod decoding;
mod history;
mod identity_providers;
mod lag;
mod login;
mod message_forms;
mod messages;
mod mirrors;
mod monitoring;
mod roles;
mod security_forms;
mod single_sign_on;
mod site;
mod submissions;
mod tiering;
mod topics;
mod usage;

pub(crate) use console_node::{ConsoleNode, eventually, http_request, now, record};
pub(crate) use identity_providers::Recipe;
pub(crate) use roles::User;
