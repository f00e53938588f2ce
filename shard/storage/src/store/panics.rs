//! Panics of redb: they become errors, and the program's own panic hook does not see them.
//!
//! redb panics on some damaged files. The store catches the panic and continues, but Rust calls the
//! panic hook before anything is caught, and the hook of most services ends the process. So this
//! module installs its own hook in front of the program's: it swallows panics that are about to be
//! caught here, and passes on all others.
//!
//! A program may set its own hook at any time, which removes this module's hook. Therefore
//! [`shield_hook`] is called again whenever a panic becomes likely: when a file is opened, and when
//! a damaged page is found.
//!
//! What is absent: panics of the engine itself. They are bugs that stop the node, and the program should see
//! them.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

type Hook = Box<dyn Fn(&PanicHookInfo<'_>) + Sync + Send>;

thread_local! {
    /// True while a panic of this thread would be caught by [`catch`].
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
    /// Source location of the panic that is being caught.
    static PLACE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// This module's panic hook, if it has been set: its address, and a weak reference that shows
/// whether it still exists.
static SHIELD: Mutex<(usize, Weak<()>)> = Mutex::new((0, Weak::new()));

/// Runs `call`. If it panics, returns the panic's message and source location.
pub(crate) fn catch<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    let outer = IS_CATCHING.replace(true);
    // After a panic the values that `call` borrows are dropped (transactions) or unchanged (reads).
    let result = panic::catch_unwind(AssertUnwindSafe(call));
    IS_CATCHING.set(outer);
    result.map_err(|panic| {
        let message = panic_message(&*panic);
        match PLACE.take() {
            Some(place) => format!("{message} ({place})"),
            None => message,
        }
    })
}

/// The message of a caught panic.
pub(crate) fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    if let Some(message) = panic.downcast_ref::<&str>() {
        (*message).to_owned()
    } else if let Some(message) = panic.downcast_ref::<String>() {
        message.clone()
    } else {
        "panic without a message".to_owned()
    }
}

/// Installs this module's panic hook in front of the program's hook, unless it is already
/// installed.
pub(crate) fn shield_hook() {
    // A panicking thread cannot change the hook.
    if std::thread::panicking() {
        return;
    }
    let mut shield = SHIELD.lock();
    let present = panic::take_hook();
    let is_ours = address(&present) == shield.0 && shield.1.strong_count() > 0;
    if is_ours {
        panic::set_hook(present);
        return;
    }
    let life = Arc::new(());
    let sign = Arc::downgrade(&life);
    let hook: Hook = Box::new(move |panic| {
        let _alive = &life;
        match IS_CATCHING.get() {
            true => note_place(panic),
            false => present(panic),
        }
    });
    *shield = (address(&hook), sign);
    panic::set_hook(hook);
}

fn address(hook: &Hook) -> usize {
    std::ptr::from_ref(&**hook).cast::<()>().addr()
}

fn note_place(panic: &PanicHookInfo<'_>) {
    let place = panic.location().map(ToString::to_string);
    // Fails while the thread is exiting; the message then has no location.
    let _ = PLACE.try_with(|known| known.replace(place));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    /// All cases are in one test, since all threads of a process share one panic hook.
    #[test]
    fn the_hook_of_the_program_sees_its_own_panics_and_no_caught_one() {
        static SEEN: AtomicUsize = AtomicUsize::new(0);
        let is_of_this_test =
            |panic: &PanicHookInfo<'_>| panic.payload().downcast_ref() == Some(&"planted here");
        let count = move |panic: &PanicHookInfo<'_>| {
            SEEN.fetch_add(usize::from(is_of_this_test(panic)), SeqCst);
        };
        let caught = || catch(|| panic!("planted here")).expect_err("it panics");
        let own = || std::thread::spawn(|| panic!("planted here")).join().expect_err("it panics");
        let before = panic::take_hook();
        panic::set_hook(Box::new(count));
        shield_hook();
        let text = caught();
        assert!(text.starts_with("planted here (") && text.contains("panics.rs:"), "{text}");
        assert_eq!(SEEN.load(SeqCst), 0);
        own();
        assert_eq!(SEEN.load(SeqCst), 1, "the program's own panics reach its hook once");
        shield_hook();
        own();
        assert_eq!(SEEN.load(SeqCst), 2, "also when files were opened again");

        // The program sets a hook while a store is open. The new hook may call the previous one.
        let ours = panic::take_hook();
        panic::set_hook(Box::new(move |panic| ours(panic)));
        shield_hook();
        caught();
        own();
        assert_eq!(SEEN.load(SeqCst), 3);
        panic::set_hook(Box::new(count));
        shield_hook();
        caught();
        own();
        assert_eq!(SEEN.load(SeqCst), 4);
        panic::set_hook(before);
    }

    #[test]
    fn a_catch_within_another_leaves_the_outer_one_in_force() {
        let outer = catch(|| {
            assert_eq!(catch(|| 1), Ok(1));
            assert!(catch(|| panic!("the inner one")).is_err());
            assert!(IS_CATCHING.get());
            panic!("the outer one")
        });
        assert!(outer.is_err_and(|message: String| message.starts_with("the outer one")));
        assert!(!IS_CATCHING.get());
    }
}
