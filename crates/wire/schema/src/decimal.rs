//! Formats and parses the arbitrary-precision decimals of Avro and of Confluent's Protobuf type.

use num_bigint::{BigInt, Sign};

/// Formats a big-endian two's complement integer that is divided by ten to the power of `scale`. Returns `None` if the
/// number exceeds the limits, which exist because the conversion takes quadratic time.
pub(crate) fn format_decimal(unscaled: &[u8], scale: i64) -> Option<String> {
    let places = usize::try_from(scale.unsigned_abs()).ok()?;
    if unscaled.len() > BYTES_MAX || places > SCALE_MAX {
        return None;
    }
    let number = BigInt::from_signed_bytes_be(unscaled);
    let sign = if number.sign() == Sign::Minus { "-" } else { "" };
    let digits = number.magnitude().to_string();
    if scale <= 0 {
        let zeros = "0".repeat(if number.sign() == Sign::NoSign { 0 } else { places });
        return Some(format!("{sign}{digits}{zeros}"));
    }
    let digits = format!("{digits:0>width$}", width = places + 1);
    let (whole, fraction) = digits.split_at(digits.len() - places);
    Some(format!("{sign}{whole}.{fraction}"))
}

/// Parses a decimal such as `-1.50` or `1E+3` into its unscaled value and its scale. Returns `None` if the text is malformed or
/// exceeds the limits.
pub(crate) fn parse_decimal(text: &str) -> Option<(BigInt, i64)> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let mut digits = whole.strip_prefix('-').unwrap_or(whole).bytes().chain(fraction.bytes());
    // A byte holds fewer than three decimal digits.
    if text.len() > 3 * BYTES_MAX + SCALE_MAX || !digits.all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let scale = (fraction.len() as i64).checked_sub(exponent.parse().ok()?)?;
    let unscaled = format!("{whole}{fraction}").parse().ok()?;
    (scale.unsigned_abs() <= SCALE_MAX as u64).then_some((unscaled, scale))
}

const BYTES_MAX: usize = 512;
const SCALE_MAX: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decimal_keeps_its_sign_and_scale_within_the_limits() {
        assert_eq!(format_decimal(&[0xfb], 3).unwrap(), "-0.005");
        assert_eq!(format_decimal(&[12], -2).unwrap(), "1200");
        assert_eq!(format_decimal(&[], 2).unwrap(), "0.00");
        assert_eq!(format_decimal(&[1; BYTES_MAX + 1], 0), None);
        assert_eq!(format_decimal(&[1], i64::MIN), None);
        assert_eq!(parse_decimal("-0.050"), Some(((-50).into(), 3)));
        assert_eq!(parse_decimal("1.2E+3"), Some((12.into(), -2)));
        for invalid in ["", "-", ".", "1_0", "1.-2", "1e", "1e1001", "1e-9223372036854775808"] {
            assert_eq!(parse_decimal(invalid), None, "{invalid}");
        }
    }
}
