//! A registry whose log is a vector.

use klamm_registry::{
    Access, HttpRequest, Record, RecordProblem, RegistryState, Request, Response, Unrestricted, decide,
};
use serde_json::{Value, json};

#[derive(Default)]
pub(crate) struct Registry {
    pub(crate) state: RegistryState,
    /// The records by offset. Compaction leaves `None`.
    pub(crate) log: Vec<Option<Record>>,
    pub(crate) problems: Vec<RecordProblem>,
}

impl Registry {
    pub(crate) fn append(&mut self, record: Record) {
        let offset = self.log.len() as i64;
        self.problems.extend(
            self.state
                .apply(offset, offset, Some(&record.key), record.value.as_deref())
                .err(),
        );
        self.log.push(Some(record));
    }

    /// Appends a record of another registry.
    pub(crate) fn produce(&mut self, key: &str, value: Option<&str>) {
        self.append(Record {
            key: key.into(),
            value: value.map(Vec::from),
        });
    }

    pub(crate) fn produce_version(&mut self, subject: &str, version: i32, id: i32, schema: &str) {
        self.produce(
            &schema_key(subject, version),
            Some(&schema_value(subject, version, id, schema)),
        );
    }

    pub(crate) fn append_due(&mut self) {
        self.state
            .due_records()
            .into_iter()
            .for_each(|record| self.append(record));
        assert_eq!(self.state.due_records(), []);
    }

    pub(crate) fn send(&mut self, http: &HttpRequest<'_>, access: &dyn Access) -> Response {
        let request = match Request::parse(http) {
            Ok(request) => request,
            Err(response) => return response,
        };
        let decision = decide(&self.state, &request, access);
        assert!(decision.records.is_empty() || (request.may_write() && decision.response.status < 300));
        decision.records.into_iter().for_each(|record| self.append(record));
        decision.response
    }

    /// Sends `METHOD PATH [BODY]`, and returns the body of the response.
    pub(crate) fn call_as(&mut self, access: &dyn Access, line: &str) -> Value {
        let mut parts = line.splitn(3, ' ');
        let http = HttpRequest {
            method: parts.next().unwrap(),
            path_and_query: parts.next().unwrap(),
            body: parts.next().unwrap_or_default().as_bytes(),
            ..HttpRequest::default()
        };
        serde_json::from_slice(&self.send(&http, access).body).unwrap_or_default()
    }

    pub(crate) fn call(&mut self, line: &str) -> Value {
        self.call_as(&Unrestricted, line)
    }

    #[track_caller]
    pub(crate) fn ok(&mut self, line: &str) -> Value {
        let body = self.call(line);
        assert!(body["error_code"].is_null(), "{line}: {body}");
        body
    }

    /// Asserts the error code of a request, and returns the message.
    #[track_caller]
    pub(crate) fn fails(&mut self, line: &str, code: i32) -> String {
        let body = self.call(line);
        assert_eq!(body["error_code"], code, "{line:.200}: {body}");
        body["message"].as_str().unwrap().to_owned()
    }

    /// Registers an Avro schema, and returns its ID.
    #[track_caller]
    pub(crate) fn register(&mut self, subject: &str, schema: &str) -> Value {
        self.ok(&registration(subject, json!({"schema": schema})))["id"].take()
    }

    #[track_caller]
    pub(crate) fn purge(&mut self, path: &str) {
        self.ok(&format!("DELETE /subjects/{path}"));
        self.ok(&format!("DELETE /subjects/{path}?permanent=true"));
    }

    /// Restarts on the fully compacted log.
    pub(crate) fn compacted(&self) -> Self {
        self.compacted_at(|_| true)
    }

    /// Restarts on a log from which compaction has removed the obsolete records at the selected offsets.
    pub(crate) fn compacted_at(&self, is_selected: impl Fn(usize) -> bool) -> Self {
        let mut restarted = Self::default();
        for (offset, record) in self.log.iter().enumerate() {
            let is_obsolete = |record: &Record| {
                let has_key = |log: &[Option<Record>]| log.iter().flatten().any(|other| other.key == record.key);
                // The cleaner removes the records of a key from the oldest to the newest.
                !has_key(&restarted.log) && (record.value.is_none() || has_key(&self.log[offset + 1..]))
            };
            match record
                .clone()
                .filter(|record| !(is_selected(offset) && is_obsolete(record)))
            {
                Some(record) => restarted.append(record),
                None => restarted.log.push(None),
            }
        }
        restarted
    }
}

pub(crate) fn registration(subject: &str, body: Value) -> String {
    format!("POST /subjects/{subject}/versions {body}")
}

/// Returns one of a series of mutually compatible Avro schemas.
pub(crate) fn avro(number: i32) -> String {
    format!(r#"{{"type":"record","name":"R","doc":"{number}","fields":[]}}"#)
}

/// Returns a request for a schema that references [`avro`] in version 1 of `subject`.
pub(crate) fn referrer(subject: &str) -> Value {
    json!({"schema": r#"{"type":"array","items":"R"}"#, "references": [{"name": "R", "subject": subject, "version": 1}]})
}

pub(crate) fn schema_key(subject: &str, version: i32) -> String {
    json!({"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1}).to_string()
}

/// Returns a key in the field order of older Karapace releases.
pub(crate) fn karapace_key(subject: &str, version: i32) -> String {
    json!({"subject": subject, "version": version, "magic": 1, "keytype": "SCHEMA"}).to_string()
}

pub(crate) fn schema_value(subject: &str, version: i32, id: i32, schema: &str) -> String {
    json!({"subject": subject, "version": version, "id": id, "schema": schema, "deleted": false}).to_string()
}
