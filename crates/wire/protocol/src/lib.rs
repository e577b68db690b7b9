//! Encodes and decodes Kafka requests, responses and stored records.
//!
//! `cargo xtask codegen` generates the messages from `schemas/` into `src/generated`, one file per message. The
//! primitive types ([`wire`]) and the framing that no schema describes ([`header`], [`frame`], [`record`]) are not
//! generated. This crate covers only the byte format: it has no sockets, no clock and no field semantics. No input
//! makes it panic, and no length from the wire makes it allocate more than the bytes that are present.

pub mod frame;
pub mod header;
#[cfg_attr(not(feature = "json"), allow(dead_code))]
pub mod json;
mod message;
#[path = "generated/mod.rs"]
pub mod messages;
pub mod private_tags;
pub mod record;
pub mod wire;

pub use message::{ConvertError, ErrorResponder, Json, Message, Request, Structure};
pub use messages::api_key::ApiKey;
#[cfg(feature = "json")]
pub use messages::catalog::{MESSAGES, MessageType};
pub use messages::coordinator_record::{
    GroupRecordKey, GroupRecordValue, ShareRecordKey, ShareRecordValue, TransactionRecordKey, TransactionRecordValue,
};
pub use messages::metadata_record::MetadataRecord;
pub use messages::requests;
pub use wire::{DecodeError, Decoder, EncodeError, Encoder, Records, Splice, UnknownTaggedFields};
