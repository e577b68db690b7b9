//! Avro, Protobuf and JSON Schema: parsing, printing, compatibility rules and payloads.
