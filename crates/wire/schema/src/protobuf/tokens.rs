//! Splits a `.proto` file into tokens, and reads its literals and options.
//!
//! protox-parse discards the spelling of literals and does not interpret message values, but the stored text needs both.

use indexmap::IndexMap;

use super::model::{Literal, Reservation, Reserved, Setting, extension_name};
use crate::limits::{DEPTH_MAX, check_name_length};
use crate::{Budget, SchemaError};

/// A word, which includes any dots, a quoted string or a single other character.
pub(super) struct Token<'a> {
    pub(super) text: &'a str,
    pub(super) line: usize,
}

/// The tokens that remain to be read.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'a>(pub(super) &'a [Token<'a>]);

/// Returns the tokens without comments. Each costs one step of a budget of [`TOKENS_MAX`].
pub(super) fn tokenize<'a>(source: &'a str, budget: &mut Budget) -> Result<Vec<Token<'a>>, SchemaError> {
    let mut tokens = Vec::new();
    let mut rest = source;
    let mut line = 1;
    let mut name_bytes = 0;
    while let Some(first) = rest.chars().next() {
        let (length, is_token) = match rest.as_bytes() {
            [b'#', ..] | [b'/', b'/', ..] => (rest.find('\n').or(Some(rest.len())), false),
            [b'/', b'*', ..] => (rest[2..].find("*/").map(|at| at + 4), false),
            [quote @ (b'"' | b'\''), after @ ..] => (string_end(*quote, after).map(|at| at + 2), true),
            _ => (
                Some(word_length(rest).max(first.len_utf8())),
                !first.is_ascii_whitespace(),
            ),
        };
        let (text, after) =
            rest.split_at(length.ok_or_else(|| format!("line {line}: a string or comment is not closed"))?);
        if is_token {
            budget
                .spend(1)
                .map_err(|_| format!("the declarations exceed {TOKENS_MAX} tokens"))?;
            // A name may contain spaces around its dots.
            if first != '.' && !tokens.last().is_some_and(|last: &Token| last.text.ends_with('.')) {
                name_bytes = 0;
            }
            name_bytes += word_length(text);
            check_name_length(name_bytes)?;
            tokens.push(Token { text, line });
        }
        line += text.bytes().filter(|byte| *byte == b'\n').count();
        rest = after;
    }
    Ok(tokens)
}

