//! Which of the changes in this copy are in force, and which of them would make a difference to a
//! process.

use std::env::var;
use std::fs::File;
use std::io::Write;
use std::sync::atomic::{AtomicU8, Ordering};

const UNKNOWN: u8 = 0;
const OFF: u8 = 1;
const ON: u8 = 2;

static STATES: [AtomicU8; 1 << 16] = [const { AtomicU8::new(UNKNOWN) }; 1 << 16];

/// Whether the change is in force. To be asked only where the answer matters.
pub fn is(number: u16) -> bool {
    match STATES[usize::from(number)].load(Ordering::Relaxed) {
        UNKNOWN => look_up(number),
        state => state == ON,
    }
}

/// The value of a condition, or `constant` if the change drops it.
pub fn dropped(number: u16, constant: bool, value: bool) -> bool {
    if value != constant && is(number) { constant } else { value }
}

pub fn less<A: PartialOrd<B>, B>(number: u16, left: &A, right: &B) -> bool {
    left < right || (left == right && is(number))
}

pub fn at_most<A: PartialOrd<B>, B>(number: u16, left: &A, right: &B) -> bool {
    left < right || (left == right && !is(number))
}

pub fn greater<A: PartialOrd<B>, B>(number: u16, left: &A, right: &B) -> bool {
    left > right || (left == right && is(number))
}

pub fn at_least<A: PartialOrd<B>, B>(number: u16, left: &A, right: &B) -> bool {
    left > right || (left == right && !is(number))
}

#[cold]
fn look_up(number: u16) -> bool {
    let in_force = var("OTTLA_MUTANT").unwrap_or_default();
    let is_on = in_force.split(',').any(|named| named.parse() == Ok(number));
    STATES[usize::from(number)].store(if is_on { ON } else { OFF }, Ordering::Relaxed);

    if let Ok(path) = var("OTTLA_MUTANTS_REACHED") {
        let file = File::options().append(true).create(true).open(path);
        let written = file.and_then(|mut file| file.write_all(format!("{number}\n").as_bytes()));
        written.expect("the file takes a line");
    }
    is_on
}
