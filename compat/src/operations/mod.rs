//! The cases for the console, monitoring and the quickstart.

pub(crate) mod browser;
pub(crate) mod prometheus;
pub(crate) mod quickstart;
