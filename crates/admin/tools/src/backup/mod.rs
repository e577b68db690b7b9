//! `klamm export` and `klamm import`: an online backup of everything but records, as one JSON file.
//!
//! Kafka has no such tools. Either cluster may run Apache Kafka and another schema registry. Each of the modules
//! `topics`, `schemas`, `configs`, `acls`, `quotas` and `offsets` exports and imports one part of the [`file`].
//!
//! An import compares the file with the cluster and sends only the differences, so it can be repeated. It never deletes
//! anything, and changes an existing value or a topic that is in use only with `--overwrite`.

mod acls;
mod configs;
mod destination;
pub(crate) mod export;
mod file;
mod fingerprints;
pub mod fuzzing;
mod groups;
pub(crate) mod import;
mod inventory;
mod journal;
mod offset_translation;
mod offsets;
mod old_configs;
mod quotas;
mod schemas;
mod section;
mod topics;

use std::collections::BTreeSet;

use klamm_client::{Admin, ClusterView, UnknownView};
use klamm_registry_client::URL_KEY;

use self::section::Section;
use crate::admin;
use crate::connection::{ClusterTarget, ConnectionArgs, PROFILE_WITH_ADDRESS};
use crate::failure::{Failure, bail};
use crate::registry_locator::RegistryLocator;
use crate::terminal::{Terminal, printable};
use crate::value_parsers::one_of;

// The options that the export and the import share.
#[derive(clap::Args)]
struct ScopeArgs {
    /// Select only these sections [default: all]
    #[arg(long, value_name = "SECTION,...", value_delimiter = ',', value_parser = one_of(Section::ALL.map(|section| (section.name(), section))))]
    only: Vec<Section>,
    /// The schema registry; with --only schemas, it replaces --bootstrap-server [default: the one that the brokers serve]
    #[arg(long, value_name = "URL")]
    schema_registry_url: Option<String>,
    /// Do not require proof that the broker's metadata is current and that ACLs hide no topic
    #[arg(long)]
    unverified: bool,
}

/// The clients of an export or an import.
struct Clients {
    /// The cluster and its client, or `None` if the command only concerns the registry at a given URL.
    cluster: Option<(ClusterTarget, Admin)>,
    registry: RegistryLocator,
}

impl ScopeArgs {
    fn sections(&self) -> BTreeSet<Section> {
        if self.only.is_empty() {
            return Section::ALL.into();
        }
        self.only.iter().copied().collect()
    }

    fn connect(&self, connection: &ConnectionArgs, terminal: &Terminal<'_>) -> Result<Clients, Failure> {
        let io = &terminal.io;
        let url = self.schema_registry_url.as_deref();
        let own_properties = connection.read_properties(terminal)?;
        if url.is_some() && self.sections() == [Section::Schemas].into() {
            if connection.profile.is_some() {
                bail!("{PROFILE_WITH_ADDRESS}");
            }
            return Ok(Clients {
                cluster: None,
                registry: RegistryLocator::new(io, own_properties, url, None),
            });
        }
        let target = connection.resolve_with(io, own_properties.clone())?;
        let properties = target.prepare_properties(false, terminal)?;
        let admin = Admin::new(admin::broker_client(io, &target.servers, &properties)?);
        let registry = if url.is_some() {
            // The URL overrides the profile's registry, so it receives none of the profile's credentials.
            RegistryLocator::new(io, own_properties, url, target.profile.is_none().then_some(&admin))
        } else {
            let url = target.properties.get(URL_KEY).filter(|_| target.has_profile_registry);
            RegistryLocator::new(io, target.properties.clone(), url, Some(&admin))
        };
        Ok(Clients {
            cluster: Some((target, admin)),
            registry,
        })
    }
}

/// Finds a broker with current metadata. Returns `None` if the user has accepted unverified metadata.
async fn find_view(admin: &Admin, is_unverified: bool) -> Result<Option<ClusterView>, Failure> {
    if is_unverified {
        return Ok(None);
    }
    admin.client.current_view().await.map(Some).map_err(unproven_view)
}

fn unproven_view(cause: UnknownView) -> Failure {
    match cause {
        UnknownView::Request(error) => error.into(),
        cause => Failure::message(printable(&format!(
            "Cannot verify the cluster's metadata: {cause}. To accept stale or incomplete metadata, add --unverified."
        ))),
    }
}

/// The operand that selects standard input or standard output.
const STANDARD_STREAM: &str = "-";
