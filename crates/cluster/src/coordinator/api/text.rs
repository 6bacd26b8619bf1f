//! Numbers in the sentences that operators read.

/// Returns an age in whole seconds, minutes or hours, such as `5 min`.
pub fn describe_age(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}

/// Formats a number with its noun: `1 slot`, `2 slots`.
pub fn count(number: u64, thing: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {thing}{plural}")
}

/// Formats a number of slots with the form of a verb that agrees with it: `1 slot waits`, `2 slots wait`.
pub fn slots_with_verb(slots: usize, singular: &str, plural: &str) -> String {
    format!("{} {}", count(slots as u64, "slot"), if slots == 1 { singular } else { plural })
}
