//! Counts of keys, for people.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// A count of keys on standard error; invisible if that is not a terminal.
pub fn progress(is_visible: bool) -> ProgressBar {
    let target = match is_visible {
        true => ProgressDrawTarget::stderr(),
        false => ProgressDrawTarget::hidden(),
    };
    let bar = ProgressBar::with_draw_target(None, target);
    let style = "{spinner} {human_pos} keys  {per_sec}";
    bar.with_style(ProgressStyle::with_template(style).expect("a constant template is valid"))
}

/// `1 key`, `2 keys`.
pub fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}
