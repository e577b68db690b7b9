//! Reads and writes the topic of the schema registry, and validates produced records.
