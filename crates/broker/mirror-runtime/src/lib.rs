//! Copies records and metadata from another cluster, and runs the operations of `klamm mirror`.
//!
//! Each partition leader runs the [`copier`], and the broker with the lease runs the metadata [`sync`]. Commands call the
//! [`operations`]. All three read the other cluster through a [`source`], which cannot write, and keep their state in the
//! [`store`].

pub mod copier;
pub mod operations;
pub mod source;
pub mod store;
pub mod sync;
