//! The integration tests of `klamm-schema`.
