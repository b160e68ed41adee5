//! Parses the durations in flags and settings.

use std::time::Duration;

use humantime::DurationError;

/// Parses a text such as `1m 30s`. Use this instead of `humantime::parse_duration`, which panics if the parts add up to
/// exactly 2^64 seconds.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    // One part alone cannot cause that panic. The parse of the whole text reports a part that is invalid.
    let mut valid_parts = parts(text).into_iter().filter_map(|part| humantime::parse_duration(part).ok());
    valid_parts.try_fold(Duration::ZERO, Duration::checked_add).ok_or(DurationError::NumberOverflow)?;
    humantime::parse_duration(text)
}

/// Splits a text before each number that follows a unit.
fn parts(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some(unit) = rest.find(char::is_alphabetic)
        && let Some(unit_length) = rest[unit..].find(|next: char| next.is_ascii_digit())
    {
        parts.push(&rest[..unit + unit_length]);
        rest = &rest[unit + unit_length..];
    }
    parts.push(rest);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_that_overflows_is_an_error() {
        let most = u64::MAX;
        for text in [
            format!("{most}s1000ms"),
            format!("500ms {most} s 500000µs"),
            format!("{most}.5s 0.5s"),
            format!("{most}s 1000ms 1 parsec"),
        ] {
            assert_eq!(parse_duration(&text), Err(DurationError::NumberOverflow), "{text}");
        }
    }

    #[test]
    fn other_texts_read_as_in_humantime() {
        for text in
            ["0", "1m 30s", "1.5h", "1 000ms", "3µs2ns", "18446744073709551615s999ms", "", "5", "1s0", "s1"]
        {
            assert_eq!(parse_duration(text), humantime::parse_duration(text), "{text}");
        }
    }
}
