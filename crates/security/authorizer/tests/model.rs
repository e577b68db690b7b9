//! Tests the ACL index against a model that scans all ACLs. After any sequence of insertions and removals, the index, the
//! model and an index rebuilt from the remaining ACLs must return the same result and rule for every check.

use klamm_authorizer::{
    Acl, AclFilter, Acls, Authorizer, Operation, PatternType, PermissionType, ResourceType, Subject, WILDCARD,
    WILDCARD_PRINCIPAL,
};
use klamm_types::Uuid;
use proptest::prelude::*;
use proptest::sample::select;

/// The resource names to test. The characters `ä` and `ã` share their first UTF-8 byte, and appear both at the start and at
/// the end of names.
const NAMES: &[&str] = &["a", "ab", "abc", "abä", "abã", "ä", "ãb", "b", "abcd", "*"];
const PRINCIPALS: &[&str] = &["User:a", "User:b", WILDCARD_PRINCIPAL, "Group:a"];
const HOSTS: &[&str] = &[
    "10.0.0.1",
    "10.0.0.2",
    WILDCARD,
    "10.0.0.0/30",
    "10.0.0.2/31",
    "::/0",
    "10.0.0.0/33",
];
const IPV6_CLIENT: &str = "0:0:0:0:0:0:0:1";
const OPERATIONS: &[Operation] = &[
    Operation::ALL,
    Operation::READ,
    Operation::DESCRIBE,
    Operation::DESCRIBE_CONFIGS,
    Operation::ALTER_CONFIGS,
];
const KINDS: &[ResourceType] = &[ResourceType::TOPIC, ResourceType::GROUP];

fn acl() -> impl Strategy<Value = Acl> {
    let pattern_types = vec![PatternType::LITERAL, PatternType::PREFIXED];
    let pattern = (select(KINDS), select(NAMES), select(pattern_types));
    // Generate few deny ACLs, because a single matching deny ACL overrides all other ACLs.
    let permission_type = prop_oneof![4 => Just(PermissionType::ALLOW), 1 => Just(PermissionType::DENY)];
    let entry = (select(PRINCIPALS), select(HOSTS), select(OPERATIONS), permission_type);
    (pattern, entry).prop_map(|(pattern, entry)| Acl {
        resource_type: pattern.0,
        resource_name: pattern.1.to_owned(),
        pattern_type: pattern.2,
        principal: entry.0.to_owned(),
        host: entry.1.to_owned(),
        operation: entry.2,
        permission_type: entry.3,
    })
}

/// Generates steps that each insert or remove the ACL of one ID.
fn steps() -> impl Strategy<Value = Vec<(u8, Option<Acl>)>> {
    prop::collection::vec((0u8..24, prop::option::weighted(0.7, acl())), 0..60)
}

fn id(number: u8) -> Uuid {
    Uuid::from_u64_pair(1, number.into())
}

fn is_implied(requested: Operation, allowed: Operation) -> bool {
    match requested {
        Operation::DESCRIBE => {
            [Operation::READ, Operation::WRITE, Operation::DELETE, Operation::ALTER].contains(&allowed)
        }
        Operation::DESCRIBE_CONFIGS => allowed == Operation::ALTER_CONFIGS,
        _ => false,
    }
}

fn matches_host(pattern: &str, client: &str) -> bool {
    match pattern {
        WILDCARD => true,
        "10.0.0.0/30" => client != IPV6_CLIENT,
        "10.0.0.2/31" => ["10.0.0.2", "10.0.0.3"].contains(&client),
        "::/0" => client == IPV6_CLIENT,
        _ => pattern == client,
    }
}

/// Scans every ACL in order. Returns `None` if the resource has no ACLs.
fn decide(
    acls: &[Acl],
    subject: &Subject<'_>,
    requested: Operation,
    kind: ResourceType,
    name: &str,
) -> Option<Option<Acl>> {
    let applies = |acl: &&Acl| {
        acl.resource_type == kind
            && match acl.pattern_type {
                PatternType::PREFIXED => name.starts_with(&acl.resource_name),
                _ => acl.resource_name == name || acl.resource_name == WILDCARD,
            }
    };
    let applicable: Vec<&Acl> = acls.iter().filter(applies).collect();
    let mut matching = applicable.iter().filter(|acl| {
        (acl.principal == subject.principal || acl.principal == WILDCARD_PRINCIPAL)
            && matches_host(&acl.host, subject.host)
            && (acl.operation == requested
                || acl.operation == Operation::ALL
                || acl.permission_type == PermissionType::ALLOW && is_implied(requested, acl.operation))
    });
    let denied = matching.clone().find(|acl| acl.permission_type == PermissionType::DENY);
    let decided = denied.or_else(|| matching.next_back());
    (!applicable.is_empty()).then(|| decided.map(|acl| (*acl).clone()))
}

