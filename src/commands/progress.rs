//! The progress bar of long work. It is drawn on standard error, and only if that is a terminal.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

pub fn bytes(total: u64) -> ProgressBar {
    bar(total, "{msg} [{wide_bar}] {bytes}/{total_bytes}, {eta} to go")
}

pub fn items(total: u64) -> ProgressBar {
    bar(total, "{msg} [{wide_bar}] {human_pos}/{human_len}")
}

/// For a wait of unknown length.
pub fn waiting() -> ProgressBar {
    bar(0, "{elapsed} {wide_msg}")
}

fn bar(total: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the templates are valid");
    ProgressBar::new(total)
        .with_style(style.progress_chars("=> "))
        .with_finish(ProgressFinish::AndClear)
}
