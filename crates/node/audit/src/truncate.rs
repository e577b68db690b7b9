//! Truncates long strings in events, keeping enough to identify them.

/// Truncates a client-supplied string, which may be arbitrarily long.
pub(crate) fn truncate(text: &str) -> String {
    if text.len() > TEXT_BYTES_MAX {
        format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)])
    } else {
        text.to_owned()
    }
}

/// The maximum length of a string in an event. For comparison, topic names have at most 249 bytes.
const TEXT_BYTES_MAX: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate("topic"), "topic");
        assert_eq!(truncate(&"ü".repeat(500)).len(), 1000);
        let truncated = truncate(&format!("x{}", "ü".repeat(500)));
        assert_eq!(truncated, format!("x{}…", "ü".repeat(499)));
    }
}
