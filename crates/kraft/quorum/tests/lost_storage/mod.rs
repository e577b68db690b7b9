//! Clusters on simulated hosts whose nodes lose their storage: founding, second quorums and recovery.

mod cluster;
mod founding;
mod recovery;
mod second_quorum;
