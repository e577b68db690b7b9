//! The bucket and its layout, from `klamm.remote.storage.url` or from the keys of a remote storage manager that Klamm implements.
//!
//! The keys under `rsm.config.` have the names that Aiven's plugin uses. They also apply to a bucket that the URL selects.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use klamm_cloud_store::{CloudSettings, Provider, is_ignored_option};
use klamm_config::{AIVEN_STORAGE_MANAGER, LOCAL_TIERED_STORAGE, NodeConfig, keys};
use url::{Position, Url};

use crate::error::{Result, TieringError};

#[derive(Clone, Debug)]
pub struct StorageSettings {
    pub(crate) location: Location,
    /// The text before each key. It need not end with a slash.
    pub(crate) prefix: String,
    /// The settings of Aiven's layout, or `None` for the layout of `LocalTieredStorage`.
    pub(crate) aiven: Option<AivenSettings>,
    pub(crate) upload_bytes_per_second: Option<u64>,
    pub(crate) request_timeout: Duration,
    pub(crate) custom_metadata_bytes_max: usize,
    pub(crate) metadata_topic: MetadataTopicSettings,
    /// The configured keys that have no effect.
    pub unused_keys: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Directory(PathBuf),
    Cloud(CloudSettings),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct AivenSettings {
    pub(crate) chunk_bytes: u32,
    pub(crate) is_compressed: bool,
    /// Whether a segment whose first batch is compressed is not compressed again.
    pub(crate) has_compression_heuristic: bool,
    /// The ID of the key pair for new segments, if they are encrypted.
    pub(crate) active_key: Option<String>,
    /// The public and the private key file of each key pair.
    pub(crate) key_files: BTreeMap<String, [PathBuf; 2]>,
    /// The tags of the custom metadata fields, in ascending order.
    pub(crate) custom_fields: Vec<u32>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct MetadataTopicSettings {
    pub(crate) partitions: i32,
    pub(crate) replication_factor: i16,
    pub(crate) in_sync_min: i16,
    /// How long a write may take, including its replay.
    pub(crate) write_timeout: Duration,
}

/// The keys under one prefix. Reading a key removes it, so that the remaining keys can be reported.
struct PrefixedKeys {
    prefix: String,
    values: BTreeMap<String, String>,
}

impl StorageSettings {
    /// Returns the node's settings, or `None` if tiered storage is disabled.
    pub fn of_node(config: &NodeConfig) -> Result<Option<Self>> {
        let url = config.get(keys::KLAMM_REMOTE_STORAGE_URL);
        let is_enabled = config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE);
        is_enabled.then(|| Self::new(config, url.as_deref())).transpose()
    }

    /// Returns the settings for `url`, with the node's credentials and encryption keys. Without a URL, the node's remote storage
    /// manager determines the bucket.
    pub fn new(config: &NodeConfig, url: Option<&str>) -> Result<Self> {
        let rsm = &mut PrefixedKeys::new(config, config.get(keys::REMOTE_LOG_STORAGE_MANAGER_IMPL_PREFIX));
        let rlmm = &mut PrefixedKeys::new(config, config.get(keys::REMOTE_LOG_METADATA_MANAGER_IMPL_PREFIX));
        let class = config.get(keys::REMOTE_LOG_STORAGE_MANAGER_CLASS_NAME);
        if class.is_some() && config.get(keys::KLAMM_REMOTE_STORAGE_URL).is_some() {
            return Err(invalid(format!("Set either {URL_KEY} or {CLASS_KEY}, but not both.")));
        }
        let (location, prefix, aiven) = match (url, class.as_deref()) {
            (Some(url), _) => {
                let (location, prefix) = parse_url(url, rsm)?;
                (location, prefix, Some(AivenSettings::new(rsm)?))
            }
            (None, Some(AIVEN_STORAGE_MANAGER)) => {
                let prefix = rsm.take("key.prefix").unwrap_or_default();
                (aiven_location(rsm)?, prefix, Some(AivenSettings::new(rsm)?))
            }
            (None, Some(LOCAL_TIERED_STORAGE)) => {
                let location = Location::Directory(rsm.require("dir")?.into());
                (location, "kafka-tiered-storage/".to_owned(), None)
            }
            (None, _) => {
                return Err(invalid(format!(
                    "remote.log.storage.system.enable is true, but no remote storage is configured. Set {URL_KEY} or {CLASS_KEY}."
                )));
            }
        };
        let is_s3 = matches!(&location, Location::Cloud(cloud) if cloud.provider == Provider::S3);
        let relative = prefix
            .strip_prefix('/')
            .filter(|_| is_s3 && url.is_none())
            .unwrap_or(&prefix);
        let mut directories = relative.split('/').rev().skip(1);
        if directories.any(|name| ["", ".", ".."].contains(&name)) || prefix.contains(char::is_control) {
            return Err(invalid(
                "The key prefix must be a relative path without empty, '.' or '..' parts. Only a key.prefix for S3 may start with a slash.",
            ));
        }
        Ok(Self {
            location,
            prefix,
            aiven,
            upload_bytes_per_second: rsm.parse("upload.rate.limit.bytes.per.second")?,
            request_timeout: config.duration(keys::KLAMM_REMOTE_REQUEST_TIMEOUT_MS),
            custom_metadata_bytes_max: config.get(keys::REMOTE_LOG_METADATA_CUSTOM_METADATA_MAX_BYTES) as usize,
            metadata_topic: MetadataTopicSettings::new(config, rlmm)?,
            unused_keys: rsm.remaining().chain(rlmm.remaining()).collect(),
        })
    }

    /// Describes the bucket for messages.
    pub fn describe(&self) -> String {
        let prefix = &self.prefix;
        match &self.location {
            Location::Directory(root) => format!("file://{}/{prefix}", root.display()),
            Location::Cloud(cloud) => {
                let scheme = SCHEMES.iter().find(|(_, provider)| *provider == cloud.provider);
                format!(
                    "{}://{}/{prefix}",
                    scheme.map_or("", |(scheme, _)| scheme),
                    cloud.bucket
                )
            }
        }
    }
}

fn parse_url(text: &str, rsm: &mut PrefixedKeys) -> Result<(Location, String)> {
    // The message does not repeat the URL, which may have credentials by mistake.
    let malformed = || {
        invalid(
            "The URL of the remote storage must be s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or \
             file:///DIRECTORY, without credentials or a query.",
        )
    };
    let url = Url::parse(text).map_err(|_| malformed())?;
    // Object keys and directory names are literal, so the path must not be percent-encoded or normalized.
    let path = text.strip_prefix(&url[..Position::AfterHost]).ok_or_else(malformed)?;
    if url.scheme() == "file" && !url.has_host() && path.starts_with('/') {
        return Ok((Location::Directory(path.into()), String::new()));
    }
    let (_, provider) = SCHEMES
        .iter()
        .find(|(name, _)| *name == url.scheme())
        .ok_or_else(malformed)?;
    // A password with an unescaped slash would end up in the path.
    let bucket = url
        .host_str()
        .filter(|_| !text.contains(['@', '?']))
        .ok_or_else(malformed)?;
    let path = path
        .strip_prefix('/')
        .or(path.is_empty().then_some(""))
        .ok_or_else(malformed)?;
    let prefix = match path.trim_end_matches('/') {
        "" => String::new(),
        path => format!("{path}/"),
    };
    Ok((cloud_location(*provider, bucket.to_owned(), false, rsm)?, prefix))
}

fn aiven_location(rsm: &mut PrefixedKeys) -> Result<Location> {
    let class = rsm.require("storage.backend.class")?;
    let (provider, bucket_key) = match class.strip_prefix("io.aiven.kafka.tieredstorage.storage.") {
        Some("filesystem.FileSystemStorage") => return Ok(Location::Directory(rsm.require("storage.root")?.into())),
        Some("s3.S3Storage") => (Provider::S3, "storage.s3.bucket.name"),
        Some("gcs.GcsStorage") => (Provider::Gcs, "storage.gcs.bucket.name"),
        Some("azure.AzureBlobStorage") => (Provider::Azure, "storage.azure.container.name"),
        _ => {
            return Err(rsm.invalid(
                "storage.backend.class",
                "one of the plugin's S3, GCS, Azure and file system classes",
            ));
        }
    };
    let bucket = rsm.require(bucket_key)?;
    cloud_location(provider, bucket, true, rsm)
}

/// `prefers_virtual_host` is the default of the AWS SDK, which puts the bucket into the host name where that is possible.
fn cloud_location(
    provider: Provider,
    bucket: String,
    prefers_virtual_host: bool,
    rsm: &mut PrefixedKeys,
) -> Result<Location> {
    let mut options = BTreeMap::new();
    if let Some(text) = rsm.take("storage.azure.connection.string") {
        options = parse_connection_string(&text);
    }
    for (_, key, option) in OPTIONS.iter().filter(|(own, ..)| *own == provider) {
        options.extend(rsm.take(key).map(|value| ((*option).to_owned(), value)));
    }
    if provider == Provider::S3 {
        if rsm.flag("storage.aws.checksum.check.enabled")? == Some(true) {
            options.insert("aws_checksum_algorithm".to_owned(), "sha256".to_owned());
        }
        let endpoint = options.get("endpoint");
        let is_address = endpoint.is_some_and(|url| Url::parse(url).is_ok_and(|url| url.domain().is_none()));
        let endpoint = endpoint.and_then(|url| url.split_once("://"));
        let endpoint = endpoint.map(|(scheme, host)| (scheme.to_owned(), host.to_owned()));
        let is_possible = !bucket.contains('.') && !is_address;
        let is_path_style = rsm.flag("storage.s3.path.style.access.enabled")?;
        if is_possible && !is_path_style.unwrap_or(!prefers_virtual_host) {
            options.insert("virtual_hosted_style_request".to_owned(), "true".to_owned());
            options
                .extend(endpoint.map(|(scheme, host)| ("endpoint".to_owned(), format!("{scheme}://{bucket}.{host}"))));
        }
    }
    rsm.values.retain(|key, value| {
        let Some(name) = key.strip_prefix(NATIVE_PREFIX) else {
            return true;
        };
        let name = name.replace('.', "_");
        let is_unused = is_ignored_option(&name, value);
        options.insert(name, value.clone());
        is_unused
    });
    // Unless they are disabled, the default credentials apply whenever no others are configured.
    let is_credential = |name: &String| {
        ["service_account", "credentials", "token"]
            .iter()
            .any(|part| name.contains(part))
    };
    if provider == Provider::Gcs
        && rsm.flag("storage.gcs.credentials.default")? == Some(false)
        && !options.keys().any(is_credential)
    {
        options.insert("service_account_key".to_owned(), ANONYMOUS_GCS_ACCOUNT.to_owned());
    }
    Ok(Location::Cloud(CloudSettings {
        provider,
        bucket,
        options,
        storage_class: rsm.take("storage.s3.storage.class"),
        credentials_file: rsm.take("storage.aws.credentials.file").map(PathBuf::from),
    }))
}

/// Converts an Azure connection string to options.
fn parse_connection_string(text: &str) -> BTreeMap<String, String> {
    let fields = text.split(';').filter_map(|field| field.trim().split_once('='));
    let fields: BTreeMap<&str, &str> = fields.collect();
    let mut options = BTreeMap::new();
    if let (Some(account), Some(suffix)) = (fields.get("AccountName"), fields.get("EndpointSuffix")) {
        let scheme = fields.get("DefaultEndpointsProtocol").unwrap_or(&"https");
        options.insert("endpoint".to_owned(), format!("{scheme}://{account}.blob.{suffix}"));
    }
    for (field, option) in [
        ("AccountName", "account_name"),
        ("AccountKey", "account_key"),
        ("SharedAccessSignature", "sas_token"),
        ("BlobEndpoint", "endpoint"),
        ("UseDevelopmentStorage", "use_emulator"),
    ] {
        options.extend(fields.get(field).map(|value| (option.to_owned(), (*value).to_owned())));
    }
    options
}

impl AivenSettings {
    fn new(rsm: &mut PrefixedKeys) -> Result<Self> {
        if rsm
            .take("segment.format")
            .is_some_and(|format| !format.eq_ignore_ascii_case("kafka"))
        {
            return Err(rsm.invalid("segment.format", "kafka"));
        }
        let is_compressed = rsm.flag("compression.enabled")?.unwrap_or(false);
        let is_encrypted = rsm.flag("encryption.enabled")?.unwrap_or(false);
        let mut key_files = BTreeMap::new();
        for id in rsm.list("encryption.key.pairs") {
            let mut file = |kind: &str| rsm.require(&format!("encryption.key.pairs.{id}.{kind}.key.file"));
            let files = [file("public")?.into(), file("private")?.into()];
            key_files.insert(id, files);
        }
        let active_key = rsm
            .take("encryption.key.pair.id")
            .filter(|id| is_encrypted && key_files.contains_key(id));
        if is_encrypted && active_key.is_none() {
            return Err(rsm.invalid("encryption.key.pair.id", "one of the IDs in encryption.key.pairs"));
        }
        let fields = rsm.list("custom.metadata.fields.include");
        if !fields.iter().all(|field| CUSTOM_FIELDS.contains(&field.as_str())) {
            return Err(rsm.invalid(
                "custom.metadata.fields.include",
                &format!("a list of {}", CUSTOM_FIELDS.join(", ")),
            ));
        }
        let is_included = |tag: &u32| fields.iter().any(|field| field == CUSTOM_FIELDS[*tag as usize]);
        // A read downloads whole chunks of a compressed or encrypted segment.
        let default_chunk_bytes = if is_compressed || is_encrypted {
            1 << 20
        } else {
            4 << 20
        };
        let chunk_bytes = rsm.parse("chunk.size")?.unwrap_or(default_chunk_bytes);
        if !(1..=CHUNK_BYTES_MAX).contains(&chunk_bytes) {
            return Err(rsm.invalid("chunk.size", &format!("between 1 and {CHUNK_BYTES_MAX}")));
        }
        Ok(Self {
            chunk_bytes,
            is_compressed,
            has_compression_heuristic: rsm.flag("compression.heuristic.enabled")?.unwrap_or(false),
            active_key,
            key_files,
            custom_fields: (0..CUSTOM_FIELDS.len() as u32).filter(is_included).collect(),
        })
    }
}

impl MetadataTopicSettings {
    fn new(config: &NodeConfig, rlmm: &mut PrefixedKeys) -> Result<Self> {
        // Kafka's default is always 3, with which a smaller cluster could never create the topic.
        let default_factor = config.get(keys::OFFSETS_TOPIC_REPLICATION_FACTOR).min(3);
        let replication_factor = rlmm
            .parse("remote.log.metadata.topic.replication.factor")?
            .unwrap_or(default_factor);
        let partitions = rlmm.parse(PARTITIONS_KEY)?.unwrap_or(50);
        if !(1..=PARTITIONS_MAX).contains(&partitions) {
            return Err(rlmm.invalid(PARTITIONS_KEY, &format!("between 1 and {PARTITIONS_MAX}")));
        }
        Ok(Self {
            partitions,
            replication_factor,
            in_sync_min: rlmm
                .parse("remote.log.metadata.topic.min.isr")?
                .unwrap_or(replication_factor.clamp(1, 2)),
            write_timeout: Duration::from_millis(rlmm.parse("remote.log.metadata.consume.wait.ms")?.unwrap_or(120_000)),
        })
    }
}

impl PrefixedKeys {
    fn new(config: &NodeConfig, prefix: String) -> Self {
        let own = config.properties().iter().filter_map(|property| {
            let key = property.key.strip_prefix(&prefix)?;
            Some((key.to_owned(), property.value.trim().to_owned()))
        });
        let values = own.collect();
        Self { prefix, values }
    }

