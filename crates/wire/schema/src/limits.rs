//! The limits on schemas and payloads.

use crate::SchemaError;

/// The maximum size of a schema's text together with the texts of all schemas that it references.
pub const SCHEMA_BYTES_MAX: usize = 8 << 20;
/// The maximum number of direct and indirect references of a schema.
pub const REFERENCES_MAX: usize = 1000;
/// The maximum nesting of the types in a schema.
pub const DEPTH_MAX: usize = 64;
/// The maximum nesting of the records, arrays and maps in a payload. A recursive type nests deeper than its schema.
pub const PAYLOAD_DEPTH_MAX: usize = 256;
/// The maximum nesting of Protobuf messages, which is the default limit of Google's parsers.
pub const MESSAGE_DEPTH_MAX: usize = 100;
/// The maximum length of a qualified type name. Nested names repeat it, so a long name would multiply a schema's memory.
pub const NAME_BYTES_MAX: usize = 1024;
/// The size of the default [`Budget`](crate::Budget).
pub const STEPS_MAX: usize = 5_000_000;
/// The maximum number of incompatibilities that one comparison reports.
pub const INCOMPATIBILITIES_MAX: usize = 100;
/// The default limit on the JSON text of one payload.
pub const JSON_BYTES_MAX: usize = 4 << 20;

pub(crate) fn check_name_length(bytes: usize) -> Result<(), SchemaError> {
    if bytes > NAME_BYTES_MAX {
        return Err(format!("a name exceeds {NAME_BYTES_MAX} bytes").into());
    }
    Ok(())
}

/// Returns the reason for rejecting a schema or payload that exceeds a limit on nesting.
pub(crate) fn too_deep(depth_max: usize) -> String {
    format!("it is nested more than {depth_max} levels deep")
}
