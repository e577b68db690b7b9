//! Copies records and metadata from another cluster, and runs the operations of `klamm mirror`.
