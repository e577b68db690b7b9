//! Tests changing listeners and security settings through dynamic configs, on a complete node in the simulator.

use std::path::Path;
use std::time::Duration;

use klamm::{Node, NodeOptions};
use klamm_builders::requests;
use klamm_client::{ClientError, ClientSecurity, Connection, ConnectionConfig};
use klamm_config::Properties;
use klamm_io::sim::{self, SimHost, Simulation};
use klamm_io::{ConnectOptions, Disk, Io, SocketAddr, TaskKind, time};
use klamm_protocol::messages::MetadataRequest;
use klamm_sasl::ClientSasl;
use klamm_tls::{ClientTls, SslSettings};
use rcgen::{CertificateParams, KeyPair};

use crate::simulated_node::{parse_config, spawn_node};
use crate::simulated_storage::format;

const MAIN: u16 = 9092;
const CONTROLLER: u16 = 9093;
const OLD: u16 = 9094;
const NEW: u16 = 9095;
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const JAAS_KEY: &str = "listener.name.new.plain.sasl.jaas.config";
const ADVERTISED: &str = "advertised.listeners=MAIN://broker:9092\n";
const ONLY_MAIN: &str = "MAIN://broker:9092,CONTROLLER://broker:9093";

struct Fixture {
    host: SimHost,
    client: Io,
    node: Option<Node>,
}

impl Fixture {
    async fn new(simulation: &Simulation, file: &str) -> Self {
        let host = simulation.host("broker");
        format(&host);
        let client = simulation.host("client").io();
        let mut fixture = Self {
            host,
            client,
            node: None,
        };
        fixture.restart(file).await.unwrap();
        fixture
    }

    /// Restarts the node with `file` added to its properties.
    async fn restart(&mut self, file: &str) -> Result<(), String> {
        if let Some(node) = self.node.take() {
            node.stop().await;
        }
        let io = self.host.kill();
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\nlog.dirs=/data\n\
             listeners={ONLY_MAIN},OLD://broker:9094\ncontroller.quorum.voters=1@broker:9093\n\
             inter.broker.listener.name=MAIN\n\
             listener.security.protocol.map=MAIN:PLAINTEXT,CONTROLLER:PLAINTEXT,OLD:PLAINTEXT,\n{file}"
        );
        self.node = Some(spawn_node(&io, parse_config(&text)).await?);
        Ok(())
    }

    /// Sets configs of broker 1 through the listener on `port`. An empty value deletes the config.
    async fn alter(&self, port: u16, configs: &[(&str, &str)]) -> Result<(), String> {
        let configs = configs
            .iter()
            .map(|(name, value)| requests::config_change(name, i8::from(value.is_empty()), Some(*value)));
        let request = requests::alter_configs(4, "1", configs.collect());
        let connection = Connection::open(&self.client, "broker", port, ConnectionConfig::default()).await;
        let result = connection.unwrap().send(&request).await.unwrap().responses.remove(0);
        time::sleep(Duration::from_secs(1)).await;
        match result.error_code {
            0 => Ok(()),
            _ => Err(result.error_message.unwrap_or_default()),
        }
    }

    /// Replaces the listener OLD by a SASL listener NEW with the given JAAS options.
    async fn add_sasl_listener(&self, options: &str) -> Result<(), String> {
        let listeners = format!("{ONLY_MAIN},NEW://broker:9095");
        let jaas = format!("{PLAIN} {options};");
        let map = "MAIN:PLAINTEXT,CONTROLLER:PLAINTEXT,NEW:SASL_PLAINTEXT";
        let configs = [
            ("listeners", listeners.as_str()),
            ("listener.security.protocol.map", map),
            ("listener.name.new.sasl.enabled.mechanisms", "PLAIN"),
            (JAAS_KEY, &jaas),
        ];
        self.alter(MAIN, &configs).await
    }

    /// Connects, as the user alice if there is a password, and sends a request.
    async fn connect(&self, port: u16, password: Option<&str>) -> Result<Connection, ClientError> {
        let sasl = password.map(|password| {
            let text =
                format!("sasl.mechanism=PLAIN\nsasl.jaas.config={PLAIN} username=\"alice\" password=\"{password}\";");
            ClientSasl::for_client(&Properties::parse_text(&text).unwrap(), &Default::default()).unwrap()
        });
        let config = ConnectionConfig {
            security: ClientSecurity {
                sasl,
                ..ClientSecurity::default()
            },
            ..ConnectionConfig::default()
        };
        let connection = Connection::open(&self.client, "broker", port, config).await?;
        connection.send(&MetadataRequest::default()).await?;
        Ok(connection)
    }

    /// Tries two passwords, and returns the password that the listener NEW accepts.
    async fn accepted_password(&self) -> Option<&'static str> {
        assert!(self.connect(NEW, None).await.is_err());
        let first = self.connect(NEW, Some("first")).await.is_ok();
        let second = self.connect(NEW, Some("second")).await.is_ok();
        assert!(!first || !second);
        first.then_some("first").or(second.then_some("second"))
    }
}

