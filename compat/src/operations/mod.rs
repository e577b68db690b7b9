//! The cases for the console, monitoring, the quickstart, `klamm copy` and the schema registry.

pub(crate) mod browser;
pub(crate) mod keycloak;
pub(crate) mod prometheus;
pub(crate) mod quickstart;
pub(crate) mod record_copy;
pub(crate) mod schema_registry;
