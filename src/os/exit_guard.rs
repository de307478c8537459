//! Keeps the exit of the process from running a C library's destructors beside calls into it. Those
//! of Kerberos abort the process then.

use std::ffi::c_int;
use std::sync::{Once, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

/// Each call into the library shares this lock. The exit of the process takes it for good.
static CALLS: RwLock<()> = RwLock::new(());

/// The exit waits so many milliseconds for running calls. A longer call waits for the KDC.
const EXIT_WAIT_MS_MAX: u32 = 1000;

/// To be held during each call into the library.
pub(super) fn enter_library() -> RwLockReadGuard<'static, ()> {
    static REGISTERED: Once = Once::new();

    REGISTERED.call_once(register);
    CALLS.read().unwrap_or_else(PoisonError::into_inner)
}

/// Returns false if a call still runs.
fn end_calls() -> bool {
    for _ in 0..EXIT_WAIT_MS_MAX {
        if let Ok(guard) = CALLS.try_write() {
            std::mem::forget(guard);
            return true;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    false
}

/// Only glibc tells a handler the exit code, with which the handler can end the process itself.
#[cfg(target_env = "gnu")]
fn register() {
    use std::ffi::c_void;

    unsafe extern "C" {
        fn on_exit(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
        safe fn _exit(code: c_int) -> !;
    }

    extern "C" fn before_destructors(code: c_int, _: *mut c_void) {
        if !end_calls() {
            _exit(code);
        }
    }

    // SAFETY: the handler does not unwind, and does not use its argument.
    unsafe { on_exit(before_destructors, std::ptr::null_mut()) };
}

#[cfg(not(target_env = "gnu"))]
fn register() {
    unsafe extern "C" {
        fn atexit(handler: extern "C" fn()) -> c_int;
    }

    extern "C" fn before_destructors() {
        end_calls();
    }

    // SAFETY: the handler does not unwind.
    unsafe { atexit(before_destructors) };
}

#[cfg(target_env = "gnu")]
#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const IS_CHILD: &str = "OTTLA_TEST_EXITS";

    extern "C" fn destructor() {
        std::process::abort();
    }

    #[test]
    fn no_destructor_runs_beside_a_call_that_outlasts_the_exit() {
        if std::env::var_os(IS_CHILD).is_some() {
            // SAFETY: the handler does not unwind.
            unsafe { libc::atexit(destructor) };
            let _endless_call = enter_library();
            std::process::exit(7);
        }

        let mut child = Command::new(std::env::current_exe().unwrap());
        let ended = child.arg("no_destructor_runs_beside").env(IS_CHILD, "1").output().unwrap();
        assert_eq!(ended.status.code(), Some(7), "{ended:?}");
    }
}
