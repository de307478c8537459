//! Tells `optimization.rs` the level of this build, which no `cfg` shows.

fn main() {
    let level = std::env::var("OPT_LEVEL").expect("cargo sets it");

    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=BUILD_OPT_LEVEL={level}");
}
