//! Parses the durations in flags and settings.

use std::fmt::Display;
use std::ops::RangeInclusive;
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

/// Whether a duration has the unit `M`. It means months, and is easily taken for minutes.
fn has_capital_m(text: &str) -> bool {
    text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M")
}

/// The warning for a valid duration with the unit `M`. `place` names the setting. Releases have read it as months, and to
/// read it as minutes now would compact the history of whoever meant that.
pub(crate) fn months_warning(place: &str, text: &str) -> Option<String> {
    let days = parse_duration(text).ok().filter(|_| has_capital_m(text))?.as_secs() / 86_400;
    Some(format!(
        "{place} is {text}, which is {days} days: M means months. Write m for minutes, or d for days"
    ))
}

/// The unit of a flag that takes a bare number.
#[derive(Clone, Copy)]
pub(crate) struct Unit {
    length: Duration,
    plural: &'static str,
    symbol: &'static str,
    example: &'static str,
}

impl Unit {
    pub(crate) const MILLISECONDS: Unit =
        Unit { length: Duration::from_millis(1), plural: "milliseconds", symbol: "ms", example: "2s" };
    pub(crate) const SECONDS: Unit =
        Unit { length: Duration::from_secs(1), plural: "seconds", symbol: "s", example: "1m" };
    pub(crate) const DAYS: Unit =
        Unit { length: Duration::from_hours(24), plural: "days", symbol: "d", example: "90d" };
    /// The `y` of a duration is 365.25 days.
    pub(crate) const YEARS: Unit =
        Unit { length: Duration::from_hours(365 * 24 + 6), plural: "years", symbol: "y", example: "10y" };

    /// Parses a bare number of this unit, or a duration that is a multiple of it.
    fn count(self, text: &str) -> Result<u128, String> {
        let Unit { length, plural, symbol, example } = self;
        if let Ok(count) = text.parse() {
            return Ok(count);
        }
        if has_capital_m(text) {
            return Err("the unit M is ambiguous: write m for minutes, or d for days".to_owned());
        }
        let Ok(duration) = parse_duration(text) else {
            return Err(format!("expected a whole number of {plural}, or a duration such as {example}"));
        };
        if !duration.as_nanos().is_multiple_of(length.as_nanos()) {
            // A year has 365.25 days, so `1y` and `365d` are refused where a user least expects it.
            let nearest = (duration.as_nanos() + length.as_nanos() / 2) / length.as_nanos();
            return Err(format!(
                "the duration is not a whole number of {plural}: the nearest is {nearest}{symbol}"
            ));
        }
        Ok(duration.as_nanos() / length.as_nanos())
    }
}

/// Returns a parser for a time that is kept as a number of `unit`, and may also be written as a duration.
pub(crate) fn time_in<T>(unit: Unit, range: RangeInclusive<T>) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: TryFrom<u128> + PartialOrd + Display + Clone,
{
    move |text| match T::try_from(unit.count(text)?) {
        Ok(count) if range.contains(&count) => Ok(count),
        Ok(count) if count < *range.start() => {
            Err(format!("the minimum is {}{}", range.start(), unit.symbol))
        }
        _ => Err(format!("the maximum is {}{}", range.end(), unit.symbol)),
    }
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

    #[test]
    fn a_time_is_a_bare_number_or_a_duration() {
        let millis = time_in::<u32>(Unit::MILLISECONDS, 5..=600_000);
        for (text, count) in
            [("5", 5), ("+250", 250), ("250ms", 250), ("2s", 2000), ("1.5s", 1500), ("10m", 600_000)]
        {
            assert_eq!(millis(text), Ok(count), "{text}");
        }
        let malformed = "expected a whole number of milliseconds, or a duration such as 2s";
        for (text, error) in [
            ("", malformed),
            ("soon", malformed),
            ("-5", malformed),
            ("7.5", malformed),
            ("7500us", "the duration is not a whole number of milliseconds: the nearest is 8ms"),
            ("1M", "the unit M is ambiguous: write m for minutes, or d for days"),
            ("4", "the minimum is 5ms"),
            ("0s", "the minimum is 5ms"),
            ("10m 1ms", "the maximum is 600000ms"),
            ("4294967301", "the maximum is 600000ms"),
        ] {
            assert_eq!(millis(text), Err(error.to_owned()), "{text}");
        }
    }

    #[test]
    fn only_a_capital_m_gets_a_warning() {
        for (text, warns) in
            [("10M", true), ("1h 2 M", true), ("10m", false), ("2months", false), ("M", false)]
        {
            assert_eq!(months_warning("--time", text).is_some(), warns, "{text}");
        }
    }

    #[test]
    fn each_unit_agrees_with_its_symbol_and_takes_its_example() {
        for unit in [Unit::MILLISECONDS, Unit::SECONDS, Unit::DAYS, Unit::YEARS] {
            assert_eq!(unit.count(&format!("3{}", unit.symbol)), Ok(3));
            assert!(unit.count(unit.example).is_ok(), "{}", unit.example);
        }
    }
}
