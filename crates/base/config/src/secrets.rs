//! Keeps secrets out of messages when a mistake has put them where no secret is expected.
//!
//! A missing backslash turns the lines of a private key into keys, and an extra backslash appends a password to the previous
//! value. URLs can have credentials, and a config provider can supply a secret for any key.

use crate::describe::is_hidden;
use crate::dynamic::is_secret_key;
use crate::error::ConfigError;
use crate::ignored_keys::is_node_key;
use crate::keys::Scope;
use crate::properties::{Properties, Property};
use crate::value::{HIDDEN, java_trim};

/// Returns `text` without the credentials and query of a URL, and without anything after the name of a secret.
pub fn hide_secrets(text: &str) -> String {
    let lowercase = text.to_ascii_lowercase();
    let starts = SECRET_MARKERS
        .iter()
        .filter_map(|marker| Some(lowercase.find(marker)? + marker.len()));
    let (visible, suffix) = match starts.min().and_then(|start| text.get(..start)) {
        Some(visible) => (visible, HIDDEN),
        None => (text, ""),
    };
    let visible = if visible.contains("://") {
        hide_url_secrets(visible)
    } else {
        visible.to_owned()
    };
    if visible.ends_with(HIDDEN) {
        visible
    } else {
        visible + suffix
    }
}

pub(crate) fn hide_url_secrets(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + "://".len()));
    let (address, query) = match rest.split_once('?') {
        // The `?` may be a part of the password, so no part after the scheme is safe to show.
        Some((_, query)) if query.contains('@') => return format!("{scheme}{HIDDEN}"),
        Some((address, _)) => (address, format!("?{HIDDEN}")),
        None => (rest, String::new()),
    };
    match address.rsplit_once('@') {
        Some((_, host)) => format!("{scheme}{HIDDEN}@{host}{query}"),
        None => format!("{scheme}{address}{query}"),
    }
}

/// Returns whether the key of `property` is safe to print, because it looks like a config key and not like a line of a secret.
pub fn has_printable_key(property: &Property) -> bool {
    let key = property.key.as_str();
    let first_word = key.split('.').next().unwrap_or_default();
    let is_word = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_lowercase());
    let is_well_formed = first_word.starts_with(|c: char| c.is_ascii_lowercase())
        && !first_word.contains(|c: char| c.is_ascii_uppercase())
        && key.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    // A secret on a line of its own has no value, apart from Base64 padding.
    let has_value = !property.value.trim_matches('=').is_empty();
    let is_plausible = match key.matches('.').count() {
        0 => has_value && property.line == 0,
        1 => has_value,
        _ => has_value || key.split('.').all(is_word),
    };
    is_node_key(key) || is_well_formed && is_plausible
}

/// Returns one warning that locates `properties` without printing them, or `None` if there are none.
pub fn unprintable_keys_warning(properties: &[&Property]) -> Option<String> {
    let mut lines: Vec<u32> = properties
        .iter()
        .map(|property| property.line)
        .filter(|line| *line > 0)
        .collect();
    lines.sort_unstable();
    let ranges = lines.chunk_by(|line, next| line + 1 == *next).map(|range| match range {
        [first, .., last] => format!("{first} to {last}"),
        _ => range.iter().map(u32::to_string).collect(),
    });
    let ranges = ranges.collect::<Vec<_>>().join(", ");
    let subject = match (properties.len(), lines.len()) {
        (0, _) => return None,
        (count, 0) => format!("{count} setting(s)"),
        (_, 1) => format!("line {ranges} of the properties file"),
        _ => format!("lines {ranges} of the properties file"),
    };
    Some(format!(
        "Ignoring {subject} without a known config name. The text is not shown, because it may be part of a secret. To continue \
         a value on the next line, end the line with a backslash."
    ))
}

/// Rejects a visible value that contains the setting of a password, because such a value appears in logs and responses.
pub(crate) fn reject_embedded_secrets(properties: &Properties) -> Result<(), ConfigError> {
    let suspects = properties.iter().filter(|property| property.value.contains('='));
    for Property { key, value, .. } in suspects.filter(|property| !is_hidden(Scope::Broker, &property.key)) {
        let mut secrets = Scope::Broker
            .definitions()
            .values()
            .filter(|definition| definition.is_sensitive());
        if let Some(secret) = secrets.find(|secret| value.contains(&format!("{}=", secret.name))) {
            return Err(ConfigError::new(format!(
                "The value of {key} contains the setting {}. Put each setting on its own line, and remove the backslash at the \
                 end of the previous line.",
                secret.name
            )));
        }
    }
    Ok(())
}

/// Replaces each value in `error` that a config provider supplied with its variable.
pub(crate) fn hide_provided_values(error: &ConfigError, properties: &Properties) -> ConfigError {
    let mut message = error.message().to_owned();
    for property in properties.iter() {
        let Some(variable) = &property.unresolved else { continue };
        let value = java_trim(&property.value);
        // No message quotes a password, and a short value would also match unrelated parts of the message.
        if value.len() >= SECRET_BYTES_MIN && !is_secret_key(&property.key) {
            message = message.replace(value, variable);
        }
        // This kind of message may quote only one item of a list, or the parsed form of the value.
        let subject = format!(" for configuration {}:", property.key);
        if let Some((_, reason)) = message
            .strip_prefix("Invalid value ")
            .and_then(|rest| rest.split_once(&subject))
        {
            message = format!("Invalid value {variable}{subject}{reason}");
        }
    }
    ConfigError::new(message)
}

/// The texts that precede a secret, in lowercase.
const SECRET_MARKERS: [&str; 10] = [
    "-----begin",
    ".key=",
    "connection.string=",
    "credentials.json=",
    "jaas.config=",
    "passphrase=",
    "password=",
    "secret=",
    "token=",
    "user.info=",
];
const SECRET_BYTES_MIN: usize = 6;
