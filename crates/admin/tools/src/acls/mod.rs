//! `kafka-acls`: adds, removes and lists ACLs. The module [`explain`] implements the verb `klamm acl explain`.
//!
//! Kafka's tool prints resources and entries in an order that varies between runs. Klamm's tool sorts them.

pub(crate) mod explain;
mod options;
mod requested;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use klamm_authorizer::{Acl, AclFilter, Operation, PatternType, PermissionType, ResourceType};
use klamm_client::{Admin, ClientError};
use serde_json::{Value, json};

use crate::admin;
use crate::failure::{Failure, Outcome};
use crate::json_output;
use crate::options::Options;
use crate::terminal::Terminal;
use crate::{java, properties};

pub(crate) use self::options::OPTIONS;

/// A resource pattern, or a filter that can match several patterns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Pattern {
    resource_type: ResourceType,
    name: String,
    pattern_type: PatternType,
}

/// An access control entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    principal: String,
    host: String,
    operation: Operation,
    permission_type: PermissionType,
}

type AclsByPattern = BTreeMap<Pattern, BTreeSet<Entry>>;

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse_with_usage_errors(OPTIONS, args)?;
    options.handle_help_and_version("This tool helps to manage acls on kafka.", terminal)?;
    options::check(&options)?;
    if json_output::is_requested(&options, &["list"])? {
        return execute(&options, terminal).await;
    }
    let outcome = execute(&options, terminal).await;
    // Like Kafka's tool, print the error to standard output with the exception name.
    let message = match outcome {
        Err(Failure::Message(text)) => text,
        Err(Failure::Client(error)) => java::format_exception(&error),
        other => return other,
    };
    terminal.line(format!("Error while executing ACL command: {message}"))?;
    Err(Failure::Reported)
}

async fn execute(options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let admin = connect(options, terminal)?;
    if options.has("add") {
        add(&admin, options, terminal).await
    } else if options.has("remove") {
        remove(&admin, options, terminal).await
    } else {
        list(&admin, options, terminal).await
    }
}

fn connect(options: &Options, terminal: &Terminal<'_>) -> Result<Admin, Failure> {
    let properties = properties::from_option(options, "command-config", terminal)?;
    admin::connect_with_options(terminal, options, &properties)
}

async fn add(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    for (pattern, entries) in requested::acls_to_add(options)? {
        let existing = describe(admin, &pattern.filter()).await?;
        let existing = existing.get(&pattern).cloned().unwrap_or_default();
        for entry in entries.intersection(&existing) {
            terminal.line(format!("Acl (pattern={pattern}, entry={entry}) already exists."))?;
        }
        let new: Vec<&Entry> = entries.difference(&existing).collect();
        if !new.is_empty() {
            terminal.line(format!(
                "Adding ACLs for resource `{pattern}`: \n {}\n",
                format_entries(new.iter())
            ))?;
            let acls: Vec<Acl> = new.into_iter().map(|entry| entry.clone().acl(&pattern)).collect();
            admin.create_acls(&acls).await?;
        }
    }
    Ok(())
}

async fn remove(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    for (pattern, entries) in requested::acls_to_remove(options)? {
        let question = if entries.is_empty() {
            format!("Are you sure you want to delete all ACLs for resource filter `{pattern}`? (y/n)")
        } else {
            format!(
                "Are you sure you want to remove ACLs: \n {}\n from resource filter `{pattern}`? (y/n)",
                format_entries(entries.iter())
            )
        };
        if !options.has("force") && !is_confirmed(&question, terminal)? {
            continue;
        }
        let filters = if entries.is_empty() {
            vec![pattern.filter()]
        } else {
            entries.iter().map(|entry| entry.filter(&pattern)).collect()
        };
        admin.delete_acls(filters).await?;
    }
    Ok(())
}

fn is_confirmed(question: &str, terminal: &mut Terminal<'_>) -> Result<bool, Failure> {
    terminal.line(question)?;
    terminal.out.flush()?;
    let mut answer = String::new();
    terminal.input.read_line(&mut answer)?;
    Ok(answer.trim_end().eq_ignore_ascii_case("y"))
}

