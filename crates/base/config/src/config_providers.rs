//! Resolves `${provider:path:key}` variables (KIP-297, KIP-421), which keep secrets out of the configuration.
//!
//! The caller decides which properties are resolved, because a client must not be able to read arbitrary files by sending a
//! value with a variable (CVE-2024-31141). The caller also supplies the files and environment variables.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use klamm_pattern::Pattern;

use crate::error::ConfigError;
use crate::kubernetes_providers::{KubernetesObject, KubernetesProvider};
use crate::properties::Properties;
use crate::value::{java_trim, split_list};

/// Access to the local files, environment variables and Java system properties that a configuration can refer to.
pub trait ProviderSource {
    /// Returns the content of a regular file, or `None` if there is no such file.
    fn file(&self, path: &Path) -> std::io::Result<Option<Vec<u8>>>;
    fn exists(&self, path: &Path) -> bool;
    /// Returns `path` with its symbolic links resolved, or `None` if the links cannot be resolved. The default
    /// implementation is for sources that have no symbolic links.
    fn real_path(&self, path: &Path) -> Option<PathBuf> {
        Some(path.to_owned())
    }
    /// Returns the value of an environment variable.
    fn variable(&self, name: &str) -> Option<String>;
    /// Returns the value of a Java system property that a JVM option defines.
    fn system_property(&self, name: &str) -> Option<&str>;
    /// Returns the data of a Secret or ConfigMap or the labels of a Node, or the reason why the object cannot be read.
    fn kubernetes_values(&self, _object: &KubernetesObject) -> Result<BTreeMap<String, String>, String> {
        Err("the Kubernetes API is not available".to_owned())
    }
}

/// A [`ProviderSource`] with files and system properties in memory, for tests and fuzzing.
#[derive(Clone, Debug, Default)]
pub struct MemorySource {
    files: BTreeMap<PathBuf, Vec<u8>>,
    system_properties: BTreeMap<String, String>,
}

impl MemorySource {
    pub fn with_file(mut self, path: &str, content: impl Into<Vec<u8>>) -> Self {
        self.files.insert(path.into(), content.into());
        self
    }

    pub fn with_system_property(mut self, name: &str, value: &str) -> Self {
        self.system_properties.insert(name.to_owned(), value.to_owned());
        self
    }
}

impl ProviderSource for MemorySource {
    fn file(&self, path: &Path) -> std::io::Result<Option<Vec<u8>>> {
        Ok(self.files.get(path).cloned())
    }

    fn exists(&self, path: &Path) -> bool {
        self.files.keys().any(|file| file.starts_with(path))
    }

    fn variable(&self, _name: &str) -> Option<String> {
        None
    }

    fn system_property(&self, name: &str) -> Option<&str> {
        self.system_properties.get(name).map(String::as_str)
    }
}

/// Properties in which every resolvable variable has been substituted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    pub properties: Properties,
    /// The keys in whose values a variable was substituted. Such values may be secrets, whatever the type of the key.
    pub provided_keys: Vec<String>,
    /// Warnings to log, one line each.
    pub warnings: Vec<String>,
}

/// Substitutes all variables whose provider is listed in `config.providers`. A variable that its provider has no value
/// for is left unchanged.
pub fn resolve(properties: &Properties, source: &dyn ProviderSource) -> Result<Resolved, ConfigError> {
    let mut lookup = Lookup {
        providers: providers(properties, source)?,
        source,
        warnings: Vec::new(),
    };
    let mut resolved = properties.clone();
    let mut provided_keys = Vec::new();
    for property in properties.iter() {
        let value = lookup.resolve(&property.value)?;
        if value != property.value {
            resolved.set_resolved(property, value);
            provided_keys.push(property.key.clone());
        }
    }
    Ok(Resolved {
        properties: resolved,
        provided_keys,
        warnings: lookup.warnings,
    })
}

