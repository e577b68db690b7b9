//! `klamm acl`: lists, creates and deletes ACLs, and explains their decisions.

use std::collections::BTreeSet;

use klamm_authorizer::{
    Acl, AclFilter, CLUSTER_NAME, Operation, PatternType, PermissionType, ResourceType, WILDCARD, check_principal,
    java_host_address,
};
use klamm_client::acl_requests::ACLS_PER_REQUEST_MAX;
use klamm_client::{Admin, EndpointKind};

use super::output::{Columns, Output, format_table};
use super::session::explain_change;
use super::{Actions, Session};
use crate::acls::explain::{self, ExplainArgs};
use crate::acls::to_json;
use crate::connection::ConnectionArgs;
use crate::failure::{Failure, Outcome, bail};
use crate::terminal::Terminal;

#[derive(clap::Subcommand)]
pub(super) enum Action {
    /// List ACLs; a resource also selects the prefixes and wildcards that cover it
    #[command(aliases = ["ls", "describe"])]
    List(Selection),
    /// Allow or deny operations on resources
    #[command(mut_arg("user", |user| user.required(true)))]
    Create(Selection),
    /// Delete a user's ACLs, or only those with exactly these resources and operations
    #[command(alias = "rm", mut_arg("user", |user| user.required(true)))]
    Delete {
        #[command(flatten)]
        selection: Selection,
        /// Do not prompt for a confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Show which ACL allows or denies an operation
    Explain(ExplainArgs),
}

#[derive(clap::Args)]
pub(super) struct Selection {
    /// A user name, or a principal with its type, such as User:alice
    #[arg(value_name = "USER")]
    user: Option<String>,
    /// A topic, a prefix such as 'orders.*', or '*'; can be repeated
    #[arg(short, long, value_name = "TOPIC")]
    topic: Vec<String>,
    /// A group, a prefix or '*'; can be repeated
    #[arg(short, long, value_name = "GROUP")]
    group: Vec<String>,
    /// A transactional ID, a prefix or '*'; can be repeated
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// The cluster itself
    #[arg(long)]
    cluster: bool,
    /// The allowed operations, such as read,write or all
    #[arg(long, value_name = "OPERATIONS", value_delimiter = ',', value_parser = parse_operation)]
    allow: Vec<Operation>,
    /// The denied operations
    #[arg(long, value_name = "OPERATIONS", value_delimiter = ',', value_parser = parse_operation)]
    deny: Vec<Operation>,
    /// The client's IP address, or a range such as 10.0.0.0/8 [default: any]
    #[arg(long)]
    host: Option<String>,
}

/// Opens a session with the brokers, or with the controllers of `--bootstrap-controller`.
pub(super) fn open_session(
    action: &Action,
    connection: &ConnectionArgs,
    terminal: &Terminal<'_>,
) -> Result<Session, Failure> {
    let Action::Explain(ExplainArgs {
        bootstrap_controller: Some(controllers),
        ..
    }) = action
    else {
        return Session::open(connection, terminal);
    };
    let connection = ConnectionArgs {
        bootstrap_server: Some(controllers.clone()),
        ..connection.clone()
    };
    Session::for_endpoints(connection.resolve(terminal)?, EndpointKind::Controllers, terminal)
}

pub(super) async fn run(args: &Actions<Action>, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    let admin = &session.admin;
    let output = &mut Output::new(terminal, args.json);
    let to_items = |acls: &[Acl]| Vec::from_iter(acls.iter().map(to_json));
    match &args.action {
        Action::List(selection) => output.print_table("acls", COLUMNS, &to_items(&selection.find(admin, true).await?)),
        Action::Create(selection) => {
            let acls = selection.build()?;
            session.name_cluster(output.terminal).await?;
            admin.create_acls(&acls).await.map_err(explain_change)?;
            output.print_table("acls", COLUMNS, &to_items(&acls))
        }
        Action::Delete { selection, yes } => {
            let acls = selection.find(admin, false).await?;
            if acls.is_empty() {
                bail!("No ACL matches exactly. `klamm acl list` shows the existing ACLs.");
            }
            let items = to_items(&acls);
            if !output.is_json {
                output.terminal.print_checked(format_table(COLUMNS, &items))?;
            }
            let count = if acls.len() == 1 {
                "1 ACL".to_owned()
            } else {
                format!("{} ACLs", acls.len())
            };
            session
                .confirm(&format!("Delete {count}?"), *yes, output.terminal)
                .await?;
            for chunk in acls.chunks(ACLS_PER_REQUEST_MAX) {
                admin
                    .delete_acls(chunk.iter().map(exact_filter).collect())
                    .await
                    .map_err(explain_change)?;
            }
            output.print("acls", &items, &[format!("Deleted {count}.\n")])
        }
        Action::Explain(_) if args.json => bail!("`klamm acl explain` has no JSON output. Omit --json."),
        Action::Explain(question) => explain::run(question, admin, output.terminal).await,
    }
}

impl Selection {
    fn principal(&self) -> Option<String> {
        self.user.as_ref().map(|user| {
            if user.contains(':') {
                user.clone()
            } else {
                format!("User:{user}")
            }
        })
    }

