//! Translates the names of nested fields to the names that they have in JSON.

use prost_reflect::{Kind, MessageDescriptor};

use super::well_known::well_known_name;

pub struct FieldPath {
    /// The JSON name of each field. A map's key and a name that the schema lacks are unchanged.
    pub names: Vec<String>,
    /// `Duration` or `Timestamp`, with the number of names that lead to a field of that type.
    pub time_type: Option<(&'static str, usize)>,
    /// The type of the last field, or `None` if the schema lacks it.
    kind: Option<Kind>,
}

impl FieldPath {
    /// Names the expected kind of text if the field is a scalar that is never printed as `text`.
    pub fn find_mismatch(&self, text: &str) -> Option<&'static str> {
        match self.kind.as_ref()? {
            Kind::Message(_) | Kind::String | Kind::Bytes => None,
            Kind::Bool => (!matches!(text, "true" | "false")).then_some("true or false"),
            Kind::Enum(values) => {
                let is_printed = text.parse().map_or(values.get_value_by_name(text).is_some(), |number| {
                    values.get_value(number).is_none()
                });
                (!is_printed).then_some("the name of one of the enum's values")
            }
            _ => text.parse::<f64>().is_err().then_some("a number"),
        }
    }

    pub(super) fn resolve(message: MessageDescriptor, names: &[&str]) -> Self {
        let mut path = Self {
            names: Vec::with_capacity(names.len()),
            time_type: None,
            kind: None,
        };
        let mut parent = Some(message);
        for name in names {
            let is_map_key = parent.as_ref().is_some_and(MessageDescriptor::is_map_entry);
            let field = match parent {
                Some(entry) if is_map_key => Some(entry.map_entry_value_field()),
                Some(message) => message.get_field_by_json_name(name).or(message.get_field_by_name(name)),
                None => None,
            };
            let named = field.as_ref().filter(|_| !is_map_key);
            path.names
                .push(named.map_or(*name, |field| field.json_name()).to_owned());
            path.kind = field.map(|field| field.kind());
            parent = path.kind.as_ref().and_then(Kind::as_message).cloned();
            let type_name = parent.as_ref().map(well_known_name);
            if let Some(time_type) = ["Duration", "Timestamp"]
                .into_iter()
                .find(|name| Some(*name) == type_name)
            {
                path.time_type = Some((time_type, path.names.len()));
            }
        }
        path
    }
}