    fn take(&mut self, key: &str) -> Option<String> {
        self.values.remove(key).filter(|value| !value.is_empty())
    }

    fn require(&mut self, key: &str) -> Result<String> {
        let missing = format!(
            "Missing required configuration \"{}{key}\" which has no default value.",
            self.prefix
        );
        self.take(key).ok_or_else(|| invalid(missing))
    }

    fn parse<T: FromStr>(&mut self, key: &str) -> Result<Option<T>> {
        let parsed = self.take(key).map(|value| value.parse()).transpose();
        parsed.map_err(|_| self.invalid(key, "a number in the permitted range"))
    }

    fn flag(&mut self, key: &str) -> Result<Option<bool>> {
        let parsed = self
            .take(key)
            .map(|value| value.to_ascii_lowercase().parse())
            .transpose();
        parsed.map_err(|_| self.invalid(key, "true or false"))
    }

    fn list(&mut self, key: &str) -> Vec<String> {
        let text = self.take(key).unwrap_or_default();
        text.split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(str::to_owned)
            .collect()
    }

    fn invalid(&self, key: &str, expected: &str) -> TieringError {
        invalid(format!(
            "Invalid value for configuration {}{key}: it must be {expected}.",
            self.prefix
        ))
    }

    fn remaining(&self) -> impl Iterator<Item = String> {
        self.values.keys().map(|key| format!("{}{key}", self.prefix))
    }
}

fn invalid(message: impl Into<String>) -> TieringError {
    TieringError::Config(message.into())
}

const URL_KEY: &str = keys::KLAMM_REMOTE_STORAGE_URL.name();
const CLASS_KEY: &str = keys::REMOTE_LOG_STORAGE_MANAGER_CLASS_NAME.name();
const PARTITIONS_KEY: &str = "remote.log.metadata.topic.num.partitions";
const PARTITIONS_MAX: i32 = 10_000;
/// The plugin's own limit for `chunk.size`.
pub(crate) const CHUNK_BYTES_MAX: u32 = i32::MAX as u32 / 2;
const SCHEMES: [(&str, Provider); 3] = [("s3", Provider::S3), ("gs", Provider::Gcs), ("az", Provider::Azure)];
/// The prefix of options that are passed to the `object_store` crate under their own names.
const NATIVE_PREFIX: &str = "klamm.";
/// The library's notation for no credentials. With its option `skip_signature`, uploads would still use the default ones.
const ANONYMOUS_GCS_ACCOUNT: &str =
    r#"{"client_email": "", "private_key": "", "private_key_id": "", "disable_oauth": true}"#;
/// The names of the custom metadata fields, by tag.
const CUSTOM_FIELDS: [&str; 3] = ["REMOTE_SIZE", "OBJECT_PREFIX", "OBJECT_KEY"];
/// The plugin's keys that correspond to an option of the `object_store` crate.
const OPTIONS: [(Provider, &str, &str); 12] = [
    (Provider::S3, "storage.s3.region", "region"),
    (Provider::S3, "storage.s3.endpoint.url", "endpoint"),
    (Provider::S3, "storage.aws.access.key.id", "access_key_id"),
    (Provider::S3, "storage.aws.secret.access.key", "secret_access_key"),
    (Provider::S3, "storage.aws.session.token", "session_token"),
    (Provider::Gcs, "storage.gcs.endpoint.url", "base_url"),
    (Provider::Gcs, "storage.gcs.credentials.json", "service_account_key"),
    (Provider::Gcs, "storage.gcs.credentials.path", "service_account"),
    (Provider::Azure, "storage.azure.account.name", "account_name"),
    (Provider::Azure, "storage.azure.account.key", "account_key"),
    (Provider::Azure, "storage.azure.sas.token", "sas_token"),
    (Provider::Azure, "storage.azure.endpoint.url", "endpoint"),
];

#[cfg(test)]
pub(crate) mod tests {
    use klamm_config::Properties;

