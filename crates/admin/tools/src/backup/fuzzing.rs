//! An entry point for fuzzing the parser of the file that `klamm export` writes.

use super::file::Backup;

/// Parses and validates a file, and writes it again. Returns `None` if the file is invalid.
pub fn rewrite_export_file(bytes: &[u8]) -> Option<Vec<u8>> {
    Backup::parse(bytes).ok()?.to_json().ok()
}
