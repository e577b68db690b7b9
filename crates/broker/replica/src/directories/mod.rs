//! Log directories: opening and closing their logs, moving logs between them, and handling their failures.

pub(crate) mod assignments;
pub(crate) mod closing;
pub(crate) mod copies;
pub(crate) mod directory;
pub(crate) mod directory_removal;
pub(crate) mod disk;
pub(crate) mod failures;
pub(crate) mod incomplete_logs;
pub(crate) mod loading;
pub(crate) mod log_directories;
pub(crate) mod move_table;
pub(crate) mod moves;
pub(crate) mod opening;
pub(crate) mod strays;
