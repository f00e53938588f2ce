//! Tests that change their whole process run in a process of their own.

use std::process::Command;

/// The environment variable with which a node divides its waits of many seconds by four: see
/// `flotilla_shard::process::long_wait`. Only tests that would sit through such a wait set it,
/// because other tests rely on finishing before the wait ends.
pub const SHORT_WAITS: &str = "SHORTEN_FLOTILLA_WAITS";

/// A command that starts this test program.
pub fn this_program() -> Command {
    // Where possible avoid the executable's real path, which another user may be unable to enter.
    match cfg!(target_os = "linux") {
        true => Command::new("/proc/self/exe"),
        false => Command::new(std::env::current_exe().unwrap()),
    }
}

/// Runs the test with this full name again, in a process that `prepare` has changed. Returns true
/// in that process.
pub fn runs_alone(test: &str, prepare: impl FnOnce(&mut Command)) -> bool {
    const ALONE: &str = "FLOTILLA_TEST_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return true;
    }
    let mut command = this_program();
    command.args(["--include-ignored", "--exact", test]).env(ALONE, "1");
    prepare(&mut command);
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains("1 passed"), "{said}");
    false
}

/// As [`runs_alone`], with [`SHORT_WAITS`] for the engines of that process.
pub fn runs_with_short_waits(test: &str) -> bool {
    runs_alone(test, |command| _ = command.env(SHORT_WAITS, "1"))
}