impl<'a> Cursor<'a> {
    /// Returns the next token, which is empty at the end.
    pub(super) fn peek(&self) -> &'a str {
        self.0.first().map_or("", |token| token.text)
    }

    pub(super) fn advance(&mut self) -> &'a str {
        self.0.split_off_first().map_or("", |token| token.text)
    }

    pub(super) fn accept(&mut self, text: &str) -> bool {
        self.peek() == text && !self.advance().is_empty()
    }

    pub(super) fn require(&mut self, text: &str) -> Result<(), String> {
        if self.accept(text) {
            Ok(())
        } else {
            Err(self.error(&format!("'{text}'")))
        }
    }

    pub(super) fn is_at_string(&self) -> bool {
        self.peek().starts_with(['"', '\''])
    }

    pub(super) fn read_integer(&mut self) -> Result<i32, String> {
        let start = *self;
        let sign = if self.accept("-") { -1 } else { 1 };
        let number = parse_unsigned(self.advance()).and_then(|number| i32::try_from(sign * i128::from(number)).ok());
        number.ok_or_else(|| start.error("a 32-bit integer"))
    }

    pub(super) fn read_string(&mut self) -> Result<String, String> {
        let start = *self;
        String::from_utf8(self.read_bytes()?).map_err(|_| start.error("a UTF-8 string"))
    }

    /// Reads a `reserved` or `extensions` statement. An end of `number_max` is the same as `max`.
    pub(super) fn read_reservation(&mut self, number_max: i32) -> Result<Reservation, String> {
        let has_options = self.advance() == "extensions";
        let mut items = Vec::new();
        while items.is_empty() || self.accept(",") {
            if self.is_at_string() {
                items.push(Reserved::Name(self.read_string()?));
                continue;
            }
            let first = self.read_integer()?;
            let mut last = None;
            if self.accept("to") {
                let number = if self.accept("max") {
                    number_max
                } else {
                    self.read_integer()?
                };
                last = Some(if number >= number_max { i32::MAX } else { number });
            }
            items.push(Reserved::Numbers(first, last));
        }
        let options = if has_options {
            self.read_option_list()?
        } else {
            Vec::new()
        };
        self.require(";")?;
        Ok(Reservation { items, options })
    }

    /// Reads the options in brackets, if there are any.
    pub(super) fn read_option_list(&mut self) -> Result<Vec<Setting>, String> {
        let mut options = Vec::new();
        if self.accept("[") {
            while options.is_empty() || self.accept(",") {
                options.push(self.read_option()?);
            }
            self.require("]")?;
        }
        Ok(options)
    }

    pub(super) fn read_option(&mut self) -> Result<Setting, String> {
        let start = *self;
        let mut text = String::new();
        while matches!(self.peek(), "(" | ")") || is_word(self.peek()) {
            text.push_str(self.advance());
            if !text.ends_with(['.', '(']) && !self.peek().starts_with(['.', ')']) {
                break;
            }
        }
        let mut is_inside = false;
        let is_separator = |character| {
            is_inside = character == '(' || is_inside && character != ')';
            character == '.' && !is_inside
        };
        let mut path: Vec<_> = text.split(is_separator).map(str::to_owned).collect();
        if !path.iter().all(|part| is_name(extension_name(part).unwrap_or(part))) {
            return Err(start.error("the name of an option"));
        }
        let name = path.remove(0);
        self.require("=")?;
        // Normalization turns each part of the path into a level of the value.
        let value = self.read_literal(path.len())?;
        Ok(Setting { name, path, value })
    }

    pub(super) fn read_literal(&mut self, depth: usize) -> Result<Literal, String> {
        check_nesting(depth)?;
        if !self.accept("[") {
            return self.read_item(depth);
        }
        let mut items = Vec::new();
        while !self.accept("]") {
            items.push(self.read_item(depth)?);
            if self.peek() != "]" {
                self.require(",")?;
            }
        }
        Ok(Literal::List(items))
    }

    fn read_item(&mut self, depth: usize) -> Result<Literal, String> {
        if self.is_at_string() {
            self.read_bytes().map(Literal::Text)
        } else if self.accept("{") {
            self.read_message("}", depth + 1)
        } else if self.accept("<") {
            self.read_message(">", depth + 1)
        } else {
            let sign = if self.accept("-") { "-" } else { "" };
            Ok(Literal::Word(format!("{sign}{}", self.read_word("a value")?)))
        }
    }

    fn read_message(&mut self, end: &str, depth: usize) -> Result<Literal, String> {
        let mut fields = IndexMap::<String, Literal>::new();
        while !self.accept(end) {
            let is_extension = self.accept("[");
            let mut name = self.read_word("a field name")?.to_owned();
            if is_extension {
                while self.accept("/") {
                    name.extend(["/", self.read_word("a type name")?]);
                }
                self.require("]")?;
                name = format!("[{name}]");
            }
            if !matches!(self.peek(), "{" | "<" | "[") {
                self.require(":")?;
            }
            let value = self.read_literal(depth)?;
            if let Some(earlier) = fields.get_mut(&name) {
                earlier.append(value);
            } else {
                fields.insert(name, value);
            }
            if !self.accept(",") {
                self.accept(";");
            }
        }
        Ok(Literal::Message(fields))
    }

    fn read_word(&mut self, expected: &str) -> Result<&'a str, String> {
        if is_word(self.peek()) {
            Ok(self.advance())
        } else {
            Err(self.error(expected))
        }
    }

    /// Reads adjacent strings as one value.
    fn read_bytes(&mut self) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        while let [b'"' | b'\'', content @ .., _] = self.peek().as_bytes() {
            unescape(content, &mut bytes).ok_or_else(|| self.error("a string with valid escapes"))?;
            self.advance();
        }
        Ok(bytes)
    }

    fn error(&self, expected: &str) -> String {
        match self.0.first() {
            Some(Token { text, line }) => format!("line {line}: expected {expected}, but found '{text:.40}'"),
            None => format!("expected {expected}, but reached the end of the file"),
        }
    }
}

