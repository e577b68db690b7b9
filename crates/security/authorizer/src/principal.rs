//! Checks the principal of a new ACL.

use crate::WILDCARD;

/// Rejects the principals that a controller accepts, although the ACL would never apply to the intended user.
/// The error names the principal and the remedy.
pub fn check_principal(principal: &str) -> Result<(), String> {
    let (kind, name) = principal.split_once(':').unwrap_or_default();
    // A certificate's name, such as `CN=alice,O=shop`, also contains commas.
    let is_list = name.contains("User:") || (name.contains(',') && !name.contains('='));
    let problem = if kind.is_empty() || name.is_empty() {
        "needs a type and a complete name, such as User:alice."
    } else if kind.trim() != kind || name.trim() != name {
        "must match exactly. Remove the spaces around its type and its name."
    } else if kind != "User" && kind.eq_ignore_ascii_case("User") {
        "must match exactly, and its type is case-sensitive. Write User: with a capital U."
    } else if is_list {
        "is a list, which never matches. Use one complete principal at a time."
    } else if name != WILDCARD && name.ends_with('*') {
        "is a prefix rather than a complete name, so it never matches. Use one complete principal, or User:* for all users."
    } else {
        return Ok(());
    };
    Err(format!("The principal {principal:?} {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_is_one_exact_name() {
        for (principal, is_valid) in [
            ("User:eve,mallory", false),
            ("User:CN=eve,User:CN=mallory", false),
            ("User: eve", false),
            ("User :eve", false),
            ("Group :ops", false),
            ("user:eve", false),
            ("User:", false),
            (":eve", false),
            ("User:eve*", false),
            ("User:CN=Eve Smith,O=shop", true),
            ("Group:ops", true),
            ("User:*", true),
        ] {
            assert_eq!(check_principal(principal).is_ok(), is_valid, "{principal}");
        }
    }
}
