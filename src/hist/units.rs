//! Latencies as people read them.

/// Each unit, with its length in nanoseconds.
const UNITS: [(&str, u64); 4] = [("ns", 1), ("us", 1_000), ("ms", 1_000_000), ("s", 1_000_000_000)];

/// Nanoseconds to three significant digits, in the largest unit that gives at least 1: `850 us`, `1.20 ms`, `14.0 ms`.
#[must_use]
pub fn readable(ns: u64) -> String {
    // Rounding comes first, because it may reach the next unit.
    let rounded = to_three_digits(ns);
    let (name, unit) = UNITS.into_iter().rfind(|(_, unit)| rounded >= *unit).unwrap_or(UNITS[0]);
    let whole = rounded / unit;
    let hundredths = rounded % unit * 100 / unit;
    if unit == 1 || whole >= 100 {
        format!("{whole} {name}")
    } else if whole >= 10 {
        format!("{whole}.{} {name}", hundredths / 10)
    } else {
        format!("{whole}.{hundredths:02} {name}")
    }
}

fn to_three_digits(value: u64) -> u64 {
    let further_digits = value.checked_ilog10().unwrap_or(0).saturating_sub(2);
    let step = 10_u64.pow(further_digits);
    value.saturating_add(step / 2) / step * step
}

#[cfg(test)]
mod tests {
    use super::readable;

    #[test]
    fn three_digits_are_shown_in_the_fitting_unit() {
        for (ns, text) in [
            (0, "0 ns"),
            (999, "999 ns"),
            (1_050, "1.05 us"),
            (850_400, "850 us"),
            (999_500, "1.00 ms"),
            (9_996_000, "10.0 ms"),
            (14_049_000, "14.0 ms"),
            (3_600_000_000_000, "3600 s"),
            (u64::MAX, "18400000000 s"),
        ] {
            assert_eq!(readable(ns), text);
        }
    }
}