async fn list(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let patterns = requested::parse_patterns(options)?;
    let principals = requested::parse_principals(options, "principal")?;
    let mut found = AclsByPattern::new();
    if patterns.is_empty() {
        found = describe(admin, &AclFilter::ANY).await?;
    }
    for pattern in &patterns {
        for (pattern, entries) in describe(admin, &pattern.filter()).await? {
            found.entry(pattern).or_default().extend(entries);
        }
    }
    if options.has("json") {
        let is_included = |entry: &Entry| principals.is_empty() || principals.contains(&entry.principal);
        return print_json(&found, is_included, terminal);
    }
    if principals.is_empty() {
        return print_acls(&found, |_| true, terminal);
    }
    for principal in principals {
        terminal.line(format!("ACLs for principal `{principal}`"))?;
        print_acls(&found, |entry| entry.principal == principal, terminal)?;
    }
    Ok(())
}

fn print_json(acls: &AclsByPattern, is_included: impl Fn(&Entry) -> bool, terminal: &mut Terminal<'_>) -> Outcome {
    let acls = acls
        .iter()
        .flat_map(|(pattern, entries)| entries.iter().map(move |entry| (pattern, entry)));
    let acls = acls
        .filter(|(_, entry)| is_included(entry))
        .map(|(pattern, entry)| to_json(&entry.clone().acl(pattern)));
    json_output::print_list("acls", acls, terminal)
}

pub(crate) fn to_json(acl: &Acl) -> Value {
    json!({
        "resourceType": acl.resource_type.to_string(),
        "resourceName": acl.resource_name,
        "patternType": acl.pattern_type.to_string(),
        "principal": acl.principal,
        "host": acl.host,
        "operation": acl.operation.to_string(),
        "permissionType": acl.permission_type.to_string(),
    })
}

fn print_acls(acls: &AclsByPattern, is_included: impl Fn(&Entry) -> bool, terminal: &mut Terminal<'_>) -> Outcome {
    for (pattern, entries) in acls {
        let entries: Vec<&Entry> = entries.iter().filter(|entry| is_included(entry)).collect();
        if !entries.is_empty() {
            terminal.line(format!(
                "Current ACLs for resource `{pattern}`:\n{}\n",
                format_entries(entries)
            ))?;
        }
    }
    Ok(())
}

fn format_entries(entries: impl IntoIterator<Item = impl fmt::Display>) -> String {
    let lines: Vec<String> = entries.into_iter().map(|entry| format!("\t{entry}")).collect();
    lines.join("\n")
}

async fn describe(admin: &Admin, filter: &AclFilter) -> Result<AclsByPattern, ClientError> {
    let mut found = AclsByPattern::new();
    for acl in admin.describe_acls(filter).await? {
        let pattern = Pattern {
            resource_type: acl.resource_type,
            name: acl.resource_name,
            pattern_type: acl.pattern_type,
        };
        found.entry(pattern).or_default().insert(Entry {
            principal: acl.principal,
            host: acl.host,
            operation: acl.operation,
            permission_type: acl.permission_type,
        });
    }
    Ok(found)
}

impl Pattern {
    fn filter(&self) -> AclFilter {
        AclFilter {
            resource_type: self.resource_type,
            resource_name: Some(self.name.clone()),
            pattern_type: self.pattern_type,
            ..AclFilter::ANY
        }
    }
}

impl Entry {
    fn filter(&self, pattern: &Pattern) -> AclFilter {
        AclFilter {
            principal: Some(self.principal.clone()),
            host: Some(self.host.clone()),
            operation: self.operation,
            permission_type: self.permission_type,
            ..pattern.filter()
        }
    }

    fn acl(self, pattern: &Pattern) -> Acl {
        Acl {
            resource_type: pattern.resource_type,
            resource_name: pattern.name.clone(),
            pattern_type: pattern.pattern_type,
            principal: self.principal,
            host: self.host,
            operation: self.operation,
            permission_type: self.permission_type,
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            resource_type,
            name,
            pattern_type,
        } = self;
        write!(
            f,
            "ResourcePattern(resourceType={resource_type}, name={name}, patternType={pattern_type})"
        )
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            principal,
            host,
            operation,
            permission_type,
        } = self;
        write!(
            f,
            "(principal={principal}, host={host}, operation={operation}, permissionType={permission_type})"
        )
    }
}
