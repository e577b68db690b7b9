//! Keeps other local users from reading the metadata, which holds SCRAM credentials, delegation tokens and dynamic passwords.
//!
//! The permissions of the owner and the group stay, so Kafka can take the files back, and a Kubernetes volume still works with
//! another user in its `fsGroup`.

use std::io::ErrorKind;
use std::path::Path;

use klamm_io::Disk;

use crate::{METADATA_LOG_DIR, bootstrap};

/// Denies other users the access to the metadata in a log directory, including the files that Kafka or an earlier release has
/// created. A failure is only logged, because the files can belong to another user, or to a file system without permissions.
pub fn restrict_metadata_access(disk: &dyn Disk, dir: &Path) {
    let log_dir = dir.join(METADATA_LOG_DIR);
    for path in [&dir.join(bootstrap::FILE_NAME), &log_dir] {
        match disk.deny_other_users(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => tracing::warn!(
                path = %path.display(),
                %error,
                "cannot restrict the permissions of the metadata, which holds passwords; run chmod o= on it as its owner"
            ),
            _ => {}
        }
    }
    // The directory already protects these files. Their own permissions matter only for copies.
    for entry in disk.list(&log_dir).unwrap_or_default() {
        let _ = disk.deny_other_users(&log_dir.join(entry.name));
    }
}
