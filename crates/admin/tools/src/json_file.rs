//! Reads the JSON input files of tools, with Kafka's error messages.

use klamm_types::TopicPartition;
use serde_json::{Deserializer, Map, Value};

use crate::failure::{Failure, failure};
use crate::terminal::Terminal;
use crate::text_file;

/// Reads the file that an option names, and warns if [`parse`] will ignore a part of it.
pub(crate) fn read(path: &str, terminal: &mut Terminal<'_>) -> Result<Vec<u8>, Failure> {
    let read = text_file::read(path, terminal).map(String::into_bytes);
    let bytes = read.map_err(|error| failure!("Unable to read file {path}: {error}"))?;
    if let Some(line) = trailing_text_line(&bytes) {
        terminal.error_line(format!(
            "WARN Ignoring the text after the JSON document in {path}, from line {line} on."
        ))?;
    }
    Ok(bytes)
}

/// Parses the first JSON document in a file. Like Kafka's tools, it ignores any text after that document.
pub(crate) fn parse(bytes: &[u8]) -> Result<Value, Failure> {
    match Deserializer::from_slice(bytes).into_iter().next() {
        None => Err(Failure::message("The input string shouldn't be empty")),
        Some(parsed) => parsed.map_err(|error| failure!("The input string is not a valid JSON: {error}")),
    }
}

/// Returns the number of the first line with text after the first JSON document, or `None` if there is no such text.
fn trailing_text_line(bytes: &[u8]) -> Option<usize> {
    let mut documents = Deserializer::from_slice(bytes).into_iter::<Value>();
    documents.next()?.ok()?;
    let rest = bytes.get(documents.byte_offset()..)?.trim_ascii_start();
    let before = bytes.strip_suffix(rest).filter(|_| !rest.is_empty())?;
    Some(before.split(|byte| *byte == b'\n').count())
}

/// Rejects any file format version other than 1, which is also the default.
pub(crate) fn check_version(file: &Map<String, Value>) -> Result<(), Failure> {
    match file.get("version").map(integer).transpose()? {
        None | Some(1) => Ok(()),
        Some(version) => Err(failure!("Not supported version field value {version}")),
    }
}

pub(crate) fn object(value: &Value) -> Result<&Map<String, Value>, Failure> {
    let object = value.as_object();
    object.ok_or_else(|| failure!("Expected JSON object, received {value}"))
}

pub(crate) fn array(value: &Value) -> Result<&[Value], Failure> {
    let array = value.as_array().map(Vec::as_slice);
    array.ok_or_else(|| failure!("Expected JSON array, received {value}"))
}

pub(crate) fn field<'a>(object: &'a Map<String, Value>, name: &str) -> Result<&'a Value, Failure> {
    let field = object.get(name);
    field.ok_or_else(|| failure!("No such field exists: `{name}`"))
}

/// Reads the `topic` and `partition` fields of an object.
pub(crate) fn partition(entry: &Map<String, Value>) -> Result<TopicPartition, Failure> {
    let topic = text(field(entry, "topic")?)?;
    Ok(TopicPartition::new(&topic, integer(field(entry, "partition")?)?))
}

pub(crate) fn integer(value: &Value) -> Result<i32, Failure> {
    let number = value.as_i64().and_then(|number| i32::try_from(number).ok());
    number.ok_or_else(|| type_mismatch("Integer", value))
}

pub(crate) fn long(value: &Value) -> Result<i64, Failure> {
    value.as_i64().ok_or_else(|| type_mismatch("Long", value))
}

pub(crate) fn text(value: &Value) -> Result<String, Failure> {
    let text = value.as_str().map(str::to_owned);
    text.ok_or_else(|| type_mismatch("String", value))
}

/// Parses a JSON array, using `element` for each item.
pub(crate) fn list<T>(value: &Value, element: fn(&Value) -> Result<T, Failure>) -> Result<Vec<T>, Failure> {
    let list = value.as_array().ok_or_else(|| type_mismatch("JSON array", value))?;
    list.iter().map(element).collect()
}

fn type_mismatch(expected: &str, value: &Value) -> Failure {
    failure!("Expected `{expected}` value, received {value}")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use klamm_io::sim;
    use serde_json::json;

    use super::*;

    #[test]
    fn files_are_read_as_editors_save_them() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("h").io();
            let check = |bytes: &[u8], expected: Result<Value, &str>, warning: &str| {
                io.disk.replace(Path::new("/f"), bytes).unwrap();
                let mut out = Vec::new();
                let mut err = Vec::new();
                let file = read("/f", &mut Terminal::in_memory(&mut out, &mut err, io.clone())).unwrap();
                assert_eq!(
                    parse(&file).map_err(|failure| failure.to_string()),
                    expected.map_err(str::to_owned)
                );
                assert_eq!(String::from_utf8(err).unwrap(), warning);
            };
            check("\u{feff}{\"a\": 1}\r\n\r\n".as_bytes(), Ok(json!({"a": 1})), "");
            check(b"\xff\xfe{\0}\0", Ok(json!({})), "");
            let warning = "WARN Ignoring the text after the JSON document in /f, from line 3 on.\n";
            check(b"{}\n\nSave this to use as the rollback file\n", Ok(json!({})), warning);
            let error = "The input string is not a valid JSON: trailing comma at line 2 column 6";
            check(b"{\"a\": [\n  {},]}", Err(error), "");
            check(b" \n", Err("The input string shouldn't be empty"), "");
        });
    }
}