#[test]
fn listener_changes_apply_at_runtime_and_survive_a_restart() {
    sim::run(1, |simulation| async move {
        let mut fixture = Fixture::new(&simulation, ADVERTISED).await;
        let retained = fixture.connect(MAIN, None).await;
        let removed = fixture.connect(OLD, None).await;
        fixture.add_sasl_listener("user_alice=\"first\"").await.unwrap();
        assert!(!retained.unwrap().is_closed() && removed.unwrap().is_closed());
        assert!(fixture.connect(OLD, None).await.is_err());
        assert_eq!(fixture.accepted_password().await, Some("first"));

        let net = fixture.client.net.clone();
        let old = SocketAddr::new(fixture.host.ip, OLD);
        let probe = fixture.client.tasks.spawn(TaskKind::Workload, async move {
            while net.connect(old, &ConnectOptions::default()).await.is_err() {
                time::sleep(Duration::from_millis(1)).await;
            }
        });
        fixture.restart(ADVERTISED).await.unwrap();
        assert_eq!(fixture.accepted_password().await, Some("first"));
        assert!(!probe.is_finished(), "the removed listener accepted a connection");

        let deleted = [("listeners", ""), ("listener.security.protocol.map", "")];
        fixture.alter(MAIN, &deleted).await.unwrap();
        assert!(fixture.connect(OLD, None).await.is_ok());
        assert_eq!(fixture.accepted_password().await, None);
    });
}

#[test]
fn new_security_settings_apply_when_the_listener_opens_again() {
    sim::run(1, |simulation| async move {
        let mut fixture = Fixture::new(&simulation, ADVERTISED).await;
        fixture.add_sasl_listener("user_alice=\"first\"").await.unwrap();
        let jaas = format!("{PLAIN} user_alice=\"second\";");
        fixture.alter(MAIN, &[(JAAS_KEY, &jaas)]).await.unwrap();
        assert_eq!(fixture.accepted_password().await, Some("first"));
        fixture.restart(ADVERTISED).await.unwrap();
        assert_eq!(fixture.accepted_password().await, Some("second"));

        fixture.alter(MAIN, &[("listeners", ONLY_MAIN)]).await.unwrap();
        fixture.add_sasl_listener("user_alice=\"first\"").await.unwrap();
        assert_eq!(fixture.accepted_password().await, Some("first"));
    });
}

/// Returns the TLS settings of a client that trusts `certificate`, and presents it if there is a `key`.
fn tls_client(io: &Io, certificate: &str, key: Option<&str>) -> ConnectionConfig {
    let mut properties = Properties::new();
    properties.set("ssl.truststore.type", "PEM");
    properties.set("ssl.truststore.certificates", certificate);
    if let Some(key) = key {
        properties.set("ssl.keystore.type", "PEM");
        properties.set("ssl.keystore.key", key);
        properties.set("ssl.keystore.certificate.chain", certificate);
    }
    let mut config = ConnectionConfig::default();
    config.security.tls = Some(ClientTls::load(io, &SslSettings::new(&properties)).unwrap());
    config
}

