//! Connects to a host that has several addresses, with staggered attempts (RFC 8305, "Happy Eyeballs").
//!
//! An address that drops packets must not consume the caller's whole timeout. The quorum, for example, abandons a request
//! after two seconds and then starts again with the first address, so it would never reach the other addresses.

use std::future::{Future, poll_fn};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use super::{ConnectOptions, Net, Stream};
use crate::time;

/// The time after which the next address is tried in parallel with the attempts in progress.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

impl Net {
    /// Connects to the first of `addresses` that accepts the connection. The timeout applies to each attempt separately.
    pub async fn connect_any(&self, addresses: &[SocketAddr], options: &ConnectOptions) -> io::Result<Stream> {
        let mut untried = addresses.iter();
        let mut attempts = Vec::new();
        let mut errors = Vec::new();
        loop {
            if let Some(address) = untried.next() {
                attempts.push(Box::pin(self.connect(*address, options)));
            }
            if attempts.is_empty() {
                let error = errors.into_iter().min_by_key(precedence);
                return Err(error.unwrap_or_else(|| ErrorKind::NotFound.into()));
            }
            let finished = if untried.len() == 0 {
                Some(first_finished(&mut attempts).await)
            } else {
                time::timeout(ATTEMPT_DELAY, first_finished(&mut attempts)).await.ok()
            };
            match finished {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => errors.push(error),
                None => {}
            }
        }
    }
}

/// Waits until any connection attempt finishes, removes it from `attempts` and returns its result.
async fn first_finished<F: Future>(attempts: &mut Vec<Pin<Box<F>>>) -> F::Output {
    poll_fn(|context| {
        for index in 0..attempts.len() {
            if let Poll::Ready(result) = attempts[index].as_mut().poll(context) {
                attempts.remove(index);
                return Poll::Ready(result);
            }
        }
        Poll::Pending
    })
    .await
}

/// Ranks connection errors; the lowest rank is reported. A timeout takes precedence over a refused connection, because
/// callers treat a refused connection as proof that the process is gone. An unreachable address, such as an IPv6 address on
/// an IPv4-only host, comes last.
fn precedence(error: &io::Error) -> u8 {
    match error.kind() {
        ErrorKind::TimedOut => 0,
        ErrorKind::ConnectionRefused => 1,
        _ => 2,
    }
}
