//! Futures whose type is erased, for the entry points of a crate.
//!
//! The body of an `async fn` is compiled in every crate that awaits it, together with all that it awaits in turn, and at that
//! crate's optimization level. A function that returns one of these types is compiled once, in its own crate.

use std::pin::Pin;

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Like [`BoxFuture`], for a future that stays on its thread.
pub type LocalBoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;
