"""The manual as an mdBook.

mdBook reads one folder, but the manual includes pages and files from all over the repository. They are copied under
their own paths, so the same relative links work in the repository and in the book.
"""

import html
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import unquote, urlsplit

import conda_forge
from brokers import ROOT, TARGET

MDBOOK = "mdbook=0.5.2"
MERMAID = "mdbook-mermaid=0.17.0"
DOCS: Path = ROOT / "docs"
LINK = re.compile(r"\[(?P<text>[^\[\]]*)\]\((?P<path>[\w./-]+)\)")
LINKED_PATH = re.compile(r"(?<=\]\()[\w./-]+(?=[#)])")


def summary() -> str:
    """docs/SUMMARY.md with paths from the root. The decisions go below its last entry, which is their index."""
    text = (DOCS / "SUMMARY.md").read_text()
    for decision in sorted(DOCS.glob("decisions/0*.md")):
        title = decision.read_text().splitlines()[0].removeprefix("# ")
        text += f"  - [{title}](decisions/{decision.name})\n"

    return LINKED_PATH.sub(lambda path: str((DOCS / path[0]).resolve().relative_to(ROOT)), text)


def without_folder_links(page: Path) -> str:
    """A book cannot show a folder, so a link to one becomes its text."""
    return LINK.sub(lambda link: link["text"] if (page.parent / link["path"]).is_dir() else link[0], page.read_text())


def collect(source: Path) -> None:
    """Copies the pages, and the files that they link."""
    contents = summary()
    pages = {ROOT / path for path in LINKED_PATH.findall(contents)}
    linked = {(page.parent / path).resolve() for page in pages for path in LINKED_PATH.findall(page.read_text())}

    for file in pages | set(filter(Path.is_file, linked)):
        copy = source / file.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(without_folder_links(file).encode() if file in pages else file.read_bytes())
    (source / "SUMMARY.md").write_text(contents)


def build(book: Path) -> list[str]:
    """Returns mdBook's warnings, such as that of text which it has taken for an HTML tag."""
    mdbook = conda_forge.program("mdbook", MDBOOK)
    mermaid = conda_forge.program("mdbook-mermaid", MERMAID)
    environment = os.environ | {"PATH": f"{mermaid.parent.resolve()}:{os.environ['PATH']}"}

    with tempfile.TemporaryDirectory() as folder:
        collect(Path(folder) / "src")
        for name in ("book.toml", "book.css"):
            shutil.copy(DOCS / name, folder)

        # Mermaid draws the diagrams of ARCHITECTURE.md. Its own start script fails on the theme menu of this mdBook.
        subprocess.run([mermaid, "install", folder], capture_output=True, check=True)
        (Path(folder) / "mermaid-init.js").write_text("mermaid.initialize({ startOnLoad: true });\n")

        command: list[str | Path] = [mdbook, "build", folder, "--dest-dir", book]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    if done.returncode != 0:
        raise RuntimeError(f"mdbook has failed:\n{done.stderr}")
    return [line for line in done.stderr.splitlines() if "WARN" in line or "ERROR" in line]


def broken_links(book: Path) -> list[str]:
    """The links and pictures of the rendered pages whose file or heading is not in the book."""
    pages = {page.resolve(): page.read_text() for page in sorted(book.rglob("*.html"))}
    broken = []
    for page, text in pages.items():
        for link in re.findall(r'<(?:a|img)\b[^>]* (?:href|src)="([^"]*)"', text):
            url = urlsplit(html.unescape(link))
            if url.scheme:
                continue

            target = (page.parent / unquote(url.path)).resolve() if url.path else page
            has_heading = not url.fragment or f'id="{unquote(url.fragment)}"' in pages.get(target, "")
            if not (target.is_file() and has_heading):
                broken.append(f"{page.relative_to(book.resolve())}: the book lacks {link}")
    return broken


def main() -> None:
    book = (TARGET / "book").resolve()
    if problems := build(book) + broken_links(book):
        sys.exit("\n".join(problems))
    print(book / "index.html")


if __name__ == "__main__":
    main()
