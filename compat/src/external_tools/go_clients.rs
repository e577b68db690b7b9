//! Builds the Go client programs, one per client library. Scenarios run them by the library's name.

use std::fs;

use anyhow::Result;

use super::{install_once, require, write_command};
use crate::layout;
use crate::program::Program;

/// Builds the program in `clients/<library>`.
pub(super) fn install(library: &str) -> Result<()> {
    let sources = layout::sources("clients").join(library);
    let mut files = fs::read_dir(&sources)?.collect::<Result<Vec<_>, _>>()?;
    files.sort_by_key(fs::DirEntry::file_name);
    let mut inputs = String::new();
    for file in files {
        inputs += &fs::read_to_string(file.path())?;
    }
    let binary = layout::cache("go").join(library);
    install_once(&binary.with_extension("installed"), &inputs, || {
        require("go", "golang-go")?;
        eprintln!("compat: building the Go client with {library} from the module proxy");
        let output = binary.display().to_string();
        Program::new("go", &["build", "-o", &output, "."])
            .directory(&sources)
            .variable("GOFLAGS", "-mod=readonly")
            .run_installer()
    })?;
    write_command(library, &binary.display().to_string())
}
