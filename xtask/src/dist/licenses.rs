//! Renders the license notices of the third-party code in the binary.

use std::collections::BTreeMap;
use std::fmt::Write;

use anyhow::{Context, Result, ensure};

use super::dependencies::Dependency;
use super::files;

const INTRODUCTION: &str = "\
The klamm binary contains the following third-party software. Each entry gives the license and the location of the source code.
The license texts and notices that the authors distribute follow the list. Where the authors offer a choice of licenses,
the texts of all choices are included. Software without a license file has the standard texts of its licenses, with its authors.
";

/// Lists the dependencies, followed by each distinct license text with the dependencies that it applies to.
pub(super) fn render(dependencies: &[Dependency]) -> Result<String> {
    let mut document = format!("{INTRODUCTION}\n");
    let mut users = BTreeMap::<String, Vec<String>>::new();
    for dependency in dependencies {
        let name = format!("{} {}", dependency.name, dependency.version);
        let source = dependency.repository.as_deref().unwrap_or("the published crate");
        writeln!(document, "{name}: {}; {source}", dependency.license)?;
        for text in read_texts(dependency).with_context(|| format!("cannot write the license notice of {name}"))? {
            let text = text.replace("\r\n", "\n");
            let names = users.entry(text.trim_matches('\n').to_owned()).or_default();
            if !names.contains(&name) {
                names.push(name.clone());
            }
        }
    }
    let mut texts: Vec<(Vec<String>, String)> = users.into_iter().map(|(text, names)| (names, text)).collect();
    texts.sort_unstable();
    let rule = "=".repeat(80);
    for (names, text) in texts {
        writeln!(document, "\n{rule}\n{}\n{rule}\n{text}", names.join("\n"))?;
    }
    Ok(document)
}

/// Returns the dependency's license files or, if it has none, the standard text of each license that it declares.
fn read_texts(dependency: &Dependency) -> Result<Vec<String>> {
    if !dependency.license_files.is_empty() {
        return dependency.license_files.iter().map(|path| files::read(path)).collect();
    }
    let authors = if dependency.authors.is_empty() {
        let repository = dependency.repository.as_deref();
        format!(
            "the authors of {}",
            repository.context("the crate names no author and no repository")?
        )
    } else {
        dependency.authors.join(", ")
    };
    let words = dependency.license.split([' ', '(', ')']);
    let mut texts = Vec::new();
    for license in words.filter(|word| !["", "AND", "OR", "WITH"].contains(word)) {
        let path = match license {
            "Apache-2.0" => "LICENSE".to_owned(),
            _ => format!("packaging/licenses/{license}.txt"),
        };
        let text = files::fill_template(&path, &[("AUTHORS", &authors)]);
        texts.push(text.with_context(|| format!("add the standard text of {license} as {path}"))?);
    }
    ensure!(!texts.is_empty(), "the crate declares no license");
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crate_without_a_license_file_gets_the_standard_texts_or_fails() {
        let notices = |license: &str, author: Option<&str>, repository: Option<&str>| {
            render(&[Dependency {
                name: "a".to_owned(),
                version: "1.0.0".to_owned(),
                license: license.to_owned(),
                authors: author.into_iter().map(str::to_owned).collect(),
                repository: repository.map(str::to_owned),
                checksum: None,
                license_files: Vec::new(),
            }])
        };
        let document = notices("(MIT OR Apache-2.0) AND Unicode-3.0", Some("Ann"), None).unwrap();
        for text in ["Copyright (c) Ann\n", "Apache License", "UNICODE LICENSE"] {
            assert!(document.contains(text), "{text}");
        }
        assert!(
            notices("MIT", None, Some("b"))
                .unwrap()
                .contains("(c) the authors of b\n")
        );
        assert!(notices("MIT", None, None).is_err());
        assert!(notices("MIT AND Unknown", Some("Ann"), None).is_err());
    }
}
