//! Floating-point numbers, parsed and formatted as Redis does with the C library.

/// Parses all of `text` as C's `strtod` does. Also `None` for leading spaces, NaN, and numbers that
/// overflow or underflow.
pub fn parse_double(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let is_named = unsigned.starts_with(['i', 'I']);
    let (number, digits) = match unsigned.strip_prefix("0x").or_else(|| unsigned.strip_prefix("0X"))
    {
        Some(digits) => {
            let sign = if text.starts_with('-') { -1.0 } else { 1.0 };
            (sign * parse_hexadecimal(digits)?, digits.split(['p', 'P']).next()?)
        }
        None => (text.parse().ok()?, unsigned.split(['e', 'E']).next()?),
    };
    let is_lost = number == 0.0 && digits.bytes().any(|digit| !matches!(digit, b'0' | b'.'));
    ((number.is_finite() || is_named) && !is_lost).then_some(number)
}

fn parse_hexadecimal(text: &str) -> Option<f64> {
    let (digits, exponent) = text.split_once(['p', 'P']).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let mut digits = whole.chars().chain(fraction.chars()).peekable();
    digits.peek()?;
    let number =
        digits.try_fold(0.0, |sum, digit| Some(sum * 16.0 + f64::from(digit.to_digit(16)?)))?;
    let shift = i32::try_from(fraction.len()).ok()?.checked_mul(4)?;
    Some(number * 2_f64.powi(exponent.parse::<i32>().ok()?.checked_sub(shift)?))
}

/// Formats `number` as C's `%.17g` does.
pub fn double_text(number: f64) -> String {
    if !number.is_finite() || number == number.trunc() && number.abs() < 1e17 {
        return format!("{number:.0}").to_ascii_lowercase();
    }
    let scientific = format!("{number:.16e}");
    let (digits, exponent) = scientific.split_once('e').expect("the form has an exponent");
    let exponent: i32 = exponent.parse().expect("it is a number");
    let short = |text: &str| text.trim_end_matches('0').trim_end_matches('.').to_owned();
    match exponent {
        -4..=15 => short(&format!("{number:.*}", (16 - exponent) as usize)),
        _ => format!("{}e{exponent:+03}", short(digits)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_and_written_as_in_redis() {
        for (text, shown) in [
            ("1", "1"),
            ("-0", "-0"),
            ("+.5", "0.5"),
            ("0.1", "0.10000000000000001"),
            ("1e17", "1e+17"),
            ("1e16", "10000000000000000"),
            ("1e-5", "1.0000000000000001e-05"),
            ("0.0001", "0.0001"),
            ("100.25", "100.25"),
            ("-Infinity", "-inf"),
            ("0x1.8p1", "3"),
        ] {
            assert_eq!(parse_double(text.as_bytes()).map(double_text).as_deref(), Some(shown));
        }
        for text in ["", " 1", "1 ", "nan", "1e999", "1e-999", "0x", "1e", "--1", "in"] {
            assert_eq!(parse_double(text.as_bytes()), None, "{text:?}");
        }
    }
}
