//! Debian's Chromium, with Playwright to drive it and axe-core to judge its pages, as the command `console-walk`.

use anyhow::Result;

use super::{node_packages, require, write_command};
use crate::layout;

pub(super) fn install() -> Result<()> {
    require("chromium", "chromium")?;
    let sources = layout::sources("clients/browser");
    let modules = node_packages(&sources, &layout::cache("browser"))?;
    let line = format!(
        "env NODE_PATH={} node {}",
        modules.display(),
        sources.join("walk.js").display()
    );
    write_command("console-walk", &line)
}
