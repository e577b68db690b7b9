//! Tests `klamm mirror` and `klamm dev --mirror` between real nodes.

mod copying;
mod cutover;
mod lost_state;
mod schemas;
mod security;
mod site;
