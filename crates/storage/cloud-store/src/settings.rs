//! The settings of a bucket, and their translation for the `object_store` crate.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use hyper::Uri;
use klamm_io::{Io, ProcessEnvironment};
use object_store::aws::AmazonS3Builder;
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::HttpConnector;
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ClientConfigKey, ClientOptions, RetryConfig};
use serde_json::Value;
use url::Url;

use crate::credentials_file::CredentialsFile;
use crate::external_account::{ExternalAccount, FILE_BYTES_MAX};
use crate::http::Connector;
use crate::s3;
use crate::store::CloudStore;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    S3,
    Gcs,
    Azure,
}

#[derive(Clone, PartialEq, Eq)]
pub struct CloudSettings {
    pub provider: Provider,
    /// The name of the bucket or container.
    pub bucket: String,
    /// Options by the names of the `object_store` crate, such as `endpoint` or `access_key_id`. They take precedence over the
    /// provider's environment variables.
    pub options: BTreeMap<String, String>,
    pub storage_class: Option<String>,
    /// A properties file with S3 credentials, which may be replaced while the node runs.
    pub credentials_file: Option<PathBuf>,
}

impl CloudSettings {
    pub(crate) fn build(&self, io: &Io) -> Result<CloudStore, String> {
        if !is_plain_name(&self.bucket) {
            return Err("the bucket's name may have only letters, digits, '-', '.' and '_'".to_owned());
        }
        let connector = Connector::new(io);
        // The connector retries, because the library would log every attempt.
        let retry = RetryConfig {
            max_retries: 0,
            ..RetryConfig::default()
        };
        let describe = |error: object_store::Error| error.to_string();
        let storage_class = self.storage_class.clone();
        let client: Arc<dyn object_store::ObjectStore> = match self.provider {
            Provider::S3 => {
                let mut builder = self.apply(io, AmazonS3Builder::new(), AmazonS3Builder::with_config)?;
                if let Some(path) = &self.credentials_file {
                    builder = builder.with_credentials(Arc::new(CredentialsFile::open(io, path)?));
                }
                let builder = builder.with_retry(retry).with_http_connector(connector);
                let clients = s3::build(builder, &self.bucket).map_err(describe)?;
                return Ok(CloudStore::for_s3(clients, storage_class));
            }
            Provider::Gcs => {
                let builder = self.configure_gcs(io, &connector)?;
                let builder = builder.with_bucket_name(&self.bucket).with_retry(retry);
                Arc::new(builder.with_http_connector(connector).build().map_err(describe)?)
            }
            Provider::Azure => {
                let mut builder = self.apply(io, MicrosoftAzureBuilder::new(), MicrosoftAzureBuilder::with_config)?;
                // A shared access signature for an endpoint needs no account name, but the library does.
                let has = |key| builder.get_config_value(&key).is_some();
                if has(AzureConfigKey::SasKey) && has(AzureConfigKey::Endpoint) && !has(AzureConfigKey::AccountName) {
                    builder = builder.with_account("account");
                }
                let builder = builder.with_container_name(&self.bucket).with_retry(retry);
                Arc::new(builder.with_http_connector(connector).build().map_err(describe)?)
            }
        };
        Ok(CloudStore::new(client, storage_class))
    }