/// Like [`resolve`], but for a client's properties. Kafka's allowlist of providers applies only to clients, not to a node's
/// properties file.
pub fn resolve_for_client(properties: &Properties, source: &dyn ProviderSource) -> Result<Resolved, ConfigError> {
    let names = split_list(java_trim(properties.get("config.providers").unwrap_or_default()));
    let classes = names
        .iter()
        .filter_map(|name| properties.get(&format!("{PREFIX}{name}.class")));
    for class in classes.map(java_trim) {
        let allowed = source.system_property(ALLOWED_PROVIDERS);
        if allowed.is_some_and(|allowed| allowed.split(',').all(|allowed| java_trim(allowed) != class)) {
            return Err(ConfigError::new(format!(
                "{class} is not allowed. Update System property '{ALLOWED_PROVIDERS}' to allow {class}"
            )));
        }
    }
    resolve(properties, source)
}

/// One of Kafka's built-in config providers, or a provider for Kubernetes objects. No others are supported.
enum Provider {
    File { allowed: Option<Vec<PathBuf>> },
    Directory { allowed: Option<Vec<PathBuf>> },
    Environment { allowed: Box<Pattern> },
    Kubernetes(KubernetesProvider),
}

struct Lookup<'a> {
    providers: BTreeMap<String, Provider>,
    source: &'a dyn ProviderSource,
    warnings: Vec<String>,
}

fn providers(properties: &Properties, source: &dyn ProviderSource) -> Result<BTreeMap<String, Provider>, ConfigError> {
    let mut providers = BTreeMap::new();
    let names = properties.get("config.providers").unwrap_or_default();
    for name in split_list(java_trim(names)) {
        let class_key = format!("{PREFIX}{name}.class");
        // As in Kafka, a provider without a class is ignored.
        let Some(class) = properties.get(&class_key) else {
            continue;
        };
        let param = |param: &str| properties.get(&format!("{PREFIX}{name}.param.{param}"));
        let allowed = || parse_allowed_paths(param("allowed.paths"), source);
        let class = java_trim(class);
        let provider = match class.strip_prefix("org.apache.kafka.common.config.provider.") {
            Some("FileConfigProvider") => Provider::File { allowed: allowed()? },
            Some("DirectoryConfigProvider") => Provider::Directory { allowed: allowed()? },
            Some("EnvVarConfigProvider") => Provider::Environment {
                allowed: Box::new(parse_allowlist_pattern(&name, param("allowlist.pattern"))?),
            },
            _ => {
                let reason = "Could not load config provider class or one of its dependencies";
                let provider = KubernetesProvider::new(class, param("separator"));
                Provider::Kubernetes(provider.ok_or_else(|| ConfigError::invalid(&class_key, class, reason))?)
            }
        };
        providers.insert(name, provider);
    }
    Ok(providers)
}

fn parse_allowed_paths(
    configured: Option<&str>,
    source: &dyn ProviderSource,
) -> Result<Option<Vec<PathBuf>>, ConfigError> {
    let Some(configured) = configured.filter(|configured| !configured.is_empty()) else {
        return Ok(None);
    };
    let mut allowed = Vec::new();
    for path in configured.split(',') {
        let path = normalized(Path::new(path));
        let problem = match (path.is_absolute(), source.exists(&path)) {
            (false, _) => "is not absolute",
            (true, false) => "does not exist",
            (true, true) => {
                allowed.extend(source.real_path(&path));
                continue;
            }
        };
        return Err(ConfigError::new(format!("Path {} {problem}", path.display())));
    }
    Ok(Some(allowed))
}

fn parse_allowlist_pattern(provider: &str, pattern: Option<&str>) -> Result<Pattern, ConfigError> {
    let pattern = pattern.unwrap_or(".*");
    Pattern::new(pattern).map_err(|error| {
        let key = format!("{PREFIX}{provider}.param.allowlist.pattern");
        ConfigError::invalid(&key, pattern, &error.to_string())
    })
}

