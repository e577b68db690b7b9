//! The permissions of the client that sent a request.

/// Authorizes the operations of one client. A subject outside the default context is qualified, as in `:.eu:orders-value`.
pub trait Access {
    fn can_read(&self, subject: &str) -> bool;

    /// Returns whether the client may register versions. It may then also read it, because serializers look schemas up.
    fn can_write(&self, subject: &str) -> bool;

    fn can_delete(&self, subject: &str) -> bool;

    /// Returns whether the client may change the subject's mode and config.
    fn can_configure(&self, subject: &str) -> bool;

    /// Returns whether the client may change the modes and configs that subjects inherit.
    fn can_configure_contexts(&self) -> bool;

    /// Returns whether the client may choose IDs, delete contexts and export the registry.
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

    fn can_delete(&self, _subject: &str) -> bool {
        true
    }

    fn can_configure(&self, _subject: &str) -> bool {
        true
    }

    fn can_configure_contexts(&self) -> bool {
        true
    }

    fn can_administer(&self) -> bool {
        true
    }
}