    /// Selects the credentials by the `type` in their JSON, as Google's libraries do. The library would assume a service account.
    fn configure_gcs(&self, io: &Io, connector: &Connector) -> Result<GoogleCloudStorageBuilder, String> {
        use GoogleConfigKey::{ApplicationCredentials, Client, ServiceAccount, ServiceAccountKey};

        let builder = self.apply(
            io,
            GoogleCloudStorageBuilder::new(),
            GoogleCloudStorageBuilder::with_config,
        )?;
        let get = |key| builder.get_config_value(&key);
        let inline = get(ServiceAccountKey).map(String::into_bytes);
        let path = get(ServiceAccount)
            .or(get(ApplicationCredentials))
            .filter(|_| inline.is_none());
        // The library reports credentials that cannot be read or parsed.
        let json = inline.or_else(|| io.disk.read_small(path.as_deref()?.as_ref(), FILE_BYTES_MAX).ok());
        let config: Value = json
            .and_then(|json| serde_json::from_str(&klamm_config::decode_text(&json)).ok())
            .unwrap_or_default();
        let without_account = self.apply(io, GoogleCloudStorageBuilder::new(), |builder, key, value| match key {
            ServiceAccount | ServiceAccountKey => builder,
            key => builder.with_config(key, value),
        })?;
        match (config["type"].as_str(), path) {
            (Some("authorized_user"), Some(path)) => Ok(without_account.with_application_credentials(path)),
            (Some("external_account"), _) => {
                let mut options = ClientOptions::new();
                for key in [
                    ClientConfigKey::AllowHttp,
                    ClientConfigKey::ProxyUrl,
                    ClientConfigKey::ProxyExcludes,
                ] {
                    if let Some(value) = get(Client(key)) {
                        options = options.with_config(key, value);
                    }
                }
                let http = connector.connect(&options).map_err(|error| error.to_string())?;
                Ok(without_account.with_credentials(Arc::new(ExternalAccount::new(io, http, config)?)))
            }
            _ if config.get("private_key").is_some() => {
                Ok(without_account.with_service_account_key(config.to_string()))
            }
            _ => Ok(builder),
        }
    }

    /// Passes the defaults, the environment variables and the options to `builder`, in ascending order of precedence.
    pub(crate) fn apply<B, K: FromStr>(
        &self,
        io: &Io,
        mut builder: B,
        set: impl Fn(B, K, String) -> B,
    ) -> Result<B, String> {
        let variables = self.variables(&io.environment);
        let mut values = variables.iter().chain(&self.options);
        let is_plaintext = values.any(|(name, value)| name.contains("endpoint") && value.starts_with("http://"));
        // The operator chooses the endpoint's scheme. TLS protects a request body, so only without TLS is the body also hashed
        // for the signature. Not every server that is compatible with S3 or GCS can delete several objects in one request.
        let defaults = [
            ("allow_http", true),
            ("aws_unsigned_payload", !is_plaintext),
            ("aws_disable_bulk_delete", true),
            ("google_disable_bulk_delete", true),
        ];
        let defaults = defaults.map(|(name, value)| (name.to_owned(), value.to_string()));
        for (name, value) in defaults.into_iter().chain(variables) {
            if let Ok(key) = name.parse() {
                validate(&name.to_ascii_uppercase(), &value)?;
                builder = set(builder, key, value);
            }
        }
        for (name, value) in &self.options {
            let key = name.parse().map_err(|_| format!("this store has no option {name}"))?;
            validate(name, value)?;
            builder = set(builder, key, value.clone());
        }
        Ok(builder)
    }

    /// Returns the provider's environment variables, with lowercase names. Configured credentials exclude those of the
    /// environment, because a mixture of both would be invalid or would select another identity.
    fn variables(&self, environment: &ProcessEnvironment) -> BTreeMap<String, String> {
        let prefix = match self.provider {
            Provider::S3 => "AWS_",
            Provider::Gcs => "GOOGLE_",
            Provider::Azure => "AZURE_",
        };
        let has_credentials = CREDENTIAL_OPTIONS.iter().any(|name| self.options.contains_key(*name));
        let applies = |name: &str| {
            if name.contains("ENDPOINT") && !name.ends_with("_STS") {
                !self.options.contains_key("endpoint")
            } else {
                !has_credentials || name.ends_with("REGION") || name.ends_with("ACCOUNT_NAME")
            }
        };
        let is_own =
            |name: &str| name.starts_with(prefix) || (self.provider == Provider::Azure && name == "IDENTITY_ENDPOINT");
        let own = environment
            .variables()
            .filter(|(name, value)| is_own(name) && applies(name) && !value.trim().is_empty());
        // A variable that is set from a file often ends with a line break.
        own.map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
            .collect()
    }
}

/// Rejects a value that cannot be part of a URL or a header, because the library panics when it signs such a request. The error
/// omits the value, which may be a secret.
fn validate(name: &str, value: &str) -> Result<(), String> {
    let has = |part: &str| name.to_ascii_lowercase().contains(part);
    // `use_fabric_endpoint` is a flag.
    let is_url = (has("endpoint") && !has("fabric")) || has("base_url");
    if is_url && !is_http_url(value) {
        Err(format!("{name} must be a URL such as https://HOST or http://HOST:PORT"))
    } else if has("region") && !is_plain_name(value) {
        Err(format!("{name} must be a name such as eu-central-1"))
    } else if (has("token") || has("access_key_id")) && value.contains(char::is_control) {
        Err(format!("{name} must not contain a line break"))
    } else {
        Ok(())
    }
}

