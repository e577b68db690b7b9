//! The accepted sockets of one network thread, which another thread can shut down while their own thread is blocked.
//!
//! The set holds raw file descriptors, because duplicates would halve the connection limit. A descriptor leaves the set under
//! the set's lock before it is closed, so a shutdown never reaches a descriptor that has been reused.

#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::io;
use std::ops::{Deref, DerefMut};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustix::net::Shutdown;

/// Decides whether the peer of a socket on a blocked thread gains from being disconnected.
pub trait ShutdownPolicy: std::fmt::Debug + Send + Sync {
    fn prefers_shutdown(&self) -> bool;
}

#[derive(Debug, Default)]
pub(crate) struct SocketSet {
    members: Mutex<Members>,
}

#[derive(Debug, Default)]
struct Members {
    next_id: u64,
    descriptors: BTreeMap<u64, (RawFd, Arc<Flags>)>,
}

#[derive(Debug, Default)]
struct Flags {
    policy: OnceLock<Arc<dyn ShutdownPolicy>>,
    is_shut_down: AtomicBool,
}

/// A socket that may belong to a [`SocketSet`]. The socket must not be replaced through a mutable reference.
#[derive(Debug)]
pub(super) struct TrackedSocket<S> {
    /// Declared first, so that it is dropped before the socket closes.
    membership: Option<Box<Membership>>,
    socket: S,
}

#[derive(Debug)]
struct Membership {
    set: Arc<SocketSet>,
    id: u64,
    flags: Arc<Flags>,
}

impl SocketSet {
    pub(crate) fn is_empty(&self) -> bool {
        self.members.lock().descriptors.is_empty()
    }

    fn add(self: &Arc<Self>, descriptor: RawFd, flags: Arc<Flags>) -> Box<Membership> {
        let mut members = self.members.lock();
        let id = members.next_id;
        members.next_id += 1;
        members.descriptors.insert(id, (descriptor, flags.clone()));
        Box::new(Membership {
            set: self.clone(),
            id,
            flags,
        })
    }

    /// Shuts down all open sockets, or only those whose policy prefers it, and returns their number.
    pub(crate) fn shut_down(&self, includes_all: bool) -> usize {
        let mut count = 0;
        for (descriptor, flags) in self.members.lock().descriptors.values() {
            let is_selected = includes_all || flags.policy.get().is_some_and(|policy| policy.prefers_shutdown());
            if !is_selected || flags.is_shut_down.swap(true, Ordering::SeqCst) {
                continue;
            }
            count += 1;
            // SAFETY: the file descriptor stays open while it is in the set, and the set is locked.
            let socket = unsafe { BorrowedFd::borrow_raw(*descriptor) };
            // An error means that the peer has already disconnected.
            let _ = rustix::net::shutdown(socket, Shutdown::Both);
        }
        count
    }
}

impl<S> TrackedSocket<S> {
    pub(super) fn new(socket: S) -> Self {
        Self {
            membership: None,
            socket,
        }
    }

    pub(super) fn is_shut_down(&self) -> bool {
        self.membership
            .as_ref()
            .is_some_and(|member| member.flags.is_shut_down.load(Ordering::SeqCst))
    }

    pub(super) fn set_shutdown_policy(&self, policy: Arc<dyn ShutdownPolicy>) {
        if let Some(member) = &self.membership {
            member.flags.policy.get_or_init(|| policy);
        }
    }

    /// Removes the socket from its set.
    pub(super) fn into_inner(self) -> S {
        self.socket
    }
}

impl TrackedSocket<std::net::TcpStream> {
    pub(super) fn join(&mut self, set: &Arc<SocketSet>) {
        self.membership = Some(set.add(self.socket.as_raw_fd(), Arc::default()));
    }

    /// Registers the socket with the runtime of the caller.
    pub(super) fn register(self) -> io::Result<TrackedSocket<tokio::net::TcpStream>> {
        let Self { membership, socket } = self;
        let Some(member) = membership else {
            return tokio::net::TcpStream::from_std(socket).map(TrackedSocket::new);
        };
        // A failed registration closes the socket, so it leaves the set for the duration of the call.
        let mut members = member.set.members.lock();
        members.descriptors.remove(&member.id);
        let socket = tokio::net::TcpStream::from_std(socket)?;
        members
            .descriptors
            .insert(member.id, (socket.as_raw_fd(), member.flags.clone()));
        drop(members);
        Ok(TrackedSocket {
            membership: Some(member),
            socket,
        })
    }
}

impl<S> Deref for TrackedSocket<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.socket
    }
}

impl<S> DerefMut for TrackedSocket<S> {
    fn deref_mut(&mut self) -> &mut S {
        &mut self.socket
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.set.members.lock().descriptors.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    impl ShutdownPolicy for bool {
        fn prefers_shutdown(&self) -> bool {
            *self
        }
    }

    #[test]
    fn a_shutdown_reaches_only_the_selected_open_sockets() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let set = Arc::new(SocketSet::default());
        let connect = || {
            let mut socket = TrackedSocket::new(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
            socket.join(&set);
            socket
        };
        drop(connect());
        assert!(set.is_empty());
        let earlier = connect();
        let retrying = connect();
        retrying.set_shutdown_policy(Arc::new(true));
        earlier.set_shutdown_policy(Arc::new(false));
        assert_eq!(set.shut_down(false), 1);
        assert!(retrying.is_shut_down() && !earlier.is_shut_down());
        assert_eq!([set.shut_down(true), set.shut_down(true)], [1, 0]);
        assert!(earlier.is_shut_down());
        assert!(!connect().is_shut_down());
    }
}