impl Lookup<'_> {
    fn resolve(&mut self, value: &str) -> Result<String, ConfigError> {
        let mut resolved = String::new();
        let mut rest = value;
        while let Some(variable) = Variable::find_first(rest) {
            let before = rest.get(..variable.start).unwrap_or_default();
            let text = rest.get(variable.start..variable.end).unwrap_or_default();
            let found = self.look_up(&variable)?;
            resolved.push_str(before);
            resolved.push_str(found.as_deref().unwrap_or(text));
            rest = rest.get(variable.end..).unwrap_or_default();
        }
        resolved.push_str(rest);
        Ok(resolved)
    }

    fn look_up(&mut self, variable: &Variable<'_>) -> Result<Option<String>, ConfigError> {
        let path = variable.path;
        let key = variable.key;
        match self.providers.get_mut(variable.provider) {
            None => Ok(None),
            Some(Provider::Kubernetes(provider)) => provider.look_up(self.source, path, key).map(Some),
            Some(Provider::Environment { .. }) if !path.is_empty() => Err(ConfigError::new(format!(
                "Path is not supported for EnvVarConfigProvider, invalid value '{path}'"
            ))),
            Some(Provider::Environment { allowed }) => {
                let is_allowed = allowed
                    .matches(key)
                    .map_err(|error| ConfigError::new(format!("allowlist.pattern: {error}")))?;
                Ok(self.source.variable(key).filter(|_| is_allowed))
            }
            Some(Provider::File { .. } | Provider::Directory { .. }) if path.is_empty() => Ok(None),
            Some(Provider::File { allowed }) => match resolve_allowed_path(path, allowed.as_deref(), self.source) {
                Some(path) => self.look_up_in_file(&path, key),
                None => Ok(self.warn_forbidden_path(path)),
            },
            Some(Provider::Directory { allowed }) => {
                match resolve_allowed_path(path, allowed.as_deref(), self.source) {
                    Some(path) => self.look_up_in_directory(&path, key),
                    None => Ok(self.warn_forbidden_path(path)),
                }
            }
        }
    }

    fn warn_forbidden_path(&mut self, path: &str) -> Option<String> {
        let warning = format!("The path {path} is not allowed to be accessed");
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
        None
    }

    fn look_up_in_file(&self, path: &Path, key: &str) -> Result<Option<String>, ConfigError> {
        let failed = || ConfigError::new(format!("Could not read properties from file {}", path.display()));
        let bytes = self.source.file(path).ok().flatten().ok_or_else(failed)?;
        // A provider's file is UTF-8, unlike the node's properties file, which is ISO 8859-1.
        let text = crate::decode_valid_text(&bytes).ok_or_else(failed)?;
        let properties = Properties::parse_text(&text).map_err(|_| failed())?;
        Ok(properties.get(key).map(str::to_owned))
    }

    /// Looks up `key` in a directory, where each file name is a key and the file's content is its value.
    fn look_up_in_directory(&mut self, directory: &Path, key: &str) -> Result<Option<String>, ConfigError> {
        let is_file_name = Path::new(key).components().eq([Component::Normal(key.as_ref())]);
        if !is_file_name {
            return Ok(None);
        }
        let path = directory.join(key);
        let failed = || ConfigError::new(format!("Could not read file {} for property {key}", path.display()));
        let Some(bytes) = self.source.file(&path).map_err(|_| failed())? else {
            return Ok(None);
        };
        String::from_utf8(bytes).map(Some).map_err(|_| failed())
    }
}

/// A `${provider:path:key}` or `${provider:key}` variable and its position in a string.
struct Variable<'a> {
    provider: &'a str,
    path: &'a str,
    key: &'a str,
    start: usize,
    end: usize,
}

impl<'a> Variable<'a> {
    fn find_first(text: &'a str) -> Option<Self> {
        let mut from = 0;
        loop {
            let start = from + text.get(from..)?.find("${")?;
            let inner_start = start + 2;
            let inner = text.get(inner_start..)?;
            let length = inner.find('}')?;
            // Text without a colon between the braces is not a variable. Keep searching, because a variable may start
            // later.
            let Some((provider, rest)) = inner.get(..length)?.split_once(':') else {
                from = inner_start;
                continue;
            };
            let (path, key) = rest.split_once(':').unwrap_or(("", rest));
            return Some(Self {
                provider,
                path,
                key,
                start,
                end: inner_start + length + 1,
            });
        }
    }
}

