"""Compares what never ran with the list of reasons: ci/coverage calls it with both."""

import re
import sys
from collections import defaultdict
from pathlib import Path

# What the simulator sees. The rest talks to a real terminal, disk or network.
LAYERS = {
    "api", "broker", "controller", "coordinator", "directory", "log", "metadata", "partition", "quorum", "server",
}


def read(lcov):
    """For each file of src/ the lines of its functions, how often each ran, and how many lines never did."""
    functions, counts, missed = defaultdict(set), defaultdict(int), defaultdict(int)
    path = ""
    for line in Path(lcov).read_text().splitlines():
        kind, _, rest = line.partition(":")
        if kind == "SF":
            # The simulator has a src/ of its own, and files of the same names.
            rest = rest.removeprefix(f"{Path.cwd()}/")
            path = rest.removeprefix("src/") if rest.startswith("src/") else ""
            if path.split("/")[0].removesuffix(".rs") not in LAYERS or "tests" in path:
                path = ""
        elif path and kind == "FN":
            at, name = rest.split(",", 1)
            functions[path, int(at)].add(name)
        elif path and kind == "FNDA":
            count, name = rest.split(",", 1)
            counts[name] += int(count)
        elif path and kind == "DA":
            missed[path] += rest.split(",")[1] == "0"
    return functions, counts, missed


def main():
    lcov, reasons = sys.argv[1:]
    functions, counts, missed = read(lcov)
    known = {}
    for line in Path(reasons).read_text().splitlines():
        if line and not line.startswith("#"):
            path, names, why = (part.strip() for part in line.split(" | "))
            known.update({(path, name): why for name in names.split()})
    unreached = set()
    for (path, at), names in functions.items():
        if not any(counts[name] for name in names):
            lines = (Path("src") / path).read_text().splitlines()
            found = re.search(r"\bfn (\w+)", lines[at - 1]) if at <= len(lines) else None
            if found:
                unreached.add((path, found[1]))
    new = sorted(key for key in unreached if key not in known and (key[0], "*") not in known)
    print(f"{sum(missed.values())} lines and {len(unreached)} of {len(functions)} functions never ran")
    for path, name in new:
        print(f"  {path}: {name} never ran, and sim/unreached.txt does not say why")
    for path, name in sorted(known):
        if name != "*" and (path, name) not in unreached:
            print(f"  {path}: {name} runs: its line in sim/unreached.txt can go")
    return bool(new)


if __name__ == "__main__":
    sys.exit(main())
