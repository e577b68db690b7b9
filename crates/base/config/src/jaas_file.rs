//! Locates and reads the JAAS file as a JVM does, and expands `${property}` references. `klamm-sasl` parses the text.

use std::path::Path;

use crate::config_providers::ProviderSource;

/// The JAAS file of this process. Its text contains passwords.
pub struct JaasFile {
    /// The location as configured.
    pub location: String,
    /// The text without a byte-order mark, or the reason why the file cannot be read.
    pub text: Result<String, String>,
}

impl JaasFile {
    /// The system property that names the file.
    pub const PROPERTY: &str = "java.security.auth.login.config";

    /// Reads the file that [`JaasFile::PROPERTY`] names, or else `~/.java.login.config`. Returns `None` if the property
    /// is not set and that file does not exist.
    pub fn read(source: &dyn ProviderSource) -> Option<Self> {
        let location = match source.system_property(Self::PROPERTY) {
            // Accept the form `-Dname==path`, in which the second equals sign makes a JVM ignore its other JAAS files.
            Some(location) => location.strip_prefix('=').unwrap_or(location).to_owned(),
            None => {
                Self::expand("${user.home}/.java.login.config", source).filter(|path| source.exists(Path::new(path)))?
            }
        };
        let text = read_text(&location, source);
        Some(Self { location, text })
    }

    /// Replaces each `${name}` with the value of the system property `name`. Returns `None` if any referenced property is
    /// not set.
    pub fn expand(text: &str, source: &dyn ProviderSource) -> Option<String> {
        let mut expanded = String::new();
        let mut rest = text;
        while let Some((before, reference)) = rest.split_once("${") {
            // Java leaves `${{…}}` and an unclosed reference unchanged.
            let end = if reference.starts_with('{') { "}}" } else { "}" };
            let Some((name, after)) = reference.split_once(end) else {
                break;
            };
            expanded += before;
            if end == "}" {
                expanded += &property(name, source)?;
            } else {
                expanded += &format!("${{{name}{end}");
            }
            rest = after;
        }
        Some(expanded + rest)
    }
}

fn read_text(location: &str, source: &dyn ProviderSource) -> Result<String, String> {
    let location = JaasFile::expand(location, source).ok_or("its path refers to a system property that is not set")?;
    let path = crate::location_path(&location).ok_or("only local files are supported")?;
    let bytes = source.file(&path).map_err(|error| error.to_string())?;
    let bytes = bytes.ok_or("no such file")?;
    Ok(crate::decode_text(&bytes).into_owned())
}

/// Returns the value of a system property. The properties that a JVM predefines are supported if they are used in paths.
fn property(name: &str, source: &dyn ProviderSource) -> Option<String> {
    source.system_property(name).map(str::to_owned).or_else(|| match name {
        "/" | "file.separator" => Some("/".to_owned()),
        "java.io.tmpdir" => Some("/tmp".to_owned()),
        "java.home" => source.variable("JAVA_HOME"),
        "user.dir" => Some(".".to_owned()),
        "user.home" => source.variable("HOME"),
        "user.name" => source.variable("USER"),
        _ => None,
    })
}
