//! The state, records and rules of the schema registry.
