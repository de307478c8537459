//! Whether this binary is optimized. The build script finds that out.

/// What to tell the user of a binary that was built without optimization.
pub fn build_warning() -> Option<&'static str> {
    (env!("BUILD_OPT_LEVEL") == "0").then_some(
        "unoptimized, and many times slower than that of `cargo install --path . --locked`",
    )
}
