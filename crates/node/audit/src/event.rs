//! Builds the JSON for each kind of event.
//!
//! Authentications use the OCSF class Authentication, denials and changes use API Activity, and node starts and stops
//! use Application Lifecycle. An event's time and ID are added last, when it is written.

use klamm_authorizer::Rule;
use klamm_metadata::split_principal;
use klamm_protocol::ApiKey;
use klamm_types::{ErrorCode, NodeId, Timestamp};
use serde_json::{Value, json};

use crate::changes::{Activity, Change};
use crate::truncate::truncate;

/// An audit event that has not been written yet.
#[derive(Clone, Debug, PartialEq)]
pub struct Event(Value);

/// Builds the events of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventBuilder {
    pub node_id: NodeId,
    pub cluster_id: String,
    /// The Klamm version.
    pub version: &'static str,
}

/// The client that an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client<'a> {
    /// The principal, such as `User:alice`, or `None` if it is unknown.
    pub principal: Option<&'a str>,
    pub address: &'a str,
    /// The client's port, or `None` if a broker forwarded the request.
    pub port: Option<u16>,
    pub listener: &'a str,
    /// The client ID.
    pub id: Option<&'a str>,
}

/// An authentication attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Authentication<'a> {
    pub mechanism: &'a str,
    /// Whether this is a re-authentication on the same connection.
    pub is_reauthentication: bool,
    /// The reason for the failure, or `None` on success.
    pub failure: Option<&'a str>,
}

/// An operation that the authorizer denied.
#[derive(Clone, Copy, Debug)]
pub struct Denial<'a> {
    /// The name of the Kafka API, or of the schema registry's operation.
    pub api: &'a str,
    pub operation: klamm_authorizer::Operation,
    pub kind: klamm_authorizer::ResourceType,
    pub name: &'a str,
    pub error: ErrorCode,
    pub rule: &'a Rule<'a>,
}

/// A change that a client requested from the schema registry.
#[derive(Clone, Debug, PartialEq)]
pub struct RegistryChange<'a> {
    /// The name of the operation, such as `RegisterSchema`.
    pub operation: &'a str,
    pub activity: Activity,
    /// The subject, or `None` if the change applies to the whole registry.
    pub subject: Option<&'a str>,
    /// The request's path and query.
    pub path: &'a str,
    /// The resulting ID, versions or settings. They never include a schema's text.
    pub result: Value,
    /// The HTTP status. After a server error, the change may or may not have taken effect.
    pub status: u16,
}

/// An OCSF event class.
#[derive(Clone, Copy)]
struct Class {
    uid: u32,
    name: &'static str,
    category: &'static str,
}

/// The outcome of an audited operation.
enum Outcome<'a> {
    Success,
    Failure {
        code: Option<String>,
        detail: Option<&'a str>,
    },
    Unknown,
}

impl EventBuilder {
    pub fn authentication(&self, client: &Client<'_>, authentication: &Authentication<'_>) -> Event {
        let activity = if !authentication.is_reauthentication {
            (1, "Logon")
        } else {
            (OTHER, "Re-authentication")
        };
        let outcome = match authentication.failure {
            None => Outcome::Success,
            Some(detail) => Outcome::Failure {
                code: None,
                detail: Some(detail),
            },
        };
        let protocol = if authentication.mechanism == "OAUTHBEARER" {
            OAUTH_2
        } else {
            OTHER
        };
        let mut event = self.event(AUTHENTICATION, activity, &outcome);
        event["user"] = user(client.principal);
        event["auth_protocol_id"] = protocol.into();
        event["auth_protocol"] = authentication.mechanism.into();
        event["service"] = self.service();
        self.add_endpoints(&mut event, client);
        Event(event)
    }

    pub fn denial(&self, client: &Client<'_>, denial: &Denial<'_>) -> Event {
        let outcome = Outcome::Failure {
            code: Some(denial.error.to_string()),
            detail: None,
        };
        let activity = Activity::from_operation(denial.operation);
        let kind = denial.kind.name().to_lowercase();
        let operation = denial.operation.name();
        let resource = json!({"type": kind, "name": truncate(denial.name), "data": {"operation": operation}});
        let mut event = self.api_event(client, denial.api, activity, &outcome, resource);
        let policy = match denial.rule.acl() {
            Some(acl) => json!({"name": "ACL", "desc": truncate(&acl.to_string())}),
            None => json!({"name": denial.rule.to_string()}),
        };
        event["actor"]["authorizations"] = json!([{"decision": "Denied", "policy": policy}]);
        Event(event)
    }

    pub fn change(&self, client: &Client<'_>, api: ApiKey, change: &Change) -> Event {
        let outcome = match change.error {
            None => Outcome::Unknown,
            Some(ErrorCode::NONE) => Outcome::Success,
            Some(error) => Outcome::Failure {
                code: Some(error.to_string()),
                detail: None,
            },
        };
        let resource = json!({"type": change.kind, "name": truncate(&change.name), "data": change.details});
        Event(self.api_event(client, api.name(), change.activity, &outcome, resource))
    }

    pub fn registry_change(&self, client: &Client<'_>, change: &RegistryChange<'_>) -> Event {
        let outcome = match change.status {
            ..400 => Outcome::Success,
            400..500 => Outcome::Failure {
                code: Some(change.status.to_string()),
                detail: None,
            },
            500.. => Outcome::Unknown,
        };
        let (kind, name) = change
            .subject
            .map_or(("registry", "global"), |subject| ("subject", subject));
        let data = json!({"path": truncate(change.path), "result": change.result});
        let resource = json!({"type": kind, "name": truncate(name), "data": data});
        Event(self.api_event(client, change.operation, change.activity, &outcome, resource))
    }

