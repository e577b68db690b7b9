//! Tests that other local users cannot read the files that hold passwords.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use klamm_testkit::{output, wait_until};

use crate::process::{format_storage, reserve_port_pair, start_broker, tool_command, write_properties};

/// Returns the bootstrap files, the directory of the metadata log and its files.
fn metadata_paths(root: &Path) -> Vec<PathBuf> {
    let log = root.join("data/__cluster_metadata-0");
    let files = fs::read_dir(&log).unwrap().map(|entry| entry.unwrap().path());
    let bootstrap_files = ["data", "other"].map(|dir| root.join(dir).join("bootstrap.checkpoint"));
    files.chain(bootstrap_files).chain([log.clone()]).collect()
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o7777
}

#[test]
fn new_and_existing_metadata_denies_other_users_and_keeps_the_permissions_of_its_group() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    let port = reserve_port_pair();
    let extra = format!(
        "log.dirs={0}/data,{0}/other\nmetadata.log.max.record.bytes.between.snapshots=1",
        root.display()
    );
    let file = write_properties(root, &root.join("data"), port, &extra);
    format_storage(
        &file,
        &[
            "--standalone",
            "--add-scram",
            "SCRAM-SHA-256=[name=admin,password=secret]",
        ],
    );
    assert_eq!(mode(&root.join("other/bootstrap.checkpoint")) & 0o007, 0);

    let node = start_broker(&file);
    output(&mut tool_command(
        &format!("127.0.0.1:{port}"),
        "topics --create --topic orders",
    ));
    wait_until(|| {
        let names = metadata_paths(root)
            .into_iter()
            .map(|path| path.file_name().unwrap().display().to_string());
        names
            .filter(|name| name.starts_with('0') && name.ends_with(".checkpoint"))
            .count()
            > 1
    });
    node.stop_cleanly();
    // Kubernetes sets these modes for an fsGroup, if Kafka or an earlier release has created the files.
    let shared_mode = |path: &Path| if path.is_dir() { 0o2775 } else { 0o664 };
    let paths = metadata_paths(root);
    for path in &paths {
        assert_eq!(mode(path) & 0o007, 0, "{}", path.display());
        fs::set_permissions(path, PermissionsExt::from_mode(shared_mode(path))).unwrap();
    }

    start_broker(&file).stop_cleanly();
    for path in metadata_paths(root) {
        assert_eq!(mode(&path) & 0o007, 0, "{}", path.display());
    }
    assert_eq!(mode(&root.join("data/__cluster_metadata-0")), 0o2770);
    assert_eq!(
        mode(&root.join("data/__cluster_metadata-0/00000000000000000000.log")),
        0o660
    );
}
