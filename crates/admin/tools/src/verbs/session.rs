//! The clients of one verb. They connect on first use.

use klamm_client::{Admin, Client, ClientError, EndpointKind};
use klamm_config::Properties;
use klamm_registry_client::{RegistryClient, URL_KEY};
use klamm_types::ErrorCode;

use super::prompt;
use crate::admin::{self, CLUSTER_ID_KEY};
use crate::connection::{ClusterTarget, ConnectionArgs, DEFAULT_SERVERS};
use crate::failure::{Failure, Outcome, bail, failure};
use crate::registry_locator::{Discovery, RegistryLocator};
use crate::terminal::{Terminal, printable};
use crate::{java, properties};

pub(crate) struct Session {
    pub(crate) admin: Admin,
    /// The client properties, with resolved config providers.
    pub(crate) properties: Properties,
    pub(super) target: ClusterTarget,
}

impl Session {
    pub(crate) fn open(connection: &ConnectionArgs, terminal: &Terminal<'_>) -> Result<Self, Failure> {
        Self::new(connection.resolve(terminal)?, terminal)
    }

    pub(super) fn new(target: ClusterTarget, terminal: &Terminal<'_>) -> Result<Self, Failure> {
        Self::for_endpoints(target, EndpointKind::Brokers, terminal)
    }

    pub(super) fn for_endpoints(
        target: ClusterTarget,
        kind: EndpointKind,
        terminal: &Terminal<'_>,
    ) -> Result<Self, Failure> {
        if !target.servers.contains(':') {
            bail!(
                "The address {:?} has no port. Use HOST:PORT, such as localhost:9092.",
                target.servers
            );
        }
        let mut properties = target.prepare_properties(false, terminal)?;
        properties::set_default(&mut properties, "client.id", "klamm");
        properties::set_default(&mut properties, "default.api.timeout.ms", "15000");
        let config = admin::client_config(&terminal.io, &target.servers, kind, &properties)?;
        Ok(Self {
            admin: Admin::new(Client::new(terminal.io.clone(), config)),
            properties,
            target,
        })
    }

    /// Returns a client for `schema.registry.url`, or else for the registry that the brokers serve.
    pub(crate) async fn registry(&self) -> Result<RegistryClient, Failure> {
        let locator = self.registry_locator();
        match locator.discover(Some(&self.admin)).await {
            Err(failure) if failure.is_cluster_denial() => {
                bail!("Finding the schema registry requires DescribeConfigs on the cluster. {REGISTRY_REMEDY}")
            }
            discovery => locator.connect(discovery?).await,
        }
    }

    /// Like [`Self::registry`], but returns `None` if the brokers hold no schemas. A denial stays a [`Failure::Client`].
    pub(crate) async fn find_registry(&self) -> Result<Option<RegistryClient>, Failure> {
        let locator = self.registry_locator();
        let discovery = locator.discover(Some(&self.admin)).await?;
        if let Discovery::Brokers(brokers) = &discovery
            && !brokers.may_have_schemas().await?
        {
            return Ok(None);
        }
        locator.connect(discovery).await.map(Some)
    }

    fn registry_locator(&self) -> RegistryLocator {
        let url = self.properties.get(URL_KEY);
        RegistryLocator::new(self.admin.client.io(), self.properties.clone(), url, Some(&self.admin))
            .with_remedy(REGISTRY_REMEDY)
    }

    pub(super) async fn cluster_id(&self) -> Result<String, ClientError> {
        Ok(self
            .admin
            .client
            .metadata(Some(&[]))
            .await?
            .cluster_id
            .unwrap_or_default())
    }

    /// Prints the cluster on standard error, before a command changes it.
    pub(super) async fn name_cluster(&self, terminal: &mut Terminal<'_>) -> Outcome {
        let mut target = self.target.clone();
        target.properties.set(CLUSTER_ID_KEY, self.cluster_id().await?);
        Ok(terminal.error_line(format!("Cluster: {target}"))?)
    }