    use super::*;

    pub(crate) fn parse(lines: &str) -> Result<StorageSettings> {
        let text = format!(
            "process.roles=broker\nnode.id=1\ncontroller.quorum.bootstrap.servers=controller:9093\n\
             controller.listener.names=CONTROLLER\nlisteners=PLAINTEXT://broker:9092\n{lines}"
        );
        let config = NodeConfig::from_properties(&Properties::parse_text(&text).unwrap(), &[]).unwrap();
        StorageSettings::of_node(&config).map(Option::unwrap)
    }

    fn options(settings: &StorageSettings) -> Vec<String> {
        let Location::Cloud(cloud) = &settings.location else {
            panic!("not a cloud bucket");
        };
        cloud
            .options
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect()
    }

    const AIVEN: &str = "remote.log.storage.system.enable=true\n\
        remote.log.storage.manager.class.name=io.aiven.kafka.tieredstorage.RemoteStorageManager\n\
        rsm.config.storage.backend.class=io.aiven.kafka.tieredstorage.storage.";

    #[test]
    fn a_url_alone_selects_the_bucket() {
        for (url, expected) in [
            ("s3://bucket", "s3://bucket/"),
            ("gs://bucket/a/b/", "gs://bucket/a/b/"),
            ("s3://Bucket/a b/é", "s3://Bucket/a b/é/"),
            ("file:///a b/%20#/../c", "file:///a b/%20#/../c/"),
            ("az://container/a", "az://container/a/"),
            ("file:///mnt/tier", "file:///mnt/tier/"),
        ] {
            assert_eq!(parse(&format!("{URL_KEY}={url}")).unwrap().describe(), expected);
        }
    }