/// Returns whether any resource name is allowed, by trying the names in the ACLs and extensions of them.
fn allows_any(acls: &[Acl], subject: &Subject<'_>, requested: Operation, kind: ResourceType) -> bool {
    let exact: Vec<Acl> = acls
        .iter()
        .filter(|acl| acl.operation == requested || acl.operation == Operation::ALL)
        .cloned()
        .collect();
    let placeholder = decide(acls, subject, requested, kind, "hardcode").flatten();
    let is_allowed = |name: &str| {
        let decided = decide(&exact, subject, requested, kind, name).flatten();
        decided.is_some_and(|acl| acl.permission_type == PermissionType::ALLOW)
    };
    let names = exact.iter().map(|acl| match acl.pattern_type {
        PatternType::PREFIXED => format!("{}-", acl.resource_name),
        _ => acl.resource_name.clone(),
    });
    placeholder.is_some_and(|acl| acl.permission_type == PermissionType::ALLOW)
        || names.chain(["-".to_owned()]).any(|name| is_allowed(&name))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn the_index_agrees_with_a_linear_scan(steps in steps()) {
        let mut acls = Acls::default();
        let mut model = std::collections::BTreeMap::new();
        for (number, acl) in steps {
            match acl {
                Some(acl) => {
                    model.insert(number, acl.clone());
                    acls.insert(id(number), acl);
                }
                None => prop_assert_eq!(acls.remove(id(number)).map(|acl| Acl::clone(&acl)), model.remove(&number)),
            }
        }
        let mut rebuilt = Acls::default();
        for (id, acl) in acls.iter() {
            rebuilt.insert(id, acl.clone());
        }
        prop_assert_eq!(&rebuilt, &acls);
        let mut listed: Vec<Acl> = model.into_values().collect();
        listed.sort();
        listed.dedup();
        prop_assert_eq!(acls.in_order().cloned().collect::<Vec<_>>(), listed.clone());
        for acl in &listed {
            let (name, principal) = (Some(acl.resource_name.clone()), Some(acl.principal.clone()));
            for (resource_name, principal) in [(name.clone(), None), (None, principal.clone()), (name, principal)] {
                for pattern_type in [PatternType::ANY, PatternType::MATCH, acl.pattern_type] {
                    let (resource_name, principal) = (resource_name.clone(), principal.clone());
                    let filter = AclFilter { resource_name, principal, pattern_type, ..AclFilter::ANY };
                    let scanned: Vec<_> = acls.iter().filter(|(_, acl)| filter.matches(acl)).collect();
                    prop_assert_eq!(acls.matching(&filter), scanned);
                }
            }
        }

        let strict = Authorizer::default();
        let lenient = Authorizer::new("", true).unwrap();
        for (principal, host) in [("User:a", "10.0.0.1"), ("User:c", "10.0.0.2"), ("Group:a", "10.0.0.3"), ("User:b", IPV6_CLIENT)] {
            let subject = Subject { principal, host };
            for (kind, operation) in KINDS.iter().flat_map(|kind| OPERATIONS.iter().map(|operation| (*kind, *operation))) {
                for name in NAMES.iter().copied().chain(["abcde", "abäz", "z"]) {
                    let expected = decide(&listed, &subject, operation, kind, name);
                    let rule = strict.decide(&acls, &subject, operation, (kind, name));
                    prop_assert_eq!(rule.acl(), expected.clone().flatten(), "{} {}", principal, name);
                    let is_allowed = rule.acl().is_some_and(|acl| acl.permission_type == PermissionType::ALLOW);
                    prop_assert_eq!(rule.allows(), is_allowed);
                    let rule = is_authorized(&lenient, &rebuilt, &subject, operation, (kind, name));
                    prop_assert_eq!(rule, is_allowed || expected.is_none());
                }
                let expected = allows_any(&listed, &subject, operation, kind);
                prop_assert_eq!(strict.allows_any(&acls, &subject, operation, kind), expected, "{} {}", principal, operation);
            }
        }
    }
}

fn is_authorized(
    authorizer: &Authorizer,
    acls: &Acls,
    subject: &Subject<'_>,
    operation: Operation,
    resource: (ResourceType, &str),
) -> bool {
    authorizer.decide(acls, subject, operation, resource).allows()
}
