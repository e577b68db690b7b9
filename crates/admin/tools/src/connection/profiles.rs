//! Stores profiles in the user's configuration directory.
//!
//! `profiles/NAME.properties` is a file of Kafka's client properties with mode 0600. `selected-profile` holds a name.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use klamm_config::{Properties, decode_text};
use klamm_io::Io;

use super::{SERVERS_KEY, variable};
use crate::failure::{Failure, Outcome, bail, failure};
use crate::{suggestion, text_file};

pub(crate) struct ProfileStore {
    io: Io,
    directory: PathBuf,
}

impl ProfileStore {
    /// Returns `None` if the user has no configuration directory.
    pub(super) fn locate(io: &Io) -> Option<Self> {
        let candidates = [
            ("KLAMM_CONFIG_DIR", ""),
            ("XDG_CONFIG_HOME", "klamm"),
            ("HOME", ".config/klamm"),
        ];
        let directory = candidates
            .iter()
            .find_map(|(name, path)| Some(Path::new(variable(io, name)?).join(path)))?;
        Some(Self {
            io: io.clone(),
            directory,
        })
    }

    pub(crate) fn open(io: &Io) -> Result<Self, Failure> {
        Self::locate(io).ok_or_else(|| failure!("There is no directory for profiles. Set HOME or KLAMM_CONFIG_DIR."))
    }

    /// Returns the sorted names.
    pub(crate) fn names(&self) -> Result<Vec<String>, Failure> {
        let directory = self.directory.join(PROFILES);
        let entries = if_exists(self.io.disk.list(&directory), "list", &directory)?.unwrap_or_default();
        let names = entries.iter().filter_map(|entry| entry.name.strip_suffix(EXTENSION));
        let mut names: Vec<String> = names.filter(|name| is_valid_name(name)).map(str::to_owned).collect();
        names.sort();
        Ok(names)
    }

    pub(crate) fn path(&self, name: &str) -> Result<PathBuf, Failure> {
        if !is_valid_name(name) {
            bail!(
                "{name:?} is not a valid profile name. Use up to {NAME_BYTES_MAX} letters, digits, '.', '_' and '-', starting with a letter or digit."
            );
        }
        Ok(self.directory.join(PROFILES).join(format!("{name}{EXTENSION}")))
    }

    pub(crate) fn read(&self, name: &str) -> Result<Properties, Failure> {
        let path = self.path(name)?;
        let bytes = if_exists(self.io.disk.read_small(&path, FILE_BYTES_MAX), "read", &path)?;
        let properties = Properties::parse_client_file(&bytes.ok_or_else(|| self.not_found(name))?);
        let path = path.display();
        let properties = properties.map_err(|error| failure!("Cannot parse {path}: {error}. Correct the file."))?;
        if properties
            .get(SERVERS_KEY)
            .is_none_or(|servers| servers.trim().is_empty())
        {
            bail!("The profile '{name}' has no address. Add {SERVERS_KEY}=HOST:PORT to {path}.");
        }
        Ok(properties)
    }

    pub(crate) fn write(&self, name: &str, properties: &Properties) -> Outcome {
        self.replace(&self.path(name)?, &properties.to_text())
    }

    pub(crate) fn delete(&self, name: &str) -> Outcome {
        let path = self.path(name)?;
        if_exists(self.io.disk.remove_file(&path), "delete", &path)?.ok_or_else(|| self.not_found(name))
    }

    pub(crate) fn selected(&self) -> Result<Option<String>, Failure> {
        // A service or a container often has a HOME that it cannot enter, and so cannot have selected a profile there.
        if self
            .io
            .disk
            .exists(&self.directory)
            .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
        {
            return Ok(None);
        }
        let path = self.directory.join(SELECTION);
        let bytes = if_exists(self.io.disk.read_small(&path, FILE_BYTES_MAX), "read", &path)?.unwrap_or_default();
        Ok(Some(decode_text(&bytes).trim().to_owned()).filter(|name| !name.is_empty()))
    }

    pub(crate) fn select(&self, name: Option<&str>) -> Outcome {
        self.replace(
            &self.directory.join(SELECTION),
            &format!("{}\n", name.unwrap_or_default()),
        )
    }

    fn replace(&self, path: &Path, text: &str) -> Outcome {
        let created = self.io.disk.create_dir_all(&self.directory.join(PROFILES));
        let written = created.and_then(|()| text_file::replace_privately(&self.io, path, text.as_bytes()));
        written.map_err(|error| failure!("Cannot write {}: {error}", path.display()))
    }

    fn not_found(&self, name: &str) -> Failure {
        let hint = suggestion::did_you_mean(name, &self.names().unwrap_or_default());
        failure!(
            "The profile '{name}' does not exist.{hint} `klamm profile list` shows all profiles, and `klamm profile use` selects one."
        )
    }
}

fn if_exists<T>(result: io::Result<T>, action: &str, path: &Path) -> Result<Option<T>, Failure> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => bail!("Cannot {action} {}: {error}", path.display()),
    }
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

const PROFILES: &str = "profiles";
const SELECTION: &str = "selected-profile";
const EXTENSION: &str = ".properties";
const NAME_BYTES_MAX: usize = 64;
const FILE_BYTES_MAX: usize = 1 << 20;
