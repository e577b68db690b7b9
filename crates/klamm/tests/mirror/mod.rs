//! Tests `klamm mirror` and `klamm dev --mirror` between real nodes.

mod copying;
mod cutover;
mod lost_state;
mod promotion;
mod schemas;
mod security;
mod site;
mod syncing;
