//! The HTTP listener of the schema registry, with authentication, authorization and auditing.
