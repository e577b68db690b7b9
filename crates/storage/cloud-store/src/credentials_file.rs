//! S3 credentials from a properties file that another program rotates (`aws.credentials.file` of Aiven's plugin).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use klamm_config::Properties;
use klamm_io::{Disk, Io, Monotonic};
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use parking_lot::Mutex;

#[derive(Debug)]
pub(crate) struct CredentialsFile {
    io: Io,
    path: PathBuf,
    /// The last valid credentials, and when the file was last read.
    current: Mutex<(Arc<AwsCredential>, Monotonic)>,
}

impl CredentialsFile {
    pub(crate) fn open(io: &Io, path: &Path) -> Result<Self, String> {
        let credentials =
            read(&*io.disk, path).map_err(|reason| format!("cannot read {}: {reason}", path.display()))?;
        Ok(Self {
            io: io.clone(),
            path: path.to_owned(),
            current: Mutex::new((Arc::new(credentials), io.clock.monotonic())),
        })
    }
}

#[async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let now = self.io.clock.monotonic();
        let (mut credentials, read_at) = self.current.lock().clone();
        if now.since(read_at) >= RELOAD_INTERVAL {
            let disk = self.io.disk.clone();
            let path = self.path.clone();
            // Keep the previous credentials while the file is being rewritten.
            if let Ok(reloaded) = self.io.disk_threads.run(move || read(&*disk, &path)).await {
                credentials = Arc::new(reloaded);
            }
            *self.current.lock() = (credentials.clone(), now);
        }
        Ok(credentials)
    }
}

fn read(disk: &dyn Disk, path: &Path) -> Result<AwsCredential, String> {
    let bytes = disk
        .read_small(path, FILE_BYTES_MAX)
        .map_err(|error| error.to_string())?;
    parse(&bytes)
}

fn parse(bytes: &[u8]) -> Result<AwsCredential, String> {
    let properties = Properties::parse_client_file(bytes).map_err(|error| error.to_string())?;
    let find = |key: &str| {
        let value = properties
            .get(&format!("rsm.config.storage.{key}"))
            .or(properties.get(key));
        value.map(|value| value.trim().to_owned())
    };
    let require = |key: &str| find(key).ok_or_else(|| format!("{key} is missing"));
    Ok(AwsCredential {
        key_id: require("aws.access.key.id")?,
        secret_key: require("aws.secret.access.key")?,
        token: find("aws.session.token"),
    })
}

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
const FILE_BYTES_MAX: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_may_have_a_prefix_and_the_file_may_come_from_windows() {
        let text = "\u{feff}aws.access.key.id=id \r\n\r\nrsm.config.storage.aws.secret.access.key=secret\r\n";
        let parsed = parse(text.as_bytes()).unwrap();
        assert_eq!(
            (&*parsed.key_id, &*parsed.secret_key, parsed.token),
            ("id", "secret", None)
        );
        assert_eq!(
            parse(b"aws.access.key.id=id").unwrap_err(),
            "aws.secret.access.key is missing"
        );
    }
}
