//! Resolves the system properties that name a file by its path or by a `file:` URL.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use url::Url;

/// Converts a path or a `file:` URL to a path. Only a URL is percent-decoded. Returns `None` for a URL of another host.
pub fn location_path(location: &str) -> Option<PathBuf> {
    if Url::parse(location).is_ok_and(|url| url.has_host()) {
        return None;
    }
    let Some(rest) = location.strip_prefix("file:") else {
        return Some(location.into());
    };
    // Unlike Java, `Url::to_file_path` makes `file:config/a` absolute, and resolves `..` without regard to symbolic links.
    let path = rest
        .strip_prefix("//localhost")
        .or(rest.strip_prefix("//"))
        .unwrap_or(rest);
    Some(percent_decode_str(path).decode_utf8_lossy().as_ref().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_resolved_as_in_java() {
        for (location, expected) in [
            ("file:/x/sp%20ace/a+b.yaml", Some("/x/sp ace/a+b.yaml")),
            ("file:///%C3%A9/100%", Some("/é/100%")),
            ("file://localhost/x", Some("/x")),
            ("file:bin/../config/a", Some("bin/../config/a")),
            ("/x/sp%20ace", Some("/x/sp%20ace")),
            ("file://host/x", None),
            ("https://host/x", None),
        ] {
            assert_eq!(location_path(location), expected.map(PathBuf::from), "{location}");
        }
    }
}