fn resolve_allowed_path(path: &str, allowed: Option<&[PathBuf]>, source: &dyn ProviderSource) -> Option<PathBuf> {
    let Some(allowed) = allowed else {
        return Some(PathBuf::from(path));
    };
    let path = normalized(&source.real_path(Path::new(path))?);
    let is_allowed = allowed.iter().any(|allowed| path.starts_with(allowed));
    is_allowed.then_some(path)
}

/// Removes `.` and `..` components lexically, without accessing the file system.
fn normalized(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir if matches!(normalized.components().next_back(), Some(Component::Normal(_))) => {
                normalized.pop();
            }
            Component::ParentDir if normalized.has_root() => {}
            other => normalized.push(other),
        }
    }
    normalized
}

const ALLOWED_PROVIDERS: &str = "org.apache.kafka.automatic.config.providers";
const PREFIX: &str = "config.providers.";

#[cfg(test)]
mod tests {
    use super::*;

    struct FakeSource;

    impl ProviderSource for FakeSource {
        fn file(&self, path: &Path) -> std::io::Result<Option<Vec<u8>>> {
            Ok(match path.to_str() {
                Some("/run/secrets/db.properties") => Some("password=gehäuse\nuser = kafka\n".into()),
                Some("/run/secrets/latin.properties") => Some(b"password=\xe4".to_vec()),
                Some("/run/keys/tls.key") => Some(b"-----BEGIN\n".to_vec()),
                _ => None,
            })
        }

        fn exists(&self, path: &Path) -> bool {
            path.starts_with("/run")
        }

        fn real_path(&self, path: &Path) -> Option<PathBuf> {
            let is_link = path == Path::new("/run/keys/link");
            Some(if is_link {
                "/run/secrets/db.properties".into()
            } else {
                path.to_owned()
            })
        }

        fn variable(&self, name: &str) -> Option<String> {
            (name == "SECRET").then(|| "s3cret".to_owned())
        }

        fn system_property(&self, _: &str) -> Option<&str> {
            None
        }
    }

    fn resolved(value: &str, extra: &[(&str, &str)]) -> Result<(String, usize), String> {
        let classes = [
            ("config.providers", "file, dir,env"),
            (
                "config.providers.file.class",
                "org.apache.kafka.common.config.provider.FileConfigProvider",
            ),
            (
                "config.providers.dir.class",
                "org.apache.kafka.common.config.provider.DirectoryConfigProvider",
            ),
            (
                "config.providers.env.class",
                "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
            ),
            ("ssl.key.password", value),
        ];
        let mut properties = Properties::new();
        for (key, value) in classes.iter().chain(extra) {
            properties.set(*key, *value);
        }
        let resolved = resolve(&properties, &FakeSource).map_err(|error| error.to_string())?;
        let value = resolved.properties.get("ssl.key.password").unwrap().to_owned();
        Ok((value, resolved.warnings.len()))
    }

    #[test]
    fn allowed_paths_apply_to_the_target_of_a_symbolic_link() {
        let variable = "${file:/run/keys/link:user}";
        let with_allowed = |path| resolved(variable, &[("config.providers.file.param.allowed.paths", path)]);
        assert_eq!(with_allowed("/run/keys"), Ok((variable.to_owned(), 1)));
        assert_eq!(with_allowed("/run/secrets"), Ok(("kafka".to_owned(), 0)));
    }

    #[test]
    fn variables_are_resolved_as_in_kafka() {
        let check = |value: &str, expected: &str| {
            assert_eq!(resolved(value, &[]), Ok((expected.to_owned(), 0)), "{value}");
        };
        check("plain", "plain");
        check("${env:SECRET}", "s3cret");
        check("a${env:SECRET}b${env:SECRET}", "as3cretbs3cret");
        check("${env:OTHER}", "${env:OTHER}");
        check("${file:/run/secrets/db.properties:password}", "gehäuse");
        check(
            "${file:/run/secrets/db.properties:none}",
            "${file:/run/secrets/db.properties:none}",
        );
        check("${file:password}", "${file:password}");
        check("${dir:/run/keys:tls.key}", "-----BEGIN\n");
        check(
            "${dir:/run/keys:../secrets/db.properties}",
            "${dir:/run/keys:../secrets/db.properties}",
        );
        check("${vault:a:b} ${env:SECRET}", "${vault:a:b} s3cret");
        check("${env} ${env:SECRET} ${", "${env} s3cret ${");
        check("$${env:SECRET}}", "$s3cret}");
    }

