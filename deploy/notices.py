#!/usr/bin/env python3
"""Prints the licences and notices of all that the binary includes. It needs Cargo.

    deploy/notices.py [TARGET]      the target is that of this system by default
"""

import html
import json
import re
import subprocess
import sys
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
# A ready binary may have been built with this feature, so its crates are always listed.
CARGO_FLAGS = ["--locked", "--features=gssapi"]
LEGAL_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
INTRODUCTION = "Ottla includes the following software of others. A text that several of them share is printed once."
RULE = "=" * 100


@dataclass
class Component:
    title: str
    texts: list[str]


def output(*command: str) -> str:
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, encoding="utf-8", check=False)
    if done.returncode != 0:
        sys.exit(f"deploy/notices.py: `{' '.join(command)}` failed")
    return done.stdout.strip()


def linked_crates(target: str) -> list[Component]:
    # `cargo metadata` knows where the sources are, but its graph has the features of the whole workspace.
    selection = ["--package=ottla", "--edges=normal,no-proc-macro", f"--target={target}"]
    tree = output("cargo", "tree", *CARGO_FLAGS, *selection, "--prefix=none")
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))

    listing = output("cargo", "metadata", *CARGO_FLAGS, "--format-version=1", f"--filter-platform={target}")
    metadata = json.loads(listing)
    packages = {(package["name"], package["version"]): package for package in metadata["packages"]}
    return [crate(packages[key]) for key in sorted(linked) if packages[key]["source"]]


def crate(package: dict[str, Any]) -> Component:
    # The licences of bundled C libraries are in subfolders.
    paths = sorted(Path(package["manifest_path"]).parent.rglob("*"))
    files = [path for path in paths if LEGAL_FILE.match(path.name) and path.is_file() and path.suffix != ".rs"]
    texts = [file.read_text("utf-8", errors="replace") for file in files]

    if not texts:
        authors = ", ".join(package["authors"]) or f"the authors of {package['name']}"
        texts = [f"By {authors}.\nThe crate has no licence file. Other entries have the terms of {package['license']}."]
    return Component(f"{package['name']} {package['version']} ({package['license']})", texts)


def standard_library() -> Component:
    texts = ["Copyright The Rust Project Developers. Other entries have the terms of both licences."]

    # The toolchains of rustup have this page, and those of some distributions do not.
    page = Path(output("rustc", "--print", "sysroot"), "share/doc/rust/COPYRIGHT-library.html")
    if page.exists():
        text = html.unescape(re.sub(r"<[^>]*>", "", page.read_text("utf-8")))
        texts = [re.sub(r"\n\s*\n", "\n\n", text)]
    return Component("The standard library of Rust (MIT OR Apache-2.0)", texts)


def console() -> Component:
    """The console's build puts the licence of its only dependency into the first comment of its script."""
    script = (ROOT / "src/server/console/assets/app.js").read_text("utf-8")
    banner = re.match(r"/\*.*? It includes Preact:\n(.*?)\*/", script, re.DOTALL)
    assert banner, "the console's script begins with Preact's licence"
    return Component("Preact (MIT)", [banner[1]])


def main() -> None:
    target = sys.argv[1] if len(sys.argv) > 1 else output("rustc", "--print", "host-tuple")

    titles_by_text: dict[str, set[str]] = defaultdict(set)
    for component in [*linked_crates(target), console(), standard_library()]:
        for text in component.texts:
            titles_by_text[text.strip()].add(component.title)

    lines = [INTRODUCTION]
    for text, titles in titles_by_text.items():
        lines += ["", RULE, *sorted(titles), RULE, "", text]
    sys.stdout.buffer.write("\n".join([*lines, ""]).encode())


if __name__ == "__main__":
    main()
