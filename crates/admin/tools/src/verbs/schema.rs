//! `klamm schema`: lists, registers, checks and deletes the schemas in a registry.

use klamm_registry::code::{SUBJECT_SOFT_DELETED, VERSION_SOFT_DELETED};
use klamm_registry_client::{ErrorKind, Reference, RegisteredSchema, RegistryClient, URL_KEY};
use serde_json::{Value, json};

use super::output::{Columns, Output, format_fields, format_section};
use super::{Actions, Session};
use crate::failure::{Failure, Outcome, bail, failure};
use crate::schema_registry::detect_file_type;
use crate::terminal::{Terminal, printable};
use crate::{lists, suggestion, text_file};

#[derive(clap::Subcommand)]
pub(super) enum Action {
    /// List the subjects
    #[command(alias = "ls")]
    List,
    /// Show a schema, and the versions of its subject
    #[command(alias = "get")]
    Describe {
        subject: String,
        /// The version [default: the latest]
        #[arg(long)]
        version: Option<i32>,
    },
    /// Register a schema as the next version of a subject
    Create(SchemaFile),
    /// Check a schema against a subject; exits with 2 if it is incompatible
    #[command(alias = "check-compatibility")]
    Check(SchemaFile),
    /// Set the compatibility level of a subject
    Alter {
        subject: String,
        #[arg(long, value_name = "LEVEL", ignore_case = true, value_parser = LEVELS)]
        compatibility: String,
    },
    /// Delete a subject or one version; existing records stay readable
    #[command(alias = "rm")]
    Delete(DeleteArgs),
}

#[derive(clap::Args)]
pub(super) struct SchemaFile {
    /// The subject, usually TOPIC-value or TOPIC-key
    subject: String,
    /// A .avsc, .proto or .json file
    file: String,
    /// The format [default: by the file's extension]
    #[arg(long = "type", value_name = "TYPE", ignore_case = true, value_parser = ["avro", "protobuf", "json"])]
    schema_type: Option<String>,
    /// A schema that this one imports; can be repeated
    #[arg(long, value_name = "NAME=SUBJECT:VERSION", value_parser = parse_reference)]
    reference: Vec<Reference>,
}

#[derive(clap::Args)]
pub(super) struct DeleteArgs {
    subject: String,
    /// Delete only this version
    #[arg(long, value_parser = clap::value_parser!(i32).range(1..))]
    version: Option<i32>,
    /// Also remove the schemas, so that records that use them cannot be decoded
    #[arg(long)]
    permanent: bool,
    /// Do not prompt for a confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn run(args: &Actions<Action>, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    let registry = &session.registry().await?;
    let output = &mut Output::new(terminal, args.json);
    match &args.action {
        Action::List => {
            let items = registry
                .subjects()
                .await?
                .into_iter()
                .map(|subject| json!({"subject": subject}));
            output.print_table("schemas", &[("SUBJECT", "subject")], &Vec::from_iter(items))
        }
        Action::Describe { subject, version } => describe(registry, subject, *version, output).await,
        Action::Create(file) => {
            let subject = &file.subject;
            session.name_profile(output.terminal)?;
            let id = registry.register(subject, &file.read(output.terminal)?, false).await?;
            output.print_sentence(
                "schemas",
                json!({"subject": subject, "id": id}),
                &format!("Registered the schema in {subject} with the ID {id}."),
            )
        }
        Action::Check(file) => check(registry, file, output).await,
        Action::Alter { subject, compatibility } => {
            let level = compatibility.to_uppercase();
            session.name_cluster(output.terminal).await?;
            // A subject can have a level before its first version, so a missing subject is no error.
            if registry
                .versions(subject)
                .await
                .is_err_and(|error| error.kind() == ErrorKind::NotFound)
            {
                let hint = suggestion::did_you_mean(subject, &registry.subjects().await.unwrap_or_default());
                output
                    .terminal
                    .error_line(format!("WARN The subject has no versions yet.{hint}"))?;
            }
            registry.set_compatibility_level(subject, &level).await?;
            output.print_sentence(
                "schemas",
                json!({"subject": subject, "compatibility": level}),
                &format!("Set the compatibility of {subject} to {level}."),
            )
        }
        Action::Delete(args) => delete(registry, args, session, output).await,
    }
}

async fn find_versions(registry: &RegistryClient, subject: &str) -> Result<Vec<i32>, Failure> {
    match registry.versions(subject).await {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let hint = suggestion::did_you_mean(subject, &registry.subjects().await?);
            bail!("The subject '{}' does not exist.{hint}", printable(subject))
        }
        versions => Ok(versions?),
    }
}

