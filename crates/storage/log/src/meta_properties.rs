//! `meta.properties`: the cluster, node and directory IDs of a log directory (KIP-631, KIP-858).
//!
//! ```text
//! #
//! #Sat Nov 21 09:06:16 UTC 2026
//! node.id=1
//! directory.id=kYBaPZRLQi6J-M1wDg39ag
//! version=1
//! cluster.id=gfag2dlgQ-qM0odU93oE8Q
//! ```
//! This is a Java properties file, and the two comment lines and the key order match Java's writer. It is written when
//! the directory is formatted or is assigned an ID: temporary file, sync, rename, directory sync. Brokers migrated from
//! ZooKeeper keep version 0, which has `broker.id` instead of `node.id`.

use std::fmt::Write;
use std::io::ErrorKind;
use std::path::Path;

use klamm_io::Disk;
use klamm_types::{NodeId, Timestamp, Uuid};

use crate::error::{DiskContext, LogError, Result};

pub const FILE_NAME: &str = "meta.properties";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaProperties {
    pub cluster_id: String,
    pub node_id: NodeId,
    /// `None` if the directory was last used by a version before Kafka 3.7. The caller must then assign and write an
    /// ID.
    pub directory_id: Option<Uuid>,
}

impl MetaProperties {
    /// Reads the file. Returns `None` if the directory is not formatted.
    ///
    /// # Errors
    /// `Corrupt` if the file is invalid. A node never guesses its identity.
    pub fn read(disk: &dyn Disk, log_dir: &Path) -> Result<Option<Self>> {
        let path = log_dir.join(FILE_NAME);
        let bytes = match disk.read(&path) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(e).disk("read", &path),
        };
        let parsed = Self::parse(&bytes);
        parsed.map(Some).map_err(|reason| LogError::Corrupt { path, reason })
    }

    pub fn write(&self, disk: &dyn Disk, log_dir: &Path, now: Timestamp) -> Result<()> {
        let path = log_dir.join(FILE_NAME);
        disk.replace(&path, self.to_text(now).as_bytes()).disk("write", &path)
    }

    fn parse(bytes: &[u8]) -> std::result::Result<Self, String> {
        let text = std::str::from_utf8(bytes).map_err(|_| "not valid UTF-8")?;
        let properties: Vec<(String, String)> = text.lines().filter_map(parse_property).collect();
        let find = |key| properties.iter().rev().find(|(k, _)| k == key).map(|(_, v)| v.as_str());
        let id_key = match find("version").unwrap_or("0") {
            "0" => "broker.id",
            "1" => "node.id",
            version => return Err(format!("unsupported version {version:.20}")),
        };
        let node_id = find(id_key).ok_or_else(|| format!("{id_key} was not found"))?;
        let node_id = node_id
            .parse()
            .map_err(|_| format!("unable to read {id_key} as a number"))?;
        let directory_id = find("directory.id").map(str::parse).transpose();
        Ok(Self {
            cluster_id: find("cluster.id").ok_or("cluster.id was not found")?.to_owned(),
            node_id: NodeId(node_id),
            directory_id: directory_id.map_err(|e| format!("unable to read directory.id: {e}"))?,
        })
    }

    fn to_text(&self, now: Timestamp) -> String {
        let mut text = format!("#\n#{}\nnode.id={}\n", java_date(now), self.node_id);
        if let Some(id) = self.directory_id {
            let _ = writeln!(text, "directory.id={}", escape(&id.to_string()));
        }
        let _ = writeln!(text, "version=1\ncluster.id={}", escape(&self.cluster_id));
        text
    }
}

/// Splits a line of a Java properties file into key and value. Returns `None` for comments and blank lines.
/// Continuation lines are unsupported, because no writer of this file produces them.
fn parse_property(line: &str) -> Option<(String, String)> {
    let line = line.trim_start();
    if line.is_empty() || line.starts_with(['#', '!']) {
        return None;
    }
    let mut key = String::new();
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => key.push(unescape(&mut chars)),
            '=' | ':' | ' ' | '\t' => break,
            c => key.push(c),
        }
    }
    let rest = chars.as_str().trim_start().trim_start_matches(['=', ':']).trim_start();
    let mut value = String::new();
    let mut chars = rest.chars();
    while let Some(c) = chars.next() {
        value.push(if c == '\\' { unescape(&mut chars) } else { c });
    }
    Some((key, value))
}

