//! The permissions of the client that sent a request.

/// Authorizes the operations of one client. A subject outside the default context is qualified, as in `:.eu:orders-value`.
pub trait Access {
    fn can_read(&self, subject: &str) -> bool;

    /// Returns whether the client may change the subject. It may then also read it, because serializers look schemas up.
    fn can_write(&self, subject: &str) -> bool;

    /// Returns whether the client may change settings that affect several subjects, and choose IDs.
    fn can_administer(&self) -> bool;
}

/// Allows every operation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unrestricted;

impl Access for Unrestricted {
    fn can_read(&self, _subject: &str) -> bool {
        true
    }

    fn can_write(&self, _subject: &str) -> bool {
        true
    }

    fn can_administer(&self) -> bool {
        true
    }
}

pub(crate) fn is_visible(access: &dyn Access, subject: &str) -> bool {
    access.can_read(subject) || access.can_write(subject)
}