    #[test]
    fn unreadable_files_and_invalid_providers_are_rejected() {
        let check = |value: &str, extra: &[(&str, &str)], expected: &str| {
            assert_eq!(resolved(value, extra), Err(expected.to_owned()), "{value}");
        };
        check("${file:/none:a}", &[], "Could not read properties from file /none");
        check(
            "${file:/run/secrets/latin.properties:password}",
            &[],
            "Could not read properties from file /run/secrets/latin.properties",
        );
        check(
            "${env:/a:SECRET}",
            &[],
            "Path is not supported for EnvVarConfigProvider, invalid value '/a'",
        );
        check(
            "",
            &[("config.providers.env.class", "com.example.Vault")],
            "Invalid value com.example.Vault for configuration config.providers.env.class: Could not load config \
             provider class or one of its dependencies",
        );
        check(
            "",
            &[("config.providers.file.param.allowed.paths", "run")],
            "Path run is not absolute",
        );
        check(
            "",
            &[("config.providers.file.param.allowed.paths", "/run,/etc/none")],
            "Path /etc/none does not exist",
        );
    }

    #[test]
    fn variables_outside_the_allowlists_stay_unresolved() {
        let check = |value: &str, param: (&str, &str), expected: &str, warnings: usize| {
            assert_eq!(
                resolved(value, &[param]),
                Ok((expected.to_owned(), warnings)),
                "{value}"
            );
        };
        let paths = ("config.providers.file.param.allowed.paths", "/run/secrets/");
        check("${file:/run/secrets/db.properties:user}", paths, "kafka", 0);
        check(
            "${file:/run/secrets/../keys/x:user}",
            paths,
            "${file:/run/secrets/../keys/x:user}",
            1,
        );
        check("${file:/run/x/../secrets/db.properties:user}", paths, "kafka", 0);
        let names = ("config.providers.env.param.allowlist.pattern", "SEC");
        check("${env:SECRET}", names, "${env:SECRET}", 0);
        let names = ("config.providers.env.param.allowlist.pattern", "SEC.*");
        check("${env:SECRET}", names, "s3cret", 0);
        let names = ("config.providers.env.param.allowlist.pattern", "(?i)(?!sec)\\p{Alpha}+");
        check("${env:SECRET}", names, "${env:SECRET}", 0);
    }

    #[test]
    fn without_providers_nothing_is_resolved() {
        let mut properties = Properties::new();
        properties.set("ssl.key.password", "${env:SECRET}");
        let resolved = resolve(&properties, &FakeSource).unwrap();
        assert_eq!(resolved.properties, properties);
    }

    #[test]
    fn a_system_property_restricts_the_providers_of_clients() {
        let class = "org.apache.kafka.common.config.provider.FileConfigProvider";
        let text = format!("config.providers=file\nconfig.providers.file.class={class}\na=${{file:/f:key}}");
        let check = |allowed: &str, expected: Result<&str, &str>| {
            let source = MemorySource::default()
                .with_file("/f", "key=1")
                .with_system_property(ALLOWED_PROVIDERS, allowed);
            let properties = Properties::parse_text(&text).unwrap();
            assert!(resolve(&properties, &source).is_ok());
            let resolved = resolve_for_client(&properties, &source);
            let value = resolved.as_ref().map(|resolved| resolved.properties.get("a").unwrap());
            assert_eq!(value.map_err(ConfigError::message), expected);
        };
        check(&format!("a.B, {class}"), Ok("1"));
        check(
            "none",
            Err(&format!(
                "{class} is not allowed. Update System property '{ALLOWED_PROVIDERS}' to allow {class}"
            )),
        );
    }
}
