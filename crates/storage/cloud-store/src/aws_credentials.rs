//! Provides the credentials of the S3 client to other AWS services, such as MSK.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_io::Io;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider};
use object_store::client::HttpConnector;
use object_store::{ClientOptions, RetryConfig};

use crate::assumed_role::{AssumedRole, AwsRole};
use crate::http::Connector;
use crate::{CloudSettings, Provider, s3};

/// The first configured of: static keys, a web identity, an ECS task role, an EKS pod identity, an EC2 instance profile.
#[derive(Clone)]
pub struct AwsCredentialChain(AwsCredentialProvider);

impl AwsCredentialChain {
    /// Selects the credentials without connecting. `options` are those of [`CloudSettings`].
    pub fn new(io: &Io, options: BTreeMap<String, String>, allows_instance_profile: bool) -> Result<Self, String> {
        // The library exposes its credential providers only through the client of a bucket.
        let settings = CloudSettings {
            provider: Provider::S3,
            bucket: "unused".to_owned(),
            options,
            storage_class: None,
            credentials_file: None,
        };
        let builder = settings.apply(io, AmazonS3Builder::new(), AmazonS3Builder::with_config)?;
        let has = |key| builder.get_config_value(&key).is_some();
        if has(Key::AccessKeyId) != has(Key::SecretAccessKey) {
            return Err("the access key ID and the secret access key must be set together".to_owned());
        }
        let is_configured = has(Key::AccessKeyId)
            || (has(Key::WebIdentityTokenFile) && has(Key::RoleArn))
            || has(Key::ContainerCredentialsRelativeUri)
            || (has(Key::ContainerCredentialsFullUri) && has(Key::ContainerAuthorizationTokenFile));
        if !is_configured && !allows_instance_profile {
            return Err("no AWS credentials are configured".to_owned());
        }
        let retry = RetryConfig {
            max_retries: 0,
            ..RetryConfig::default()
        };
        let builder = builder.with_retry(retry).with_http_connector(Connector::new(io));
        let [client, _] = s3::build(builder, &settings.bucket).map_err(|error| error.to_string())?;
        Ok(Self(client.credentials().clone()))
    }

    /// Returns the chain that uses these credentials to assume `role`.
    pub fn assume_role(self, io: &Io, role: AwsRole) -> Result<Self, String> {
        let http = Connector::new(io).connect(&ClientOptions::new().with_allow_http(true));
        Ok(Self(Arc::new(AssumedRole {
            io: io.clone(),
            http: http.map_err(|error| error.to_string())?,
            caller: self.0,
            role,
            current: Default::default(),
        })))
    }

    /// Returns the current credentials. Temporary ones are cached until shortly before they expire.
    pub async fn load(&self) -> Result<Arc<AwsCredential>, String> {
        let credentials = self.0.get_credential().await;
        credentials.map_err(|error| remove_queries(&error.to_string()))
    }
}

/// Removes the query of each URL in a message, because that of a request to STS contains the web identity token.
fn remove_queries(message: &str) -> String {
    let words = message
        .split(' ')
        .map(|word| word.split_once('?').map_or(word, |(url, _)| url));
    words.collect::<Vec<_>>().join(" ")
}
