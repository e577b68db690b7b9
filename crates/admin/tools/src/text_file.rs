//! Reads the text files that users pass to tools, in the encodings that editors, spreadsheets and PowerShell save.

use std::io;
use std::path::Path;

pub(crate) use klamm_config::decode_marked;

use crate::terminal::Terminal;

/// Returns the contents of a file without its byte-order mark. A file with a UTF-16 mark is converted to UTF-8.
pub(crate) fn read(path: &str, terminal: &Terminal<'_>) -> io::Result<Vec<u8>> {
    let bytes = terminal.io.disk.read(Path::new(path))?;
    Ok(decode_marked(&bytes).map_or(bytes, String::into_bytes))
}
