//! Rewrites the parts of a regular expression that the serializers' engines accept, but strict ECMA-262 does not.

/// Returns an equivalent pattern in the strict syntax.
pub(super) fn to_strict_syntax(pattern: &str) -> String {
    let mut strict = String::with_capacity(pattern.len());
    let mut is_in_class = false;
    let mut previous = "";
    let mut rest = pattern;
    while !rest.is_empty() {
        let token;
        (token, rest) = rest.split_at(token_length(rest));
        match token {
            // A set of characters cannot be the end of a range, so the hyphen in `[\w-.]` is a literal.
            "-" if is_in_class && (starts_with_set(previous) || starts_with_set(rest)) => strict += r"\-",
            "{" if !starts_with_count(rest) => strict += r"\{",
            r"\Z" => strict += "$",
            r"\Q" => {
                let quoted;
                (quoted, rest) = rest.split_once(r"\E").unwrap_or((rest, ""));
                quoted
                    .chars()
                    .for_each(|character| push_literal(&mut strict, character));
            }
            _ => match token.chars().nth(1) {
                Some(escaped) if !escaped.is_ascii_alphanumeric() => push_literal(&mut strict, escaped),
                _ => strict += token,
            },
        }
        is_in_class = token == "[" || is_in_class && token != "]";
        previous = token;
    }
    strict
}

/// Returns the length of the first character or escape sequence.
fn token_length(text: &str) -> usize {
    match text.as_bytes() {
        [b'\\', b'p' | b'P' | b'u' | b'x', b'{', ..] => text.find('}').map_or(text.len(), |end| end + 1),
        [b'\\', ..] => text.ceil_char_boundary(2),
        _ => text.ceil_char_boundary(1),
    }
}

fn starts_with_set(text: &str) -> bool {
    matches!(text.as_bytes(), [b'\\', letter, ..] if b"dDsSwWpP".contains(letter))
}

/// Returns whether the text after an opening brace completes a quantifier.
fn starts_with_count(text: &str) -> bool {
    let rest = text.trim_start_matches(|character: char| character.is_ascii_digit() || character == ',');
    rest.len() < text.len() && rest.starts_with('}')
}

fn push_literal(pattern: &mut String, character: char) {
    if character.is_ascii() {
        *pattern += &format!(r"\x{:02x}", u32::from(character));
    } else {
        pattern.push(character);
    }
}
