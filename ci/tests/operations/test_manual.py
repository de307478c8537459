"""The pages of the manual lead to each other."""

import re

import book
from brokers import ROOT

PAGES = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), ROOT / "ci/README.md"]


def prose(page):
    return re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)


def links(page):
    for path, anchor in re.findall(r"\]\((?!https?:)([\w./-]*)(?:#([\w-]+))?\)", prose(page)):
        yield (page.parent / path).resolve() if path else page, anchor


def anchors(page):
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in re.findall(r"^#+ (.*)", prose(page), re.MULTILINE)}


def test_each_link_has_its_file_and_heading():
    broken = [
        f"{page.name}: {target.name}#{anchor}"
        for page in PAGES
        for target, anchor in links(page)
        if not target.exists() or (anchor and anchor not in anchors(target))
    ]
    assert not broken, "\n".join(broken)


def test_each_page_and_decision_is_in_its_index():
    for index, pattern in (("README.md", "docs/*.md"), ("docs/decisions/README.md", "docs/decisions/0*.md")):
        missing = set(ROOT.glob(pattern)) - {target for target, _ in links(ROOT / index)} - {ROOT / "docs/SUMMARY.md"}
        assert not missing, f"add them to {index}"


def test_the_figures_on_the_first_screen_are_those_of_the_measured_table():
    readme = (ROOT / "README.md").read_text()
    figures = re.findall(r"([\d.,]+) (?:MB/s|MiB|ms)\b", readme.partition("\n## ")[0])

    assert figures
    assert [figure for figure in figures if f"| {figure} |" not in readme] == [], "copy them from the table in README.md"


def test_the_book_has_every_page_a_search_and_no_broken_link(tmp_path):
    assert book.build(tmp_path) == []
    assert book.broken_links(tmp_path) == []

    [index] = [file.read_text() for file in tmp_path.glob("searchindex*.js")]
    rendered = [page.relative_to(ROOT).with_suffix(".html") for page in PAGES if page.name != "SUMMARY.md"]
    assert [page for page in rendered if f'"{page}#' not in index] == [], "add them to docs/SUMMARY.md"


def test_a_missing_page_heading_or_picture_of_the_book_is_found(tmp_path):
    (tmp_path / "a.html").write_text('<a id="top" href="#top"><a href="b.html"><a href="a.html#end"><img src="c.svg">')
    assert [line.split()[-1] for line in book.broken_links(tmp_path)] == ["b.html", "a.html#end", "c.svg"]