    pub fn start(&self) -> Event {
        self.lifecycle((3, "Start"))
    }

    pub fn stop(&self) -> Event {
        self.lifecycle((4, "Stop"))
    }

    fn lifecycle(&self, activity: (u32, &str)) -> Event {
        let mut event = self.event(APPLICATION_LIFECYCLE, activity, &Outcome::Success);
        event["app"] = self.product();
        event["app"]["uid"] = self.node_id.to_string().into();
        Event(event)
    }

    fn api_event(
        &self,
        client: &Client<'_>,
        api: &str,
        activity: Activity,
        outcome: &Outcome<'_>,
        resource: Value,
    ) -> Value {
        let mut event = self.event(API_ACTIVITY, activity.id_and_name(), outcome);
        event["actor"] = json!({"user": user(client.principal)});
        if let Some(id) = client.id {
            event["actor"]["app_name"] = truncate(id).into();
        }
        event["api"] = json!({"operation": api, "service": self.service()});
        event["resources"] = json!([resource]);
        self.add_endpoints(&mut event, client);
        event
    }

    fn event(&self, class: Class, (activity, name): (u32, &str), outcome: &Outcome<'_>) -> Value {
        let (status, severity) = match outcome {
            Outcome::Success => ((1, "Success"), (1, "Informational")),
            Outcome::Failure { .. } => ((2, "Failure"), (2, "Low")),
            Outcome::Unknown => ((0, "Unknown"), (2, "Low")),
        };
        let mut event = json!({
            "time": 0,
            "class_uid": class.uid,
            "class_name": class.name,
            "category_uid": class.uid / 1000,
            "category_name": class.category,
            "activity_id": activity,
            "activity_name": name,
            "type_uid": class.uid * 100 + activity,
            "severity_id": severity.0,
            "severity": severity.1,
            "status_id": status.0,
            "status": status.1,
        });
        if let Outcome::Failure { code, detail } = outcome {
            if let Some(code) = code {
                event["status_code"] = code.as_str().into();
            }
            if let Some(detail) = detail {
                event["status_detail"] = truncate(detail).into();
            }
        }
        event["metadata"] = json!({"version": OCSF_VERSION, "uid": "", "product": self.product()});
        event
    }

    /// Adds the client's address and the listener that it connected to.
    fn add_endpoints(&self, event: &mut Value, client: &Client<'_>) {
        event["src_endpoint"] = json!({"ip": client.address});
        if let Some(port) = client.port {
            event["src_endpoint"]["port"] = port.into();
        }
        event["dst_endpoint"] = json!({"uid": self.node_id.to_string(), "interface_name": client.listener});
    }

    fn product(&self) -> Value {
        json!({"name": "Klamm", "vendor_name": "Klamm", "version": self.version})
    }

    fn service(&self) -> Value {
        json!({"name": "kafka", "uid": self.cluster_id})
    }
}

impl Event {
    /// Serializes the event with its timestamp and unique ID.
    pub fn into_line(mut self, timestamp: Timestamp, uid: &str) -> String {
        self.0["time"] = timestamp.0.into();
        self.0["metadata"]["uid"] = uid.into();
        self.0.to_string()
    }

    /// Returns a key that identifies the event's principal and source address.
    pub(crate) fn client_key(&self) -> String {
        let actor = &self.0["actor"]["user"]["uid"];
        let source = &self.0["src_endpoint"]["ip"];
        format!("{actor} {source}")
    }

    /// Removes the source port, so that events that differ only in their connection compare equal.
    pub(crate) fn without_port(mut self) -> Self {
        if let Some(source) = self.0["src_endpoint"].as_object_mut() {
            source.remove("port");
        }
        self
    }

    /// Converts the event into a summary of `count` identical events.
    pub(crate) fn into_summary(mut self, count: u64, first: Timestamp, last: Timestamp) -> Self {
        self.0["count"] = count.into();
        self.0["start_time"] = first.0.into();
        self.0["end_time"] = last.0.into();
        self
    }

    pub(crate) fn to_text(&self) -> String {
        self.0.to_string()
    }
}

/// Returns the OCSF user object. It includes the principal type, to distinguish `Group:alice` from `User:alice`.
fn user(principal: Option<&str>) -> Value {
    match principal {
        Some(principal) => {
            let (kind, name) = split_principal(principal);
            json!({"type": truncate(&kind), "name": truncate(&name), "uid": truncate(principal)})
        }
        None => json!({"name": "unknown", "type_id": 0}),
    }
}

const OCSF_VERSION: &str = "1.3.0";
/// The OCSF enum ID "Other", used for values to which the schema assigns no ID.
const OTHER: u32 = 99;
/// The OCSF authentication protocol ID of OAuth 2.0.
const OAUTH_2: u32 = 6;

const AUTHENTICATION: Class = Class {
    uid: 3002,
    name: "Authentication",
    category: "Identity & Access Management",
};
const APPLICATION_LIFECYCLE: Class = Class {
    uid: 6002,
    name: "Application Lifecycle",
    category: "Application Activity",
};
const API_ACTIVITY: Class = Class {
    uid: 6003,
    name: "API Activity",
    category: "Application Activity",
};