    /// Returns the host in the form that brokers of every version match, in which IPv6 addresses are not abbreviated.
    fn canonical_host(&self) -> Result<String, Failure> {
        let host = self.host.as_deref().unwrap_or(WILDCARD);
        match host.parse() {
            Ok(address) => Ok(java_host_address(address)),
            // The broker validates a range.
            Err(_) if host == WILDCARD || host.contains('/') => Ok(host.to_owned()),
            Err(_) => bail!("{host:?} cannot match any client. Use an IP address, or a range such as 10.0.0.0/8."),
        }
    }

    fn resources(&self) -> Vec<(ResourceType, &str, PatternType)> {
        let mut resources = Vec::from_iter(self.cluster.then_some((
            ResourceType::CLUSTER,
            CLUSTER_NAME,
            PatternType::LITERAL,
        )));
        for (resource_type, names) in [
            (ResourceType::TOPIC, &self.topic),
            (ResourceType::GROUP, &self.group),
            (ResourceType::TRANSACTIONAL_ID, &self.transactional_id),
        ] {
            resources.extend(names.iter().map(|name| match name.strip_suffix(WILDCARD) {
                None | Some("") => (resource_type, name.as_str(), PatternType::LITERAL),
                Some(prefix) => (resource_type, prefix, PatternType::PREFIXED),
            }));
        }
        resources
    }

    fn permissions(&self) -> Vec<(PermissionType, Operation)> {
        let allowed = self.allow.iter().map(|operation| (PermissionType::ALLOW, *operation));
        allowed
            .chain(self.deny.iter().map(|operation| (PermissionType::DENY, *operation)))
            .collect()
    }

