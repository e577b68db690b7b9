//! Implements [`ObjectStore`] for S3 and compatible servers, Google Cloud Storage and Azure Blob Storage.
//!
//! The `object_store` crate signs the requests and obtains the credentials. It reads the clock and the credential files itself,
//! so the simulator uses a simulated bucket instead. The connections use `klamm-io` and `klamm-tls`, with the node's default
//! trust store and proxy settings.

mod assumed_role;
mod aws_credentials;
mod credentials_file;
mod external_account;
mod http;
mod http_options;
mod listing;
mod s3;
mod settings;
mod store;

use std::sync::Arc;

use klamm_io::Io;
use klamm_io::object_store::ObjectStore;

pub use assumed_role::AwsRole;
pub use aws_credentials::AwsCredentialChain;
pub use http_options::is_ignored_option;
pub use settings::{CloudSettings, Provider};

/// Creates a client for a bucket without connecting. The error describes the invalid setting.
pub fn open(io: &Io, settings: &CloudSettings) -> Result<Arc<dyn ObjectStore>, String> {
    Ok(Arc::new(settings.build(io)?))
}
