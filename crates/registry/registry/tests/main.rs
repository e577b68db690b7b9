//! The integration tests of `klamm-registry`.