    /// Returns the option that selects this cluster, with a leading space, for a command that a message suggests.
    pub(crate) fn cluster_option(&self) -> String {
        match &self.target.profile {
            Some(name) => format!(" --profile {}", printable(name)),
            None if self.target.servers == DEFAULT_SERVERS => String::new(),
            None => format!(" -b {}", printable(&self.target.servers)),
        }
    }

    /// Names the cluster before a command adds something to it, if a profile has selected that cluster.
    pub(crate) fn name_profile(&self, terminal: &mut Terminal<'_>) -> Outcome {
        if self.target.profile.is_some() {
            terminal.error_line(format!("Cluster: {}", self.target))?;
        }
        Ok(())
    }

    /// Names the cluster before a destructive change. On a terminal, the user must also confirm the change.
    pub(super) async fn confirm(&self, question: &str, is_confirmed: bool, terminal: &mut Terminal<'_>) -> Outcome {
        self.name_cluster(terminal).await?;
        if is_confirmed {
            Ok(())
        } else {
            prompt::confirm(question, terminal)
        }
    }

    /// Adds the cluster and a remedy to an error of the connection.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        let Failure::Client(error) = &failure else {
            return failure;
        };
        let reason = match error {
            ClientError::NoListener(_) => "no broker listens there".to_owned(),
            error => printable(&java::error_message(error)),
        };
        let is_unreachable = matches!(
            error,
            ClientError::Timeout(_) | ClientError::NoResolvableServer | ClientError::NoListener(_)
        );
        let remedy = match &self.target.profile {
            Some(name) if error.code() == Some(ErrorCode::INCONSISTENT_CLUSTER_ID) => {
                format!("If the cluster was recreated, run `klamm profile pin {name}`.")
            }
            Some(name) if matches!(error, ClientError::NoListener(_)) => {
                format!("Start the cluster, or check its address with `klamm profile describe {name}`.")
            }
            Some(name) if is_unreachable || error.is_authentication_failure() => {
                format!("`klamm profile describe {name}` shows the settings.")
            }
            None if is_unreachable => {
                "Start a node with `klamm dev`, or select a cluster with -b or `klamm profile`.".to_owned()
            }
            _ => {
                let remedy = access_remedy(error.code());
                return failure!("{reason}{remedy}");
            }
        };
        failure!(
            "Cannot use the cluster {}: {}.\n{remedy}",
            self.target,
            reason.trim_end_matches('.')
        )
    }
}

/// Converts the error of a request that changes the cluster.
pub(super) fn explain_change(error: ClientError) -> Failure {
    match describe_unconfirmed(&error) {
        Some(reason) => failure!("The change was not confirmed: {reason}"),
        None => Failure::Client(error),
    }
}

/// Returns the reason and a warning if a change has no response, because a stalled controller can still apply it.
pub(super) fn describe_unconfirmed(error: &ClientError) -> Option<String> {
    let lacks_response = matches!(
        error,
        ClientError::Timeout(_) | ClientError::RequestTimeout { .. } | ClientError::Disconnected { .. }
    );
    if !lacks_response && error.code() != Some(ErrorCode::REQUEST_TIMED_OUT) {
        return None;
    }
    let reason = printable(&java::error_message(error));
    Some(format!(
        "{}. It may still take effect, so check the result before you repeat it.",
        reason.trim_end_matches('.')
    ))
}

/// Returns an additional line for an error that concerns ACLs, or else an empty string.
pub(super) fn access_remedy(code: Option<ErrorCode>) -> &'static str {
    match code {
        Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
            "\nAn administrator can grant access with `klamm acl create USER --topic TOPIC --allow OPERATIONS`."
        }
        Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => {
            "\nAn administrator can grant access with `klamm acl create USER --group GROUP --allow OPERATIONS`. \
             Consuming and seeking need read."
        }
        Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
            "\nAn administrator can grant access with `klamm acl create USER --cluster --allow OPERATIONS`."
        }
        Some(ErrorCode::SECURITY_DISABLED) => {
            "\nACLs need authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer on all nodes."
        }
        _ => "",
    }
}

const REGISTRY_REMEDY: &str = "Create the profile with --registry URL. \
    For a registry without credentials, -X schema.registry.url=URL also works.";
