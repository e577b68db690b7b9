//! Tests profiles and the short commands as a user types them.

mod own_commands;
mod profiles;
mod secured;
mod shell;
mod verbs;