/// Decodes the escape sequence after a backslash.
fn unescape(chars: &mut std::str::Chars<'_>) -> char {
    match chars.next() {
        Some('t') => '\t',
        Some('n') => '\n',
        Some('r') => '\r',
        Some('f') => '\x0c',
        Some('u') => {
            let digits: String = chars.by_ref().take(4).collect();
            let code = u32::from_str_radix(&digits, 16).ok();
            code.and_then(char::from_u32).unwrap_or(char::REPLACEMENT_CHARACTER)
        }
        Some(c) => c,
        None => '\\',
    }
}

/// Escapes a value as Java's properties writer does.
fn escape(value: &str) -> String {
    let mut text = String::with_capacity(value.len());
    for (i, c) in value.chars().enumerate() {
        match c {
            '\\' | '=' | ':' | '#' | '!' => text.extend(['\\', c]),
            ' ' if i == 0 => text.push_str("\\ "),
            '\t' => text.push_str("\\t"),
            '\n' => text.push_str("\\n"),
            '\r' => text.push_str("\\r"),
            '\x0c' => text.push_str("\\f"),
            c => text.push(c),
        }
    }
    text
}

/// Formats a time in UTC the way `java.util.Date` does, for example `Sat Nov 21 09:06:16 UTC 2026`.
fn java_date(now: Timestamp) -> String {
    let time = jiff::Timestamp::from_millisecond(now.0).unwrap_or_default();
    time.strftime("%a %b %d %H:%M:%S UTC %Y").to_string()
}

#[cfg(test)]
mod tests {
    use klamm_io::RealDisk;

    use super::*;

    const FROM_KAFKA: &str = "#\n#Sat Nov 21 09:06:16 UTC 2026\nnode.id=1\ndirectory.id=kYBaPZRLQi6J-M1wDg39ag\n\
                              version=1\ncluster.id=gfag2dlgQ-qM0odU93oE8Q\n";

    #[test]
    fn kafkas_bytes_round_trip() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(MetaProperties::read(&RealDisk, dir.path()).unwrap(), None);
        std::fs::write(dir.path().join(FILE_NAME), FROM_KAFKA).unwrap();
        let properties = MetaProperties::read(&RealDisk, dir.path()).unwrap().unwrap();
        assert_eq!(properties.cluster_id, "gfag2dlgQ-qM0odU93oE8Q");
        assert_eq!(properties.node_id, NodeId(1));
        properties
            .write(&RealDisk, dir.path(), Timestamp(1_795_251_976_000))
            .unwrap();
        assert_eq!(
            std::fs::read(dir.path().join(FILE_NAME)).unwrap(),
            FROM_KAFKA.as_bytes()
        );
    }

    #[test]
    fn cluster_ids_with_special_characters_round_trip() {
        for cluster_id in ["a b:c=d", " lead", "back\\slash#!", "tab\there"] {
            let properties = MetaProperties {
                cluster_id: cluster_id.to_owned(),
                node_id: NodeId(7),
                directory_id: None,
            };
            let text = properties.to_text(Timestamp(0));
            assert_eq!(MetaProperties::parse(text.as_bytes()), Ok(properties), "{text}");
        }
    }

    #[test]
    fn version_0_from_zookeeper_is_parsed() {
        let text = "broker.id=1\ndirectory.id=kYBaPZRLQi6J-M1wDg39ag\nversion=0\ncluster.id=x\n";
        let properties = MetaProperties::parse(text.as_bytes()).unwrap();
        assert_eq!((properties.node_id, properties.cluster_id.as_str()), (NodeId(1), "x"));
        assert!(properties.directory_id.is_some());
    }

    #[test]
    fn invalid_files_are_rejected_with_a_reason() {
        for (text, expected) in [
            ("", "broker.id was not found"),
            ("version=2\n", "unsupported version 2"),
            ("version=1\nnode.id=1\n", "cluster.id was not found"),
            ("version=1\ncluster.id=x\n", "node.id was not found"),
            (
                "version=1\ncluster.id=x\nnode.id=a\n",
                "unable to read node.id as a number",
            ),
        ] {
            assert_eq!(MetaProperties::parse(text.as_bytes()), Err(expected.to_owned()));
        }
    }

    #[test]
    fn dates_use_the_java_format() {
        for (ms, expected) in [
            (0, "Thu Jan 01 00:00:00 UTC 1970"),
            (951_782_399_000, "Mon Feb 28 23:59:59 UTC 2000"),
            (951_782_400_000, "Tue Feb 29 00:00:00 UTC 2000"),
            (1_795_251_976_000, "Sat Nov 21 09:06:16 UTC 2026"),
            (4_102_444_800_000, "Fri Jan 01 00:00:00 UTC 2100"),
        ] {
            assert_eq!(java_date(Timestamp(ms)), expected);
        }
    }
}
