//! Serves the endpoints of Strimzi's Kafka agent if `klamm.strimzi.agent.config` is set.
//!
//! The operator's listener uses TLS if the agent's file has `sslKeyStoreSecretName`, and also requires client certificates
//! if it has `sslTrustStoreSecretName`. Both Secrets are read once, because Strimzi restarts a pod to renew them.
//! Strimzi 0.48 and earlier name store files instead. The node rejects those, so that the listener never loses TLS silently.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use klamm_config::{KubernetesKind, KubernetesObject, NodeConfig, Properties, keys};
use klamm_http::{BrokerProgress, HttpListener, StrimziAgent};
use klamm_io::{Io, NetworkThreads};
use klamm_kubernetes::ApiClient;
use klamm_lifecycle::BrokerLifecycle;
use klamm_replica::ReplicaManager;
use klamm_tls::{ListenerTls, SslSettings};

use crate::http_server::start_thread;
use crate::start_error::StartError;

pub(crate) struct AgentServer {
    agent: StrimziAgent,
    /// The thread of the listeners, which stops when this field is dropped.
    _thread: Arc<NetworkThreads>,
}

/// The settings in the agent's properties file.
pub struct AgentSettings {
    /// The TLS configuration of the operator's listener.
    tls: Option<ListenerTls>,
}

impl AgentServer {
    /// Binds both listeners. Returns `None` if there are no settings.
    pub(crate) async fn start(
        io: &Io,
        config: &NodeConfig,
        settings: Option<AgentSettings>,
    ) -> Result<Option<Self>, StartError> {
        let Some(settings) = settings else {
            return Ok(None);
        };
        let addresses = config.strimzi_agent_listeners();
        let [probe, operator] = addresses.map_err(|error| StartError::StrimziAgent(error.to_string()))?;
        let agent = StrimziAgent::new(config.is_broker());
        let thread = start_thread(io, "klamm-agent")?;
        for (key, address, tls) in [
            (keys::KLAMM_STRIMZI_AGENT_PROBE_LISTENER.name(), probe, None),
            (
                keys::KLAMM_STRIMZI_AGENT_OPERATOR_LISTENER.name(),
                operator,
                settings.tls,
            ),
        ] {
            let bound = HttpListener::bind(io, &address, tls).await;
            let listener = bound.map_err(|error| StartError::BindHttp { key, error })?;
            let agent = agent.clone();
            listener.open(thread.clone(), move |request, _| {
                std::future::ready(agent.respond(request.uri().path()))
            });
        }
        Ok(Some(Self { agent, _thread: thread }))
    }

    /// Starts reporting the state of the node's broker.
    pub(crate) fn observe(&self, lifecycle: &BrokerLifecycle, replicas: &ReplicaManager) {
        let status = lifecycle.watch();
        let loading = replicas.watch_loading();
        self.agent.observe(move || {
            let loading = *loading.borrow();
            BrokerProgress {
                state: status.borrow().state,
                logs_remaining: loading.logs_total.saturating_sub(loading.logs_done),
                segments_remaining: loading.segments_remaining,
            }
        });
    }
}

impl AgentSettings {
    /// Reads the agent's file and the Secrets that it names. Returns `None` if the agent is not configured.
    pub async fn load(io: &Io, config: &NodeConfig) -> Result<Option<Self>, StartError> {
        let Some(path) = config.get(keys::KLAMM_STRIMZI_AGENT_CONFIG) else {
            return Ok(None);
        };
        let unreadable = |reason: String| StartError::StrimziAgent(format!("cannot read {path}: {reason}"));
        let bytes = io.disk.read_small(Path::new(&path), FILE_BYTES_MAX);
        let bytes = bytes.map_err(|error| unreadable(error.to_string()))?;
        let file = Properties::parse_client_file(&bytes);
        let tls = load_tls(io, &file.map_err(|error| unreadable(error.to_string()))?).await;
        Ok(Some(Self {
            tls: tls.map_err(StartError::StrimziAgent)?,
        }))
    }
}

async fn load_tls(io: &Io, file: &Properties) -> Result<Option<ListenerTls>, String> {
    if let Some(key) = ["sslKeyStorePath", "sslTrustStorePath"]
        .into_iter()
        .find(|key| file.contains(key))
    {
        return Err(format!("{key} is not supported. Upgrade to Strimzi 0.49 or later"));
    }
    let Some(name) = file.get("sslKeyStoreSecretName").map(str::trim) else {
        return Ok(None);
    };
    let mut settings = Properties::new();
    let mut secret = read_secret(io, file, name).await?;
    settings.set("ssl.keystore.type", "PEM");
    for (setting, extension) in [("ssl.keystore.key", "key"), ("ssl.keystore.certificate.chain", "crt")] {
        let key = format!("{name}.{extension}");
        let value = secret.remove(&key);
        settings.set(setting, value.ok_or_else(|| format!("Secret {name} has no key {key}"))?);
    }
    if let Some(name) = file.get("sslTrustStoreSecretName").map(str::trim) {
        let certificates = trusted_certificates(&read_secret(io, file, name).await?);
        if certificates.is_empty() {
            return Err(format!("Secret {name} has no certificate in a key that ends in .crt"));
        }
        settings.set("ssl.truststore.type", "PEM");
        settings.set("ssl.truststore.certificates", certificates);
        settings.set("ssl.client.auth", "required");
    }
    let tls = ListenerTls::load(io, &SslSettings::new(&settings));
    tls.map(Some).map_err(|error| error.to_string())
}

async fn read_secret(io: &Io, file: &Properties, name: &str) -> Result<BTreeMap<String, String>, String> {
    let namespace = file.get("namespace").map(str::trim);
    let path = namespace.map_or_else(|| name.to_owned(), |namespace| format!("{namespace}/{name}"));
    let secret = KubernetesObject::parse(KubernetesKind::Secret, &path).map_err(|error| error.to_string())?;
    let read = async {
        ApiClient::from_environment(&io.environment)?
            .read_values(io, &secret)
            .await
    };
    read.await.map_err(|reason| format!("cannot read {secret}: {reason}"))
}

/// Returns the first certificate of each `.crt` value. As in Strimzi's agent, the issuers that follow it are not trusted.
fn trusted_certificates(secret: &BTreeMap<String, String>) -> String {
    const END: &str = "-----END CERTIFICATE-----";
    let chains = secret.iter().filter(|(key, _)| key.ends_with(".crt"));
    let certificates = chains.filter_map(|(_, chain)| chain.split_once(END));
    certificates.map(|(first, _)| format!("{first}{END}\n")).collect()
}

const FILE_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_certificate_of_each_crt_value_is_trusted() {
        let pem = |name: &str| format!("-----BEGIN CERTIFICATE-----\n{name}\n-----END CERTIFICATE-----\n");
        let secret = BTreeMap::from([
            ("ca-2025.crt".to_owned(), pem("old")),
            ("ca.crt".to_owned(), pem("cluster") + &pem("root")),
            ("ca.p12".to_owned(), pem("store")),
            ("empty.crt".to_owned(), String::new()),
        ]);
        assert_eq!(trusted_certificates(&secret), pem("old") + &pem("cluster"));
    }
}