#[test]
fn a_stored_ssl_client_auth_applies_to_the_first_client_after_a_restart() {
    sim::run(1, |simulation| async move {
        let mut fixture = Fixture::new(&simulation, ADVERTISED).await;
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(vec!["broker".to_owned()]).unwrap();
        let certificate = certificate.self_signed(&key).unwrap().pem();
        let key = key.serialize_pem();
        let listeners = format!("{ONLY_MAIN},NEW://broker:9095");
        let configs = [
            ("listeners", listeners.as_str()),
            (
                "listener.security.protocol.map",
                "MAIN:PLAINTEXT,CONTROLLER:PLAINTEXT,NEW:SSL",
            ),
            ("listener.name.new.ssl.keystore.type", "PEM"),
            ("listener.name.new.ssl.keystore.key", &key),
            ("listener.name.new.ssl.keystore.certificate.chain", &certificate),
            ("listener.name.new.ssl.truststore.type", "PEM"),
            ("listener.name.new.ssl.truststore.certificates", &certificate),
        ];
        fixture.alter(MAIN, &configs).await.unwrap();
        let client = fixture.client.clone();
        let connect = |key| Connection::open(&client, "broker", NEW, tls_client(&client, &certificate, key));
        connect(None).await.unwrap();
        let unusable = fixture.alter(MAIN, &[("ssl.cipher.suites", "NO_SUCH_SUITE")]).await;
        assert!(unusable.unwrap_err().contains("Listener NEW"));
        fixture.alter(MAIN, &[("ssl.client.auth", "required")]).await.unwrap();
        fixture.restart(ADVERTISED).await.unwrap();
        assert!(connect(None).await.is_err());
        connect(Some(key.as_str())).await.unwrap();
    });
}

#[test]
fn a_broker_registers_the_address_that_a_dynamic_config_specifies() {
    sim::run(1, |simulation| async move {
        let mut fixture = Fixture::new(&simulation, "").await;
        let moved = format!("{ONLY_MAIN},OLD://broker:9095");
        fixture.alter(MAIN, &[("listeners", &moved)]).await.unwrap();
        assert!(fixture.connect(NEW, None).await.is_err());
        fixture.restart("").await.unwrap();
        assert!(fixture.connect(OLD, None).await.is_err());
        time::sleep(Duration::from_secs(1)).await;
        let connection = fixture.connect(NEW, None).await.unwrap();
        let metadata = connection.send(&MetadataRequest::default()).await.unwrap();
        assert_eq!(metadata.brokers[0].port, i32::from(NEW));
    });
}

#[test]
fn an_unusable_security_setting_is_rejected_and_stops_the_start_if_it_is_stored() {
    let no_key_store = [
        (
            "listener.security.protocol.map",
            "MAIN:PLAINTEXT,CONTROLLER:PLAINTEXT,NEW:SSL",
        ),
        (
            "listeners",
            "MAIN://broker:9092,CONTROLLER://broker:9093,NEW://broker:9095",
        ),
    ];
    let unknown_class = [("listener.name.old.principal.builder.class", "a.B")];
    for (configs, reason) in [(&no_key_store[..], "Listener NEW"), (&unknown_class[..], "Class a.B")] {
        sim::run(1, |simulation| async move {
            let mut fixture = Fixture::new(&simulation, ADVERTISED).await;
            let error = fixture.alter(MAIN, configs).await.unwrap_err();
            assert!(error.contains(reason), "{error}");
            // The controller accepts the invalid config, because the target broker could run Apache Kafka, for which the
            // config may be valid.
            fixture.alter(CONTROLLER, configs).await.unwrap();
            assert!(fixture.connect(NEW, None).await.is_err());
            let error = fixture.restart(ADVERTISED).await.unwrap_err();
            assert!(
                error.contains(reason) && error.contains("klamm.ignored.dynamic.configs"),
                "{error}"
            );

            let names: Vec<&str> = configs.iter().map(|(name, _)| *name).collect();
            let file = format!("{ADVERTISED}klamm.ignored.dynamic.configs={}", names.join(","));
            fixture.restart(&file).await.unwrap();
            let deleted: Vec<(&str, &str)> = names.into_iter().map(|name| (name, "")).collect();
            fixture.alter(MAIN, &deleted).await.unwrap();
            fixture.restart(ADVERTISED).await.unwrap();
        });
    }
}

