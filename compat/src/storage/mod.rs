//! The cases for log directories, compaction, corrupt files, the metadata log and object stores.

pub(crate) mod compacted_gaps;
pub(crate) mod compaction;
pub(crate) mod damage;
pub(crate) mod directories;
pub(crate) mod directory_failure;
pub(crate) mod kraft_version;
pub(crate) mod lazy_directories;
pub(crate) mod metadata_files;
pub(crate) mod object_stores;
pub(crate) mod replica_moves;
