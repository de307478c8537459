//! One module decides who may read the files that the product creates.

use super::{Source, sources};

#[test]
fn no_file_is_created_with_the_mode_that_the_umask_gives() {
    // The manual pages are for everybody.
    let is_public =
        |source: &Source| ["src/os/private.rs", "src/cli/man.rs"].contains(&source.name().as_str());
    for source in sources("src")
        .filter(|source| !source.is_test() && !source.is_build_script() && !is_public(source))
    {
        for line in source.code() {
            let calls = [
                "fs::write(",
                "File::create(",
                "File::create_new(",
                "fs::create_dir",
                "File::options().append(",
            ];
            assert!(
                !calls.iter().any(|call| line.contains(call)),
                "{}: use `os/private`: {line}",
                source.name()
            );
        }
    }
}
