//! Reads the text files that users pass to tools, in the encodings that editors, spreadsheets and PowerShell save.
//! Also writes files that can contain secrets.

use std::io;
use std::path::Path;

use klamm_config::{decode_text, decode_valid_text};
use klamm_io::Io;

use crate::terminal::Terminal;

/// Returns the text of a file. Malformed bytes are replaced, as in Kafka's tools.
pub(crate) fn read(path: &str, terminal: &Terminal<'_>) -> io::Result<String> {
    Ok(decode_text(&terminal.io.disk.read(Path::new(path))?).into_owned())
}

/// Like [`read`], but malformed bytes are an error.
pub(crate) fn read_valid(path: &str, terminal: &Terminal<'_>) -> io::Result<String> {
    let bytes = terminal.io.disk.read(Path::new(path))?;
    Ok(decode_valid_text(&bytes)
        .ok_or_else(|| io::Error::other(MALFORMED))?
        .into_owned())
}

/// Replaces a file atomically with one that has mode 0600.
pub(crate) fn replace_privately(io: &Io, path: &Path, bytes: &[u8]) -> io::Result<()> {
    // Create the temporary file of `Disk::replace` with owner-only permissions, so that no other user can open it.
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let _ = io.disk.remove_file(Path::new(&temporary));
    io.disk.append(Path::new(&temporary), &[])?;
    io.disk.replace(path, bytes)
}

pub(crate) const MALFORMED: &str = "the file is not valid UTF-8; save it as UTF-8";