#[test]
fn a_listener_that_would_prevent_the_next_start_is_rejected() {
    const OAUTH: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;";
    const KERBEROS: &str = "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab=\"/missing\" \
                            principal=\"kafka/broker\" serviceName=kafka;";
    sim::run(1, |simulation| async move {
        let file = format!("{ADVERTISED}listener.name.old.sasl.oauthbearer.jwks.endpoint.url=file:/keys");
        let mut fixture = Fixture::new(&simulation, &file).await;
        let plain = format!("{PLAIN};");
        for (host, mechanism, jaas, jwks, reason) in [
            ("broker", "GSSAPI", KERBEROS, "", "GSSAPI"),
            ("broker", "OAUTHBEARER", OAUTH, "", "JWKS endpoint URL"),
            ("broker", "OAUTHBEARER", OAUTH, "file:/keys", "Cannot read /keys"),
            ("misspelled", "PLAIN", plain.as_str(), "", "Cannot bind listener NEW"),
        ] {
            let listeners = format!("{ONLY_MAIN},NEW://{host}:9095");
            let jaas_key = format!("listener.name.new.{}.sasl.jaas.config", mechanism.to_lowercase());
            let configs = [
                ("listeners", listeners.as_str()),
                (
                    "listener.security.protocol.map",
                    "MAIN:PLAINTEXT,CONTROLLER:PLAINTEXT,NEW:SASL_PLAINTEXT",
                ),
                ("listener.name.new.sasl.enabled.mechanisms", mechanism),
                ("listener.name.new.sasl.oauthbearer.expected.audience", "kafka"),
                ("listener.name.new.sasl.oauthbearer.expected.issuer", "provider"),
                ("listener.name.new.sasl.oauthbearer.jwks.endpoint.url", jwks),
                (&jaas_key, jaas),
            ];
            let error = fixture.alter(MAIN, &configs).await.unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
        // The open listener still holds its first port, which must not prevent a move back to that port.
        for port in [NEW, OLD] {
            let moved = format!("{ONLY_MAIN},OLD://broker:{port}");
            fixture.alter(MAIN, &[("listeners", &moved)]).await.unwrap();
        }
        fixture.restart(&file).await.unwrap();
        fixture.connect(OLD, None).await.unwrap();
    });
}

#[test]
fn a_dynamic_password_can_come_from_a_provider_of_the_properties_file() {
    sim::run(1, |simulation| async move {
        let file = format!(
            "{ADVERTISED}config.providers=file\n\
             config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider"
        );
        let fixture = Fixture::new(&simulation, &file).await;
        let secrets = Path::new("/secrets");
        fixture.host.disk.replace(secrets, b"alice=second").unwrap();
        let unresolved = fixture.add_sasl_listener("user_alice=\"${file:/secrets:bob}\"").await;
        assert!(unresolved.unwrap_err().contains("has no value for the variable"));
        let resolved = fixture.add_sasl_listener("user_alice=\"${file:/secrets:alice}\"").await;
        assert_eq!((resolved, fixture.accepted_password().await), (Ok(()), Some("second")));
    });
}

#[test]
fn a_dynamic_config_cannot_point_oauth_at_an_unlisted_location() {
    sim::run(1, |simulation| async move {
        let fixture = Fixture::new(&simulation, ADVERTISED).await;
        let url = ("listener.name.old.sasl.oauthbearer.jwks.endpoint.url", "file:/secrets");
        let error = fixture.alter(MAIN, &[url]).await.unwrap_err();
        assert!(error.contains("sasl.oauthbearer.allowed.urls"), "{error}");
    });
}

#[test]
fn a_broker_finds_a_controller_whose_first_address_drops_packets() {
    sim::run(1, |simulation| async move {
        let fixture = Fixture::new(&simulation, ADVERTISED).await;
        let second = simulation.host("second");
        let dropping = simulation.host("dropping");
        simulation.net.partition(&[second.ip], &[dropping.ip]);
        simulation
            .net
            .register_name_with_addresses("controllers", &[dropping.ip, fixture.host.ip]);
        let meta = b"version=1\nnode.id=2\ncluster.id=5L6g3nShT-eMCtK--X86sw\n";
        second.disk.create_dir_all(Path::new("/data")).unwrap();
        second.disk.replace(Path::new("/data/meta.properties"), meta).unwrap();
        let text = "process.roles=broker\nnode.id=2\ncontroller.listener.names=CONTROLLER\nlog.dirs=/data\n\
                    listeners=PLAINTEXT://second:9092\ncontroller.quorum.voters=1@controllers:9093\n";
        let config = parse_config(text);
        let started = Node::start(second.io(), NodeOptions::new(config)).await;
        assert_eq!(started.map(drop).map_err(|error| error.to_string()), Ok(()));
    });
}
