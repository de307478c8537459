//! Pieces of the sentences that operators read.

/// `1,2,3`
pub fn joined<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

/// `1 partition`, `2 partitions`
pub fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// `now`, `20 seconds ago`, `3 hours ago`
pub fn ago(age_ms: u64) -> String {
    let (count, unit) = match age_ms / 1000 {
        ..2 => return "now".to_owned(),
        seconds @ 2..60 => (seconds, "second"),
        seconds @ 60..3600 => (seconds / 60, "minute"),
        seconds @ 3600..172_800 => (seconds / 3600, "hour"),
        seconds => (seconds / 86_400, "day"),
    };
    format!("{} ago", plural(count as usize, unit))
}

/// The first few names: `a-0, a-1, a-2, ...`
pub fn examples(names: impl IntoIterator<Item = String>) -> String {
    const SHOWN_MAX: usize = 3;

    let mut shown: Vec<String> = names.into_iter().take(SHOWN_MAX + 1).collect();
    if let Some(more) = shown.get_mut(SHOWN_MAX) {
        *more = "...".to_owned();
    }
    shown.join(", ")
}

/// In the largest unit of which it has two: `90s`, `7m`.
pub fn age(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ 120..7200 => format!("{}m", seconds / 60),
        seconds @ 7200..172_800 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}
