//! Which of the changes in this copy are in force, and which of them a process comes by.

use std::env::var;
use std::fs::File;
use std::io::Write;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

const NUMBERS: usize = 1 << 16;

static IN_FORCE: LazyLock<Vec<bool>> = LazyLock::new(|| {
    let mut in_force = vec![false; NUMBERS];
    for number in var("OTTLA_MUTANT").unwrap_or_default().split(',') {
        in_force[number.parse().unwrap_or(0)] = true;
    }
    in_force
});

static IS_REACHED: [AtomicBool; NUMBERS] = [const { AtomicBool::new(false) }; NUMBERS];

pub fn is(number: usize) -> bool {
    if !IS_REACHED[number].load(Ordering::Relaxed) {
        IS_REACHED[number].store(true, Ordering::Relaxed);
        write_down(number);
    }
    IN_FORCE[number]
}

fn write_down(number: usize) {
    let Ok(path) = var("OTTLA_MUTANTS_REACHED") else { return };
    let file = File::options().append(true).create(true).open(path);
    let written = file.and_then(|mut file| file.write_all(format!("{number}\n").as_bytes()));
    written.expect("the file takes a line");
}
