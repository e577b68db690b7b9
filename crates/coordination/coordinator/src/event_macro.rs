//! Declares log events together with their messages.

/// Declares event enums and their `write_message` methods.
///
/// Each variant is followed by the format string and arguments of its message. They can use the variant's fields, by
/// reference, and the group ID under the name that `group_id` specifies.
macro_rules! log_events {
    (
        group_id = $group:ident;
        $($(#[$doc:meta])* pub enum $name:ident {$(
            $(#[$variant_doc:meta])*
            $variant:ident $({ $($(#[$field_doc:meta])* $field:ident: $field_type:ty),* $(,)? })?
                => $format:literal $(, $argument:expr)*;
        )*})*
    ) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$variant_doc])* $variant $({ $($(#[$field_doc])* $field: $field_type),* })?,)*
        }

        impl $name {
            #[allow(unused_variables, reason = "a message does not have to show every field")]
            pub(crate) fn write_message(&self, $group: &str, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                match self {
                    $(Self::$variant $({ $($field),* })? => write!(f, $format $(, $argument)*),)*
                }
            }
        }
    )*};
}
pub(crate) use log_events;

/// Returns the subject of a message about a static member, or `None` if the member has no instance ID.
pub(crate) fn static_member(member: &str, instance: Option<&str>) -> Option<String> {
    instance.map(|instance| format!("Static member {member} with instance id {instance}"))
}