/// `object_store` parses an endpoint with both libraries, and each accepts texts that the other rejects.
fn is_http_url(text: &str) -> bool {
    let is_http = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https"));
    text.parse().is_ok_and(is_http) && Url::parse(text).is_ok()
}

/// Returns whether `name` needs no escaping in a host name or a path. Azure's predefined containers start with `$`.
fn is_plain_name(name: &str) -> bool {
    name.chars().all(|c| c.is_ascii_alphanumeric() || "-._$".contains(c))
}

/// Omits the values of the options, which include secrets.
impl std::fmt::Debug for CloudSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} {} {:?}", self.provider, self.bucket, self.options.keys())
    }
}

const CREDENTIAL_OPTIONS: [&str; 5] = [
    "access_key_id",
    "service_account",
    "service_account_key",
    "account_key",
    "sas_token",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn s3(bucket: &str, options: &[(&str, &str)]) -> CloudSettings {
        let static_options = [
            ("endpoint", "http://127.0.0.1:1"),
            ("access_key_id", "id"),
            ("secret_access_key", "key"),
        ];
        let options = static_options.iter().chain(options);
        CloudSettings {
            provider: Provider::S3,
            bucket: bucket.to_owned(),
            options: options
                .map(|&(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            storage_class: None,
            credentials_file: None,
        }
    }

    #[test]
    fn a_value_that_cannot_be_part_of_a_request_is_rejected() {
        let io = Io {
            environment: ProcessEnvironment::default(),
            ..Io::real(1).unwrap()
        };
        for (name, value) in [
            ("endpoint", "secret:9000"),
            ("endpoint", "\"http://secret\""),
            ("endpoint", "http://secret:9000 # comment"),
            ("endpoint", "http://secret:90000"),
            ("endpoint", "http://127.0.0.256"),
            ("region", "secret region"),
            ("session_token", "secret\nline"),
        ] {
            let error = s3("bucket", &[(name, value)]).build(&io).unwrap_err();
            assert!(error.starts_with(name) && !error.contains("secret"), "{value}: {error}");
        }
        assert!(s3("<bucket>", &[]).build(&io).unwrap_err().contains("bucket's name"));
        for url in ["https://store.example", "http://store1:9000/path/", "http://[::1]:9000"] {
            s3("my.bucket-1", &[("endpoint", url)]).build(&io).unwrap();
        }
    }

    #[test]
    fn environment_variables_are_trimmed_and_empty_ones_are_ignored() {
        let environment = ProcessEnvironment::new([("AWS_REGION", "region\r\n"), ("AWS_DEFAULT_REGION", "")]);
        let expected = BTreeMap::from([("aws_region".to_owned(), "region".to_owned())]);
        assert_eq!(s3("bucket", &[]).variables(&environment), expected);
    }

    #[test]
    fn configured_credentials_and_endpoints_exclude_those_of_the_environment() {
        let names = [
            "AWS_SESSION_TOKEN",
            "AWS_REGION",
            "AWS_ENDPOINT_URL_S3",
            "GOOGLE_BUCKET",
        ];
        let environment = ProcessEnvironment::new(names.map(|name| (name, "value")));
        for (option, expected) in [
            (
                "region",
                &["aws_endpoint_url_s3", "aws_region", "aws_session_token"][..],
            ),
            ("access_key_id", &["aws_endpoint_url_s3", "aws_region"]),
            ("endpoint", &["aws_region", "aws_session_token"]),
        ] {
            let settings = CloudSettings {
                provider: Provider::S3,
                bucket: "bucket".to_owned(),
                options: [(option.to_owned(), "secret".to_owned())].into(),
                storage_class: None,
                credentials_file: None,
            };
            assert_eq!(settings.variables(&environment).keys().collect::<Vec<_>>(), expected);
            assert!(!format!("{settings:?}").contains("secret"));
        }
    }
}
