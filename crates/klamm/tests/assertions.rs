//! Assertions about the text that nodes and tools print.

pub(crate) trait AssertText {
    /// Panics with both texts unless this text contains `part`.
    fn assert_contains(&self, part: &str);

    /// Panics with both texts if this text contains `part`.
    fn assert_lacks(&self, part: &str);
}

impl AssertText for str {
    #[track_caller]
    fn assert_contains(&self, part: &str) {
        assert!(self.contains(part), "expected {part:?} in:\n{self}");
    }

    #[track_caller]
    fn assert_lacks(&self, part: &str) {
        assert!(!self.contains(part), "unexpected {part:?} in:\n{self}");
    }
}
