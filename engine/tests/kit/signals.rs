//! Child processes react to signals in the same way, however the tests were started.
//!
//! A shell starts background jobs with SIGINT and SIGQUIT ignored, and `nohup` adds SIGHUP.
//! Children inherit that, so a command that a test interrupts would keep running. A handler is not
//! inherited: the child gets the default action.

const INHERITED: [libc::c_int; 3] = [libc::SIGINT, libc::SIGQUIT, libc::SIGHUP];

/// Installs a no-op handler for each inherited signal that is ignored, so that children get its
/// default action.
pub(super) fn stop_passing_on_ignored_signals() {
    extern "C" fn do_nothing(_: libc::c_int) {}
    for signal in INHERITED {
        // SAFETY: a handler that does nothing is safe in any context.
        unsafe {
            let before = libc::signal(signal, do_nothing as *const () as libc::sighandler_t);
            if before != libc::SIG_IGN {
                libc::signal(signal, before);
            }
        }
    }
}

#[cfg(feature = "server")]
#[test]
fn a_child_is_interrupted_although_the_tests_ignore_the_signal() {
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    let name = "kit::signals::a_child_is_interrupted_although_the_tests_ignore_the_signal";
    let in_the_background = |command: &mut Command| {
        // SAFETY: `signal` may be called between fork and exec.
        unsafe { command.pre_exec(|| Ok(_ = libc::signal(libc::SIGINT, libc::SIG_IGN))) };
    };
    if super::runs_alone(name, in_the_background) {
        let reader = super::Process::start(Command::new("cat").stdin(Stdio::piped()));
        assert_eq!(reader.end_by(rustix::process::Signal::INT).code, None);
    }
}
