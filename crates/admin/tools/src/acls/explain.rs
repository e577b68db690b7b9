//! `acls explain`: shows which ACL allows or denies an operation for a principal. It fetches the cluster's ACLs and
//! evaluates them as a broker does. Clients cannot see the brokers' static configuration, so the output mentions any static
//! setting that could change the result.

use klamm_authorizer::{
    Acl, AclFilter, Acls, Authorizer, CLUSTER_NAME, Operation, ResourceType, Rule, Subject, WILDCARD,
};
use klamm_types::Uuid;

use super::requested::{RESOURCE_OPTIONS, parse_principal};
use super::{Entry, Pattern, connect, describe};
use crate::failure::{Failure, Outcome, bail_usage};
use crate::options::{Opt, Options, flag, optional_text, text};
use crate::terminal::Terminal;

pub(super) const OPTIONS: &[Opt] = &[
    text("bootstrap-server", "server to connect to", "The brokers to connect to."),
    text(
        "bootstrap-controller",
        "controller to connect to",
        "The controllers to connect to, instead of brokers.",
    ),
    optional_text("command-config", "A properties file for the admin client."),
    text(
        "principal",
        "principal",
        "REQUIRED: The principal to check, as User:name.",
    ),
    text(
        "operation",
        "operation",
        "REQUIRED: The operation to check, such as Write.",
    ),
    text(
        "host",
        "address",
        "The client's IP address. Without it, ACLs for specific hosts or ranges are ignored.",
    ),
    text("topic", "topic", "The topic to check."),
    text("group", "group", "The group to check."),
    text("transactional-id", "transactional-id", "The transactional ID to check."),
    text("delegation-token", "delegation-token", "The delegation token to check."),
    text("user-principal", "user-principal", "The user resource to check."),
    flag("cluster", "Check the cluster resource."),
];

pub(super) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse_own(OPTIONS, args)?;
    options.handle_help_and_version("Shows which ACL allows or denies an operation.", terminal)?;
    options.require(&["principal", "operation"])?;
    if options.has("bootstrap-server") == options.has("bootstrap-controller") {
        bail_usage!("One of --bootstrap-server or --bootstrap-controller must be specified");
    }
    let principal = parse_principal(options.value("principal")?.unwrap_or_default())?;
    let (resource_type, name) = parse_resource(&options)?;
    let operation = options.value("operation")?.unwrap_or_default();
    let known = Operation::from_title(operation).filter(|known| resource_type.operations().contains(known));
    let operation = known.ok_or_else(|| {
        let valid: Vec<&str> = resource_type.operations().iter().map(|valid| valid.name()).collect();
        Failure::usage(format!(
            "the resource type {resource_type} only supports operations [{}]",
            valid.join(", ")
        ))
    })?;
    let admin = connect(&options, terminal)?;
    let type_filter = AclFilter {
        resource_type,
        ..AclFilter::ANY
    };
    let mut acls = Acls::default();
    for (pattern, entries) in describe(&admin, &type_filter).await? {
        for entry in entries {
            acls.insert(Uuid::from_u64_pair(0, acls.len() as u64), entry.acl(&pattern));
        }
    }
    let host = options.value("host")?.unwrap_or(WILDCARD);
    let host = host
        .parse()
        .map_or_else(|_| host.to_owned(), klamm_authorizer::java_host_address);
    let subject = Subject {
        principal: &principal,
        host: &host,
    };
    terminal.line(explain_decision(&acls, &subject, operation, (resource_type, name)))?;
    if !options.has("host") && depends_on_host(&acls, &subject, operation, (resource_type, name)) {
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

/// Returns the single resource that the options name.
fn parse_resource(options: &Options) -> Result<(ResourceType, &str), Failure> {
    let named = RESOURCE_OPTIONS.iter().flat_map(|(option, resource_type)| {
        let names = options.values(option);
        names.map(|name| (*resource_type, name))
    });
    let cluster = options.has("cluster").then_some((ResourceType::CLUSTER, CLUSTER_NAME));
    let mut all = named.chain(cluster);
    match (all.next(), all.next()) {
        (Some(resource), None) => Ok(resource),
        _ => Err(Failure::usage(
            "Exactly one resource must be given: --topic, --group, --transactional-id, --delegation-token, --user-principal or \
             --cluster",
        )),
    }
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
