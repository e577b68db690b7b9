//! `klamm acl explain`: shows which ACL allows or denies an operation for a principal. It fetches the cluster's ACLs and
//! evaluates them as a broker does. Clients cannot see the brokers' static configuration, so the output mentions any static
//! setting that could change the result.

use klamm_authorizer::{
    Acl, AclFilter, Acls, Authorizer, CLUSTER_NAME, Operation, ResourceType, Rule, Subject, WILDCARD,
};
use klamm_client::Admin;
use klamm_types::Uuid;

use super::requested::parse_principal;
use super::{Entry, Pattern, describe};
use crate::failure::{Failure, Outcome, failure};
use crate::terminal::Terminal;

// The argument `json` hides the global option of `klamm acl`, which this action rejects.
#[derive(clap::Args)]
#[command(arg = clap::arg!(--json).hide(true))]
pub(crate) struct ExplainArgs {
    /// The principal to check, such as User:alice
    #[arg(long, value_parser = |text: &str| parse_principal(text).map_err(|failure| failure.to_string()))]
    principal: String,
    /// The operation to check, such as Write
    #[arg(long)]
    operation: String,
    #[command(flatten)]
    resource: ResourceArgs,
    /// The client's IP address; without it, ACLs for specific hosts or ranges are ignored
    #[arg(long, value_name = "ADDRESS")]
    host: Option<String>,
    /// Connect to these controllers instead of brokers
    #[arg(long, value_name = "HOST:PORT,...", conflicts_with = "bootstrap_server")]
    pub(crate) bootstrap_controller: Option<String>,
}

#[derive(clap::Args)]
#[group(required = true, multiple = false)]
struct ResourceArgs {
    /// The topic to check
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// The group to check
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// The transactional ID to check
    #[arg(long, value_name = "ID")]
    transactional_id: Option<String>,
    /// The delegation token to check
    #[arg(long, value_name = "ID")]
    delegation_token: Option<String>,
    /// The user resource to check
    #[arg(long, value_name = "PRINCIPAL")]
    user_principal: Option<String>,
    /// Check the cluster resource
    #[arg(long)]
    cluster: bool,
}

pub(crate) async fn run(args: &ExplainArgs, admin: &Admin, terminal: &mut Terminal<'_>) -> Outcome {
    let (resource_type, name) = args.resource.to_resource();
    let operation = parse_operation(&args.operation, resource_type)?;
    let type_filter = AclFilter {
        resource_type,
        ..AclFilter::ANY
    };
    let mut acls = Acls::default();
    for (pattern, entries) in describe(admin, &type_filter).await? {
        for entry in entries {
            acls.insert(Uuid::from_u64_pair(0, acls.len() as u64), entry.acl(&pattern));
        }
    }
    let host = args.host.as_deref().unwrap_or(WILDCARD);
    let host = host
        .parse()
        .map_or_else(|_| host.to_owned(), klamm_authorizer::java_host_address);
    let subject = Subject {
        principal: &args.principal,
        host: &host,
    };
    terminal.line(explain_decision(&acls, &subject, operation, (resource_type, name)))?;
    if args.host.is_none() && depends_on_host(&acls, &subject, operation, (resource_type, name)) {
        let note = "ACLs for specific hosts or address ranges were ignored. Specify --host to include them.";
        terminal.line(note)?;
    }
    Ok(())
}

/// Returns whether an ACL that is limited to a host or address range would apply if the request came from a matching
/// address.
fn depends_on_host(acls: &Acls, subject: &Subject<'_>, operation: Operation, resource: (ResourceType, &str)) -> bool {
    let mut widened = Acls::default();
    for (id, acl) in acls.iter().filter(|(_, acl)| acl.host != WILDCARD) {
        let host = WILDCARD.to_owned();
        widened.insert(id, Acl { host, ..acl.clone() });
    }
    let authorizer = Authorizer::new("", true).unwrap_or_default();
    let rule = authorizer.decide(&widened, subject, operation, resource);
    rule.acl().is_some()
}

impl ResourceArgs {
    fn to_resource(&self) -> (ResourceType, &str) {
        let named = [
            (ResourceType::TOPIC, &self.topic),
            (ResourceType::GROUP, &self.group),
            (ResourceType::TRANSACTIONAL_ID, &self.transactional_id),
            (ResourceType::DELEGATION_TOKEN, &self.delegation_token),
            (ResourceType::USER, &self.user_principal),
        ];
        let given = named
            .into_iter()
            .find_map(|(kind, name)| Some((kind, name.as_deref()?)));
        // Clap requires one resource, so it is `--cluster` if none has a name.
        given.unwrap_or((ResourceType::CLUSTER, CLUSTER_NAME))
    }
}

fn parse_operation(text: &str, resource_type: ResourceType) -> Result<Operation, Failure> {
    let known = Operation::from_title(text).filter(|known| resource_type.operations().contains(known));
    known.ok_or_else(|| {
        let valid: Vec<String> = resource_type.operations().iter().map(|valid| valid.title()).collect();
        failure!(
            "The resource type {resource_type} supports only the operations {}.",
            valid.join(", ")
        )
    })
}