pub(super) fn check_nesting(depth: usize) -> Result<(), String> {
    if depth > NESTING_MAX {
        return Err(format!(
            "its declarations are nested more than {NESTING_MAX} levels deep"
        ));
    }
    Ok(())
}

/// Parses a decimal, octal or hexadecimal integer.
pub(super) fn parse_unsigned(word: &str) -> Option<u64> {
    match word.strip_prefix("0x").or(word.strip_prefix("0X")) {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => u64::from_str_radix(word, if word.starts_with('0') { 8 } else { 10 }).ok(),
    }
}

/// Returns whether the text consists of identifiers and dots.
pub(super) fn is_name(text: &str) -> bool {
    let mut parts = text.strip_prefix('.').unwrap_or(text).split('.');
    parts.all(|part| is_word(part) && !is_numeric(part))
}

pub(super) fn is_word(text: &str) -> bool {
    !text.is_empty() && word_length(text) == text.len()
}

pub(super) fn is_numeric(text: &str) -> bool {
    matches!(text.as_bytes(), [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..])
}

fn word_length(text: &str) -> usize {
    let mut previous = 0;
    let is_part = |byte: &u8| {
        let is_exponent = matches!((previous, byte), (b'e' | b'E', b'+' | b'-')) && is_numeric(text);
        previous = *byte;
        byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.') || is_exponent
    };
    text.bytes().take_while(is_part).count()
}

/// Returns the position of the closing quote. `text` starts after the opening quote.
fn string_end(quote: u8, text: &[u8]) -> Option<usize> {
    let mut is_escaped = false;
    text.iter().position(|byte| {
        let was_escaped = is_escaped;
        is_escaped = *byte == b'\\' && !was_escaped;
        *byte == quote && !was_escaped
    })
}

fn unescape(mut rest: &[u8], bytes: &mut Vec<u8>) -> Option<()> {
    while let Some(&byte) = rest.split_off_first() {
        if byte != b'\\' {
            bytes.push(byte);
        } else if let Some(code) = read_digits(&mut rest, 8, 3) {
            bytes.push(code.try_into().ok()?);
        } else {
            match *rest.split_off_first()? {
                b'x' | b'X' => bytes.push(read_digits(&mut rest, 16, 2)?.try_into().ok()?),
                letter @ (b'u' | b'U') => {
                    let code = read_digits(&mut rest, 16, if letter == b'u' { 4 } else { 8 })?;
                    bytes.extend(char::from_u32(code)?.encode_utf8(&mut [0; 4]).bytes());
                }
                other => bytes.push(
                    ESCAPES
                        .iter()
                        .find(|(letter, _)| *letter == other)
                        .map_or(other, |(_, byte)| *byte),
                ),
            }
        }
    }
    Some(())
}

fn read_digits(rest: &mut &[u8], radix: u32, count_max: usize) -> Option<u32> {
    let digits = rest
        .iter()
        .take(count_max)
        .map_while(|digit| char::from(*digit).to_digit(radix));
    *rest = rest.get(digits.clone().count()..)?;
    digits.reduce(|number, digit| number * radix + digit)
}

/// The letters of escape sequences, and their control characters.
pub(super) const ESCAPES: [(u8, u8); 7] = [
    (b'a', 7),
    (b'b', 8),
    (b't', 9),
    (b'n', 10),
    (b'v', 11),
    (b'f', 12),
    (b'r', 13),
];
/// The maximum number of tokens in a schema, and in all of its references together, which limits the parser's memory.
pub(super) const TOKENS_MAX: usize = 400_000;
/// The maximum nesting of declarations, of an option's value and of packages.
const NESTING_MAX: usize = DEPTH_MAX / 2;