    /// Combines each resource with the operations that its type has. No resource or operation may remain unused.
    fn build(&self) -> Result<Vec<Acl>, Failure> {
        let mut permissions = self.permissions();
        if permissions.is_empty() || self.resources().is_empty() {
            bail!("Specify a resource and operations, such as --topic orders --allow read,write.");
        }
        let principal = self.principal().unwrap_or_default();
        check_principal(&principal).map_err(Failure::Message)?;
        let host = self.canonical_host()?;
        let mut acls = BTreeSet::new();
        for (resource_type, name, pattern_type) in self.resources() {
            let is_wildcard = name == WILDCARD && pattern_type == PatternType::LITERAL;
            if name.is_empty()
                || (!is_wildcard && name.contains(['*', ',']))
                || (resource_type == ResourceType::TOPIC && name.contains(' '))
            {
                bail!(
                    "{name:?} is not one name or prefix. Repeat the option for each name, and use * only at the end."
                );
            }
            let supported = resource_type.operations();
            let mut applicable = permissions.clone();
            applicable.retain(|(_, operation)| *operation == Operation::ALL || supported.contains(operation));
            if applicable.is_empty() {
                bail!(
                    "A {} resource has only these operations: {}.",
                    resource_type.title(),
                    format_operations(supported)
                );
            }
            acls.extend(applicable.into_iter().map(|(permission_type, operation)| Acl {
                resource_type,
                resource_name: name.to_owned(),
                pattern_type,
                principal: principal.clone(),
                host: host.clone(),
                operation,
                permission_type,
            }));
        }
        permissions.retain(|(_, operation)| acls.iter().all(|acl| acl.operation != *operation));
        if let Some((_, operation)) = permissions.first() {
            bail!(
                "None of the resources has the operation {}. Omit it, or add its resource.",
                format_operations(&[*operation])
            );
        }
        Ok(Vec::from_iter(acls))
    }

    async fn find(&self, admin: &Admin, includes_covering: bool) -> Result<Vec<Acl>, Failure> {
        let resources =
            Vec::from_iter(
                self.resources()
                    .into_iter()
                    .map(|(resource_type, name, pattern_type)| AclFilter {
                        resource_type,
                        resource_name: Some(name.to_owned()),
                        pattern_type: if includes_covering {
                            PatternType::MATCH
                        } else {
                            pattern_type
                        },
                        ..AclFilter::ANY
                    }),
            );
        let permissions = self.permissions();
        let filter = AclFilter {
            principal: self.principal(),
            ..AclFilter::ANY
        };
        let mut acls = Vec::from_iter(admin.describe_acls(&filter).await?);
        if let Some(given) = &self.host {
            // Other tools store any text as the host.
            let canonical = self.canonical_host().ok();
            acls.retain(|acl| acl.host == *given || canonical.as_ref() == Some(&acl.host));
        }
        acls.retain(|acl| resources.is_empty() || resources.iter().any(|resource| resource.matches(acl)));
        acls.retain(|acl| permissions.is_empty() || permissions.contains(&(acl.permission_type, acl.operation)));
        Ok(acls)
    }
}

fn exact_filter(acl: &Acl) -> AclFilter {
    AclFilter {
        resource_type: acl.resource_type,
        resource_name: Some(acl.resource_name.clone()),
        pattern_type: acl.pattern_type,
        principal: Some(acl.principal.clone()),
        host: Some(acl.host.clone()),
        operation: acl.operation,
        permission_type: acl.permission_type,
    }
}

fn parse_operation(text: &str) -> Result<Operation, String> {
    let valid = Vec::from_iter(
        Operation::ALL_NAMED
            .iter()
            .copied()
            .filter(|operation| *operation != Operation::ANY),
    );
    let operation =
        Operation::from_title(&text.replace(['-', '_', ' '], "")).filter(|operation| valid.contains(operation));
    operation.ok_or_else(|| format!("expected some of {}", format_operations(&valid)))
}

fn format_operations(operations: &[Operation]) -> String {
    Vec::from_iter(operations.iter().map(|operation| operation.name()))
        .join(", ")
        .to_lowercase()
        .replace('_', "-")
}

pub(super) const COLUMNS: Columns<'_> = &[
    ("PRINCIPAL", "principal"),
    ("PERMISSION", "permissionType"),
    ("OPERATION", "operation"),
    ("RESOURCE", "resourceType"),
    ("NAME", "resourceName"),
    ("PATTERN", "patternType"),
    ("HOST", "host"),
];
pub(super) const EXAMPLES: &str = "Examples:
  klamm acl create alice --topic orders --allow read,write
  klamm acl create alice --group 'billing-*' --allow read
  klamm acl list --topic orders
  klamm acl explain --principal User:alice --operation Read --topic orders

Kafka's options work too; see klamm acls --help.";
