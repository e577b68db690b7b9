//! Tests `klamm mirror` and `klamm dev --mirror` between real nodes.

mod access;
mod checklist;
mod copying;
mod cutover;
mod delayed_requests;
mod lost_state;
mod promotion;
mod proxy;
mod schemas;
mod security;
mod site;
mod syncing;
mod updating;
mod vendors;
mod waves;