fn explain_decision(
    acls: &Acls,
    subject: &Subject<'_>,
    operation: Operation,
    resource: (ResourceType, &str),
) -> String {
    // Evaluate with `allow.everyone.if.no.acl.found`, so that the result distinguishes a resource without ACLs from a
    // resource whose ACLs do not match.
    let authorizer = Authorizer::new("", true).unwrap_or_default();
    let rule = authorizer.decide(acls, subject, operation, resource);
    let reason = match (&rule, rule.acl()) {
        (_, Some(acl)) => {
            let (pattern, entry) = split_acl(acl);
            format!("by the ACL {entry} of {pattern}")
        }
        (Rule::DefaultAllow, _) => {
            "since the resource has no ACL, unless the brokers have allow.everyone.if.no.acl.found=true".to_owned()
        }
        _ => "since the resource has ACLs, but none that allows it".to_owned(),
    };
    let is_allowed = rule.allows() && !matches!(rule, Rule::DefaultAllow);
    let decision = if is_allowed { "Allowed" } else { "Denied" };
    let from = match subject.host {
        WILDCARD => String::new(),
        host => format!(" from {host}"),
    };
    let (kind, name) = resource;
    let exception = if is_allowed {
        ""
    } else {
        "\nThe brokers' super.users may do everything, whatever the ACLs say."
    };
    format!(
        "{decision}: {} {operation} on {kind} {name}{from}, {reason}.{exception}",
        subject.principal
    )
}

fn split_acl(acl: Acl) -> (Pattern, Entry) {
    let pattern = Pattern {
        resource_type: acl.resource_type,
        name: acl.resource_name,
        pattern_type: acl.pattern_type,
    };
    let entry = Entry {
        principal: acl.principal,
        host: acl.host,
        operation: acl.operation,
        permission_type: acl.permission_type,
    };
    (pattern, entry)
}

#[cfg(test)]
mod tests {
    use klamm_authorizer::{PatternType, PermissionType};

    use super::*;

    #[test]
    fn explanation_names_the_deciding_acl() {
        let mut acls = Acls::default();
        let acl = |name: &str, principal: &str, permission_type| Acl {
            resource_type: ResourceType::TOPIC,
            resource_name: name.to_owned(),
            pattern_type: PatternType::PREFIXED,
            principal: principal.to_owned(),
            host: "*".to_owned(),
            operation: Operation::WRITE,
            permission_type,
        };
        acls.insert(Uuid::from_u64_pair(0, 1), acl("or", "User:a", PermissionType::ALLOW));
        acls.insert(Uuid::from_u64_pair(0, 2), acl("orders", "User:*", PermissionType::DENY));
        let check = |name: &str, operation: Operation, host: &str, expected: &str| {
            let subject = Subject {
                principal: "User:a",
                host,
            };
            let explanation = explain_decision(&acls, &subject, operation, (ResourceType::TOPIC, name));
            assert_eq!(explanation.lines().next(), Some(expected));
            assert_eq!(explanation.contains("super.users"), explanation.starts_with("Denied"));
        };
        check(
            "orders-1",
            Operation::WRITE,
            "10.0.0.1",
            "Denied: User:a WRITE on TOPIC orders-1 from 10.0.0.1, by the ACL (principal=User:*, host=*, operation=WRITE, \
             permissionType=DENY) of ResourcePattern(resourceType=TOPIC, name=orders, patternType=PREFIXED).",
        );
        check(
            "orders-1",
            Operation::DESCRIBE,
            "*",
            "Allowed: User:a DESCRIBE on TOPIC orders-1, by the ACL (principal=User:a, host=*, operation=WRITE, \
             permissionType=ALLOW) of ResourcePattern(resourceType=TOPIC, name=or, patternType=PREFIXED).",
        );
        check(
            "or",
            Operation::READ,
            "*",
            "Denied: User:a READ on TOPIC or, since the resource has ACLs, but none that allows it.",
        );
        check(
            "x",
            Operation::READ,
            "*",
            "Denied: User:a READ on TOPIC x, since the resource has no ACL, unless the brokers have \
             allow.everyone.if.no.acl.found=true.",
        );
    }

    #[test]
    fn acls_for_specific_hosts_are_detected() {
        let mut acls = Acls::default();
        let acl = Acl {
            resource_type: ResourceType::TOPIC,
            resource_name: "orders".to_owned(),
            pattern_type: PatternType::LITERAL,
            principal: "User:a".to_owned(),
            host: "10.0.0.0/8".to_owned(),
            operation: Operation::WRITE,
            permission_type: PermissionType::DENY,
        };
        acls.insert(Uuid::from_u64_pair(0, 1), acl);
        for (principal, expected) in [("User:a", true), ("User:b", false)] {
            let subject = Subject { principal, host: "*" };
            let resource = (ResourceType::TOPIC, "orders");
            assert_eq!(depends_on_host(&acls, &subject, Operation::WRITE, resource), expected);
        }
    }
}
