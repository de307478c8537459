"""Lists the lines and arms that never ran. ci/coverage calls it.

    coverage.py EXPORT LIST TITLE

EXPORT is from `llvm-cov export`. LIST is written.
"""

import json
import re
import sys
from collections import Counter
from pathlib import Path

# What the simulator sees. The rest talks to a real terminal, disk or network.
LAYERS = (
    "broker/", "metadata/", "controller/", "coordinator/", "server/connection", "server/listener", "server/login", "server/node",
    "storage/directory", "storage/log", "storage/partition",
)
# Their arguments are text for people, and are evaluated only when the log is on or an assertion fails.
TEXT = re.compile(r"\b(trace|debug|info|warn|error|assert|assert_eq|assert_ne|unreachable|panic)!\(")
FUNCTION = re.compile(r"\s*(?:pub(?:\(\w+\))? )?(?:async |const )?fn (\w+)")


def lines_of_text(source):
    for found in TEXT.finditer(source):
        end, depth = found.end(), 1
        while depth:
            depth += {"(": 1, ")": -1}.get(source[end], 0)
            end += 1
        yield from range(source.count("\n", 0, found.start()) + 1, source.count("\n", 0, end) + 2)


def unreached_lines(source, segments, counts):
    """The numbers of the lines on which some code never ran."""
    lines, missed, seen = source.splitlines(), set(), set()
    for (first, begin, count, has_count, *_), (last, end, *_) in zip(segments, segments[1:]):
        code = "\n".join(lines[first - 1 : last])
        code = code[begin - 1 : len(code) - len(lines[last - 1]) + end - 1].strip()
        if has_count and code == "?":
            counts["question marks"] += 1
            counts["question marks that passed no error on"] += count == 0
        elif has_count and code not in ("", "}"):
            seen.update(range(first, last + 1))
            missed.update(range(first, last + 1) if count == 0 else ())
    is_code = {number for number in seen if lines[number - 1].strip(" });,")} - set(lines_of_text(source))
    counts["lines"] += len(is_code)
    counts["lines with code that never ran"] += len(missed & is_code)
    return sorted(missed & is_code)


def unreached(export, counts):
    """For each file and function the lines that never ran."""
    functions = {}
    for file in json.loads(Path(export).read_text())["data"][0]["files"]:
        path = file["filename"].removeprefix(f"{Path.cwd()}/src/")
        if not path.startswith(LAYERS) or "test" in path:
            continue
        source = Path(file["filename"]).read_text()
        lines = source.splitlines()
        for number in unreached_lines(source, file["segments"], counts):
            names = (FUNCTION.match(line) for line in reversed(lines[:number]))
            name = next((found[1] for found in names if found), "-")
            functions.setdefault((path, name), []).append(number)
    return functions


def ranges(numbers):
    stretches = []
    for number in numbers:
        if stretches and number <= stretches[-1][1] + 2:
            stretches[-1][1] = number
        else:
            stretches.append([number, number])
    return ", ".join(str(first) if first == last else f"{first}-{last}" for first, last in stretches)


def main():
    export, list_path, title = sys.argv[1:]
    counts, files = Counter(), {}
    for (path, name), numbers in unreached(export, counts).items():
        files.setdefault(path, []).append(f"`{name}` {ranges(numbers)}")
    summary = ", ".join(f"{count:,} {what}" for what, count in sorted(counts.items()))
    text = f"# What the simulator never runs\n\n{title}: {summary}. Text for the log and for assertions is not counted.\n\n"
    text += "".join(f"- {path}: {'; '.join(each)}\n" for path, each in sorted(files.items()))
    Path(list_path).write_text(text)
    print(f"{summary}; the list is in {list_path}")


if __name__ == "__main__":
    main()
