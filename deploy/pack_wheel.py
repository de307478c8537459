"""Packs a binary and the package in deploy/python into a wheel, and prints its path. `deploy/dist` calls it.

maturin, which pip uses to install deploy/python from the source, cannot take a binary that is already built.
"""

import argparse
import base64
import hashlib
import platform
import stat
import sys
import tomllib
import zipfile
from pathlib import Path
from typing import Any

import portability

SOURCE = Path(__file__).resolve().parent / "python"
LICENCE_FILES = ["LICENSE", "NOTICES"]


def platform_tag(binary: Path, triple: str) -> str:
    """The tag makes pip refuse a system whose C library is too old."""
    if "darwin" in triple:
        return f"macosx_11_0_{platform.machine()}"

    architecture = triple.partition("-")[0]
    if needs := portability.obstacles(binary):
        warning = f"warning: the binary needs {', '.join(needs)}, so its packages suit only systems like this one"
        print(warning, file=sys.stderr)
        return f"linux_{architecture}"

    major, minor = portability.OLDEST_GLIBC
    return f"manylinux_{major}_{minor}_{architecture}"


def text(*lines: str) -> bytes:
    return "".join(f"{line}\n" for line in lines).encode()


def metadata(project: dict[str, Any], version: str) -> bytes:
    return text(
        "Metadata-Version: 2.4",
        f"Name: {project['name']}",
        f"Version: {version}",
        f"Summary: {project['description']}",
        f"Requires-Python: {project['requires-python']}",
        f"License-Expression: {project['license']}",
        *(f"License-File: {name}" for name in LICENCE_FILES),
        *(f"Classifier: {classifier}" for classifier in project["classifiers"]),
    )


def entry_points(project: dict[str, Any]) -> bytes:
    lines = []
    for group, entries in project["entry-points"].items():
        lines += [f"[{group}]", *(f"{name} = {module}" for name, module in entries.items())]
    return text(*lines)


def record_line(name: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
    return f"{name},sha256={digest},{len(content)}"


def pack(staged: Path, version: str, out: Path, level: int, triple: str) -> Path:
    project = tomllib.loads((SOURCE / "pyproject.toml").read_text())["project"]
    binary = (staged / "ottla").read_bytes()
    tag = f"py3-none-{platform_tag(staged / 'ottla', triple)}"
    script = f"ottla-{version}.data/scripts/ottla"
    info = f"ottla-{version}.dist-info"

    files = {f"ottla/{file.name}": file.read_bytes() for file in sorted(SOURCE.glob("ottla/*")) if file.is_file()}
    files[script] = binary
    files |= {f"{info}/licenses/{name}": (staged / name).read_bytes() for name in LICENCE_FILES}
    files[f"{info}/METADATA"] = metadata(project, version)
    files[f"{info}/entry_points.txt"] = entry_points(project)
    files[f"{info}/WHEEL"] = text("Wheel-Version: 1.0", "Generator: ottla", "Root-Is-Purelib: false", f"Tag: {tag}")
    files[f"{info}/RECORD"] = text(*(record_line(name, content) for name, content in files.items()), f"{info}/RECORD,,")

    path = out / f"ottla-{version}-{tag}.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (stat.S_IFREG | (0o755 if name == script else 0o644)) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED, level)
    return path


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("staged", type=Path, help="a folder with ottla, LICENSE and NOTICES")
    parser.add_argument("version")
    parser.add_argument("out", type=Path, help="the folder for the wheel")
    parser.add_argument("level", type=int, help="the level of compression, from 1 to 9")
    parser.add_argument("triple", help="the target of the binary, such as x86_64-unknown-linux-gnu")
    print(pack(**vars(parser.parse_args())))
