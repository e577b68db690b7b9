//! Tests balancing and draining on simulated clusters: the commands, the continuous balancer and the metrics for Cruise
//! Control.

mod cluster;
mod commands;
mod continuous;
mod cruise_control;
mod decommissioning;
mod failed_disks;
mod interference;
mod leftovers;
mod maintenance;
mod missing_information;
mod reassignment_files;