    #[test]
    fn invalid_settings_are_named_without_their_values() {
        for (lines, expected) in [
            ("bucket", "must be s3://"),
            ("file://relative", "must be s3://"),
            ("s3://id:secret@bucket", "without credentials"),
            ("s3://id:/secret@bucket", "without credentials"),
            ("s3://bucket:9000/a", "must be s3://"),
            ("s3://bucket/a/../b", "key prefix"),
            ("s3://bucket\nrsm.config.chunk.size=0", "rsm.config.chunk.size"),
            ("s3://bucket\nrsm.config.compression.enabled=secret", "true or false"),
            (
                "s3://bucket\nrsm.config.encryption.enabled=true",
                "encryption.key.pair.id",
            ),
            (
                "s3://bucket\nrsm.config.encryption.key.pairs=a",
                "encryption.key.pairs.a.public.key.file",
            ),
            ("s3://bucket\nrsm.config.segment.format=iceberg", "segment.format"),
        ] {
            let error = parse(&format!("{URL_KEY}={lines}")).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
        assert!(parse("remote.log.storage.system.enable=true").is_err());
    }

    #[test]
    fn each_option_has_an_effect_or_is_reported() {
        for (line, is_unused) in [
            ("klamm.proxy.url=http://proxy:3128", false),
            ("klamm.proxy.url=socks5://proxy:1080", true),
            ("klamm.proxy.excludes=10.0.0.0/8", true),
            ("klamm.allow.invalid.certificates=true", true),
            ("klamm.aws.connect.timeout=1s", true),
            ("storage.aws.checksum.check.enabled=true", false),
        ] {
            let settings = parse(&format!("{URL_KEY}=s3://b\nrsm.config.{line}")).unwrap();
            assert_eq!(settings.unused_keys.len(), usize::from(is_unused), "{line}");
        }
    }

    #[test]
    fn checksums_leading_slashes_and_anonymous_access_are_configured_as_in_the_plugin() {
        let s3 = parse(&format!(
            "{AIVEN}s3.S3Storage\nrsm.config.storage.s3.bucket.name=b\nrsm.config.key.prefix=/kafka/\n\
             rsm.config.storage.aws.checksum.check.enabled=true"
        ))
        .unwrap();
        assert_eq!(
            (&*s3.prefix, &*options(&s3)[0]),
            ("/kafka/", "aws_checksum_algorithm=sha256")
        );
        let directory = format!(
            "{AIVEN}filesystem.FileSystemStorage\nrsm.config.storage.root=/tier\nrsm.config.key.prefix=/kafka/"
        );
        assert!(parse(&directory).unwrap_err().to_string().contains("key prefix"));
        let gcs = |flag: bool| {
            options(
                &parse(&format!(
                    "{URL_KEY}=gs://b\nrsm.config.storage.gcs.credentials.default={flag}"
                ))
                .unwrap(),
            )
        };
        assert!(gcs(true).is_empty() && gcs(false)[0].ends_with(ANONYMOUS_GCS_ACCOUNT));
    }

    #[test]
    fn the_configuration_of_the_aiven_plugin_is_translated() {
        let s3 = format!(
            "{AIVEN}s3.S3Storage\nrsm.config.storage.s3.bucket.name=b\nrsm.config.key.prefix=p-\n\
             rsm.config.fetch.chunk.cache.size=1\nrsm.config.klamm.aws.request.payer=true\nrsm.config.storage.s3.endpoint.url="
        );
        let settings = parse(&format!("{s3}https://store.example")).unwrap();
        assert_eq!(settings.describe(), "s3://b/p-");
        assert_eq!(settings.unused_keys, ["rsm.config.fetch.chunk.cache.size"]);
        let expected = [
            "aws_request_payer=true",
            "endpoint=https://b.store.example",
            "virtual_hosted_style_request=true",
        ];
        assert_eq!(options(&settings), expected);
        let settings = parse(&format!("{s3}http://127.0.0.1:9000")).unwrap();
        assert_eq!(
            options(&settings),
            ["aws_request_payer=true", "endpoint=http://127.0.0.1:9000"]
        );
        let azure = format!(
            "{AIVEN}azure.AzureBlobStorage\nrsm.config.storage.azure.container.name=c\n\
             rsm.config.storage.azure.connection.string=AccountName=a;AccountKey=aw==;EndpointSuffix=example"
        );
        let expected = ["account_key=aw==", "account_name=a", "endpoint=https://a.blob.example"];
        assert_eq!(options(&parse(&azure).unwrap()), expected);
    }
}
