//! `main` names mimalloc's options by number, and a new release of it may number them differently.

use std::ffi::{CStr, c_char, c_void};

use crate::{ARENA_PURGE_MULT, PURGE_DELAY};

type Output = unsafe extern "C" fn(text: *const c_char, argument: *mut c_void);

unsafe extern "C" {
    /// Prints all options, in the order of their numbers.
    fn mi_options_print_out(output: Output, argument: *mut c_void);
}

unsafe extern "C" fn append(text: *const c_char, listing: *mut c_void) {
    // SAFETY: mimalloc passes a C string, and the pointer that the test gave it.
    unsafe { (*listing.cast::<String>()).push_str(&CStr::from_ptr(text).to_string_lossy()) }
}

#[test]
fn the_numbers_of_the_options_are_those_of_the_linked_allocator() {
    let mut listing = String::new();
    // SAFETY: `append` expects a string, and is called only before this returns.
    unsafe { mi_options_print_out(append, (&raw mut listing).cast()) };

    let options: Vec<_> = listing.lines().filter(|line| line.starts_with("option ")).collect();
    assert!(options[PURGE_DELAY as usize].contains("'purge_delay'"), "{listing}");
    assert!(options[ARENA_PURGE_MULT as usize].contains("'arena_purge_mult'"), "{listing}");
}
