//! Loads the key stores, trust stores, JAAS entries, Kerberos keytabs and OAuth keys of every listener.
//!
//! As at startup, the listeners are loaded from the properties file, and again if dynamic configs override their settings.
//! Loading an OAuth listener requests the signing keys from its identity provider.

use std::sync::Arc;

use klamm_config::{NodeConfig, keys};
use klamm_io::Io;
use klamm_node::{AgentSettings, dynamic_security_keys};
use klamm_sasl::NodeSasl;
use klamm_server::{NodeSecurity, SecurityError};

use super::report::{Area, Report};

/// Checks the listeners of `config` and of `effective`, which includes the dynamic configs.
pub(super) async fn check(
    io: &Io,
    config: &Arc<NodeConfig>,
    effective: &NodeConfig,
    client_uses_kerberos: bool,
    report: &mut Report,
) {
    let security = NodeSecurity::new(io, config);
    let mut sasl_settings = Vec::new();
    for name in NodeSecurity::listener_names(config) {
        // Load SASL separately too, because an error in the listener's stores would hide an error in its JAAS entry.
        match NodeSasl::load_selected(config, security.jaas(), &|listener| listener == name) {
            Ok(sasl) => sasl_settings.push(sasl),
            Err(error) => {
                report.obstacle(Area::Security, error, SASL_REMEDY);
                // A listener that fails to load has no Kerberos identity for `check_kerberos` to reject.
                if uses_gssapi(config, name)
                    && let Err(error) = klamm_gssapi::check_library()
                {
                    report.obstacle(Area::Security, error, KERBEROS_REMEDY);
                }
            }
        }
        if let Err(error) = security.load_listener(config, name).await {
            report.obstacle(Area::Security, &error, remedy(&error));
        }
    }
    let dynamic = dynamic_security_keys(config, effective);
    if config.is_broker() && !dynamic.is_empty() {
        let remedy = format!(
            "Correct or delete these dynamic configs with kafka-configs.sh: {}.",
            dynamic.join(", ")
        );
        for endpoint in effective.listeners().bound_for_brokers() {
            match security.load_listener(effective, &endpoint.listener).await {
                Ok(()) => sasl_settings.push(security.sasl(&endpoint.listener)),
                Err(error) => report.obstacle(Area::DynamicConfigs, error, &remedy),
            }
        }
    }
    if let Err(error) = AgentSettings::load(io, config).await {
        let remedy = "Run the check in the node's pod, or correct the agent's file. See \"Running Klamm under Strimzi\" in the manual.";
        report.obstacle(Area::Security, error, remedy);
    }
    check_kerberos(io, &sasl_settings, client_uses_kerberos, report);
    report.finish(Area::Security);
}

/// Returns whether the node accepts GSSAPI on a SASL listener, or authenticates with GSSAPI when it connects to that listener.
fn uses_gssapi(config: &NodeConfig, listener: &str) -> bool {
    let properties = config.properties();
    let listeners = config.listeners();
    let key = keys::SASL_ENABLED_MECHANISMS.name();
    let prefixed = format!("listener.name.{}.{key}", listener.to_lowercase());
    let enabled = properties.get(&prefixed).or(properties.get(key)).unwrap_or("GSSAPI");
    let is_bound = listeners.bound().iter().any(|endpoint| endpoint.listener == listener);
    let is_inter_broker = config.connects_to_brokers() && listeners.inter_broker().0 == listener;
    let is_controller = listeners
        .controller_names()
        .first()
        .is_some_and(|name| name == listener);
    is_bound && enabled.split(',').any(|mechanism| mechanism.trim() == "GSSAPI")
        || is_inter_broker && config.get(keys::SASL_MECHANISM_INTER_BROKER_PROTOCOL) == "GSSAPI"
        || is_controller && config.get(keys::SASL_MECHANISM_CONTROLLER_PROTOCOL) == "GSSAPI"
}

fn check_kerberos(io: &Io, settings: &[NodeSasl], client_uses_kerberos: bool, report: &mut Report) {
    let (servers, clients): (Vec<_>, Vec<_>) = settings.iter().map(NodeSasl::kerberos_logins).unzip();
    let servers = servers.concat();
    let clients = clients.concat();
    if client_uses_kerberos && !(servers.is_empty() && clients.is_empty()) {
        // The Kerberos library takes its keytabs from the environment, which can hold only one of the two configurations.
        let problem = "The node's keytabs were not checked, because the connection to the cluster also uses Kerberos.";
        report.warning(
            Area::Security,
            problem,
            Some("Run the check again without --bootstrap-server."),
        );
    } else if let Err(error) = klamm_gssapi::prepare(&io.environment, &servers, &clients) {
        report.obstacle(Area::Security, error, KERBEROS_REMEDY);
    }
}

fn remedy(error: &SecurityError) -> &'static str {
    match error {
        SecurityError::Tls(_) => {
            "Replace the store or correct the listener's ssl.* settings. See 'Certificates and key stores' in the manual."
        }
        SecurityError::Sasl(_) => SASL_REMEDY,
        SecurityError::OAuth(_) => {
            "Correct the listener's sasl.oauthbearer.* settings or oauth.* options. See 'Security' in the manual."
        }
        SecurityError::Config(_) => "Correct the listener's settings.",
    }
}

const KERBEROS_REMEDY: &str =
    "Provide the Kerberos library and a readable keytab, or remove GSSAPI from sasl.enabled.mechanisms.";
const SASL_REMEDY: &str = "Correct the listener's JAAS entry or its sasl.* settings. See 'Security' in the manual.";
