//! Makes Rust of the protocol's schema tables (see `schema/header.schema`).

use std::path::{Path, PathBuf};
use std::{env, fs};

mod codegen;
mod layout_codegen;
#[allow(dead_code)]
mod schema;

const TABLES: &str = "schema";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=codegen.rs");
    println!("cargo::rerun-if-changed=layout_codegen.rs");
    println!("cargo::rerun-if-changed=schema.rs");
    println!("cargo::rerun-if-changed={TABLES}");

    let mut files = vec![];
    for entry in fs::read_dir(TABLES).expect("the tables are part of the source") {
        let path = entry.expect("the directory is readable").path();
        files.push((path.display().to_string(), fs::read_to_string(&path).expect("UTF-8")));
    }
    files.sort();
    let (apis, messages) = schema::parse(&files);

    let out = PathBuf::from(env::var("OUT_DIR").expect("cargo sets it"));
    write(&out.join("api_keys.rs"), codegen::api_keys(&apis));
    write(&out.join("messages.rs"), codegen::messages(&messages));
    write(&out.join("layouts.rs"), layouts(&files));
}

/// One table for each internal topic.
fn layouts(files: &[(String, String)]) -> String {
    let table = |name: &str| {
        let file = files.iter().find(|(path, _)| path.ends_with(&format!("{name}.schema")));
        let (_, messages) = schema::parse(std::slice::from_ref(file.expect("it is one of them")));
        layout_codegen::layouts(&name.to_uppercase(), &messages)
    };
    ["group_records", "transaction_records", "share_records"].map(table).concat()
}

fn write(path: &Path, text: String) {
    fs::write(path, text).expect("OUT_DIR is writable");
}
