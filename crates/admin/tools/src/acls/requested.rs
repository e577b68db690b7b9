//! Derives the ACLs that a command line specifies.

use std::collections::BTreeSet;

use klamm_authorizer::{CLUSTER_NAME, Operation, PatternType, PermissionType, ResourceType, WILDCARD};

use super::{AclsByPattern, Entry, Pattern};
use crate::failure::{Failure, bail_usage, failure};
use crate::options::Options;

pub(super) fn acls_to_add(options: &Options) -> Result<AclsByPattern, Failure> {
    let pattern_type = parse_pattern_type(options)?;
    if ![PatternType::LITERAL, PatternType::PREFIXED].contains(&pattern_type) {
        bail_usage!("A '--resource-pattern-type' value of '{pattern_type}' is not valid when adding acls.");
    }
    let requested = acls_to_remove(options)?;
    if !requested.values().any(BTreeSet::is_empty) {
        Ok(requested)
    } else {
        Err(Failure::usage(
            "You must specify one of: --allow-principal, --deny-principal when trying to add ACLs.",
        ))
    }
}

/// Returns the ACLs to remove. If a resource pattern has no entries, all ACLs of that pattern are removed.
pub(super) fn acls_to_remove(options: &Options) -> Result<AclsByPattern, Failure> {
    let patterns = parse_patterns(options)?;
    if patterns.is_empty() {
        bail_usage!(
            "You must provide at least one resource: --topic <topic> or --cluster or --group <group> or \
                 --delegation-token <Delegation Token ID>"
        );
    }
    let mut requested = AclsByPattern::new();
    let mut add = |kinds: &[ResourceType], operations: &[Operation]| {
        let entries = build_entries(options, operations)?;
        for pattern in patterns.iter().filter(|pattern| kinds.contains(&pattern.resource_type)) {
            requested
                .entry(pattern.clone())
                .or_default()
                .extend(entries.iter().cloned());
        }
        Ok::<(), Failure>(())
    };
    if !options.has("producer") && !options.has("consumer") {
        add(ResourceType::ALL_NAMED, &parse_operations(options))?;
    }
    if options.has("producer") {
        let write = [Operation::WRITE, Operation::DESCRIBE, Operation::CREATE];
        add(&[ResourceType::TOPIC], &write)?;
        add(&[ResourceType::TRANSACTIONAL_ID], &write[..2])?;
    }
    if options.has("idempotent") {
        add(&[ResourceType::CLUSTER], &[Operation::IDEMPOTENT_WRITE])?;
    }
    if options.has("consumer") {
        let read = [Operation::READ, Operation::DESCRIBE];
        add(&[ResourceType::TOPIC], &read)?;
        add(&[ResourceType::GROUP], &read[..1])?;
    }
    check_operations(&requested)?;
    Ok(requested)
}

/// Returns the resource patterns that the options name.
pub(super) fn parse_patterns(options: &Options) -> Result<BTreeSet<Pattern>, Failure> {
    let pattern_type = parse_pattern_type(options)?;
    let mut patterns = BTreeSet::new();
    for (option, resource_type) in RESOURCE_OPTIONS {
        patterns.extend(options.values(option).map(|name| Pattern {
            resource_type: *resource_type,
            name: name.trim().to_owned(),
            pattern_type,
        }));
    }
    if pattern_type == PatternType::LITERAL && (options.has("cluster") || options.has("idempotent")) {
        patterns.insert(Pattern {
            resource_type: ResourceType::CLUSTER,
            name: CLUSTER_NAME.to_owned(),
            pattern_type,
        });
    }
    Ok(patterns)
}

pub(super) fn parse_principals(options: &Options, option: &str) -> Result<BTreeSet<String>, Failure> {
    let checked = options.values(option).map(|text| parse_principal(text.trim()));
    checked.collect()
}

pub(super) fn parse_principal(text: &str) -> Result<String, Failure> {
    if text.contains(':') {
        Ok(text.to_owned())
    } else {
        Err(failure!(
            "expected a string in format principalType:principalName but got {text}"
        ))
    }
}

fn parse_pattern_type(options: &Options) -> Result<PatternType, Failure> {
    let Some(text) = options.value("resource-pattern-type")? else {
        return Ok(PatternType::LITERAL);
    };
    PatternType::from_title(text)
        .ok_or_else(|| failure!("Cannot parse argument '{text}' of option resource-pattern-type"))
}

/// Returns the requested operations. An unknown operation is rejected later, with a message that lists the valid
/// operations.
fn parse_operations(options: &Options) -> Vec<Operation> {
    let given = options.values("operation");
    let given: Vec<Operation> = given
        .map(|text| Operation::from_title(text.trim()).unwrap_or(Operation(0)))
        .collect();
    if given.is_empty() { vec![Operation::ALL] } else { given }
}

fn build_entries(options: &Options, operations: &[Operation]) -> Result<BTreeSet<Entry>, Failure> {
    let mut entries = BTreeSet::new();
    for (principals_option, hosts_option, permission_type) in [
        ("allow-principal", "allow-host", PermissionType::ALLOW),
        ("deny-principal", "deny-host", PermissionType::DENY),
    ] {
        let mut hosts: Vec<&str> = options.values(hosts_option).map(str::trim).collect();
        if hosts.is_empty() {
            hosts.push(WILDCARD);
        }
        for principal in parse_principals(options, principals_option)? {
            let pairs = operations
                .iter()
                .flat_map(|operation| hosts.iter().map(|host| (*operation, *host)));
            entries.extend(pairs.map(|(operation, host)| Entry {
                principal: principal.clone(),
                host: host.to_owned(),
                operation,
                permission_type,
            }));
        }
    }
    Ok(entries)
}

fn check_operations(requested: &AclsByPattern) -> Result<(), Failure> {
    for (pattern, entries) in requested {
        let valid: Vec<Operation> = [Operation::ALL]
            .iter()
            .chain(pattern.resource_type.operations())
            .copied()
            .collect();
        if entries.iter().any(|entry| !valid.contains(&entry.operation)) {
            let valid: Vec<&str> = valid.iter().map(|operation| operation.name()).collect();
            bail_usage!(
                "ResourceType {} only supports operations [{}]",
                pattern.resource_type,
                valid.join(", ")
            );
        }
    }
    Ok(())
}

/// Options that take names of resources.
const RESOURCE_OPTIONS: &[(&str, ResourceType)] = &[
    ("topic", ResourceType::TOPIC),
    ("group", ResourceType::GROUP),
    ("transactional-id", ResourceType::TRANSACTIONAL_ID),
    ("delegation-token", ResourceType::DELEGATION_TOKEN),
    ("user-principal", ResourceType::USER),
];