async fn describe(
    registry: &RegistryClient,
    subject: &str,
    version: Option<i32>,
    output: &mut Output<'_, '_>,
) -> Outcome {
    let versions = find_versions(registry, subject).await?;
    let schema = registry.version(subject, version).await?;
    let level = match registry.compatibility_level(subject).await {
        Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::NotFound) => None,
        level => level?,
    };
    let item = json!({
        "subject": subject,
        "version": schema.version,
        "id": schema.id,
        "schemaType": schema.parsed_type()?.name(),
        "versions": versions,
        "compatibility": level,
        "references": schema.references.unwrap_or_default(),
        "schema": schema.schema,
    });
    let text = serde_json::from_str::<Value>(&schema.schema).map_or(schema.schema, |json| format!("{json:#}"));
    let text = text
        .replace('\t', "  ")
        .lines()
        .map(|line| printable(line) + "\n")
        .collect();
    let sections = [
        format_fields(SUMMARY, &item),
        format_section(REFERENCES, &item["references"]),
        text,
    ];
    output.print("schemas", &[item], &sections)
}

async fn check(registry: &RegistryClient, file: &SchemaFile, output: &mut Output<'_, '_>) -> Outcome {
    let subject = &file.subject;
    let schema = file.read(output.terminal)?;
    // A registry reports that every schema is compatible with a misspelled subject.
    find_versions(registry, subject).await?;
    let reasons = registry.check_compatibility(subject, &schema).await?;
    let verdict = if reasons.is_empty() {
        "compatible"
    } else {
        "incompatible"
    };
    let mut text = format!("The schema is {verdict} with {}.\n", printable(subject));
    text.extend(reasons.iter().map(|reason| format!("  {}\n", printable(reason))));
    let item = json!({"subject": subject, "isCompatible": reasons.is_empty(), "reasons": reasons});
    output.print("schemas", &[item], &[text])?;
    if reasons.is_empty() {
        Ok(())
    } else {
        Err(Failure::Exit(INCOMPATIBLE))
    }
}

async fn delete(
    registry: &RegistryClient,
    args: &DeleteArgs,
    session: &Session,
    output: &mut Output<'_, '_>,
) -> Outcome {
    let subject = &args.subject;
    if let Some(urls) = session.properties.get(URL_KEY) {
        // The text before an @ can be a password.
        output.terminal.error_line(format!(
            "Registry: {}",
            printable(urls.rsplit('@').next().unwrap_or_default())
        ))?;
    }
    let scope = args
        .version
        .map_or_else(|| "all versions".to_owned(), |number| format!("version {number}"));
    let manner = if args.permanent { " permanently" } else { "" };
    session
        .confirm(
            &format!("Delete {scope} of {subject}{manner}?"),
            args.yes,
            output.terminal,
        )
        .await?;
    let mut deleted = registry.delete(subject, args.version, false).await;
    let is_soft_deleted = deleted
        .as_ref()
        .err()
        .is_none_or(|error| matches!(error.error_code(), Some(SUBJECT_SOFT_DELETED | VERSION_SOFT_DELETED)));
    if args.permanent && is_soft_deleted {
        deleted = registry.delete(subject, args.version, true).await;
    } else if is_soft_deleted && deleted.is_err() {
        bail!("The schema is already soft-deleted. Add --permanent to remove it.");
    }
    let versions = deleted?;
    let sentence = format!("Deleted version {} of {subject}{manner}.", lists::join(&versions));
    output.print_sentence("schemas", json!({"subject": subject, "versions": versions}), &sentence)
}

impl SchemaFile {
    fn read(&self, terminal: &Terminal<'_>) -> Result<RegisteredSchema, Failure> {
        let path = &self.file;
        let schema = text_file::read_valid(path, terminal).map_err(|error| failure!("Cannot read {path}: {error}"))?;
        let specified = self.schema_type.as_deref().map(str::to_uppercase);
        let detect = || detect_file_type(path, terminal).map(|format| format.name().to_owned());
        let Some(schema_type) = specified.or_else(detect) else {
            bail!("The name of {path} does not show its format. Add --type avro, protobuf or json.");
        };
        Ok(RegisteredSchema {
            schema_type: Some(schema_type),
            schema,
            references: Some(self.reference.clone()),
            ..RegisteredSchema::default()
        })
    }
}

fn parse_reference(text: &str) -> Result<Reference, &'static str> {
    let expected = "expected NAME=SUBJECT:VERSION, such as money.proto=money:1";
    let (name, rest) = text.split_once('=').ok_or(expected)?;
    let (subject, version) = rest.rsplit_once(':').ok_or(expected)?;
    Ok(Reference {
        name: name.to_owned(),
        subject: subject.to_owned(),
        version: version.parse().map_err(|_| expected)?,
    })
}

/// The exit code of a negative verdict, as in `klamm status`.
const INCOMPATIBLE: u8 = 2;
const LEVELS: [&str; 7] = [
    "none",
    "backward",
    "backward_transitive",
    "forward",
    "forward_transitive",
    "full",
    "full_transitive",
];
const SUMMARY: Columns<'_> = &[
    ("Subject", "subject"),
    ("Version", "version"),
    ("ID", "id"),
    ("Type", "schemaType"),
    ("All versions", "versions"),
    ("Compatibility", "compatibility"),
];
const REFERENCES: Columns<'_> = &[("REFERENCE", "name"), ("SUBJECT", "subject"), ("VERSION", "version")];
pub(super) const EXAMPLES: &str = "Examples:
  klamm schema create orders-value order.avsc
  klamm schema check orders-value order-v2.avsc";
