"""Joins rustdoc's JSON of several crates into one index.

Each file numbers the items in its own way, and has only the path of an item that another crate
defines. So an item with a path gets that path as its id, which is the same in all files.
"""

import json
from pathlib import Path
from typing import Any

Item = dict[str, Any]


class Workspace:
    """The crates that the files of one folder describe."""

    def __init__(self, folder: Path) -> None:
        self.crates: set[str] = set()
        self.index: dict[str, Item] = {}
        # Where each item is defined, also for those of dependencies: the crate, the modules, the name.
        self.origins: dict[str, list[str]] = {}

        for file in sorted(folder.glob("*.json")):
            self.add_crate(file.stem, json.loads(file.read_text()))

    def add_crate(self, crate: str, document: Item) -> None:
        self.crates.add(crate)

        ids = {}
        for number, origin in document["paths"].items():
            key = f"{origin['kind']} {'::'.join(origin['path'])}"
            ids[int(number)] = key
            self.origins[key] = origin["path"]

        def with_ids(value: Any) -> Any:
            """Every number in the body of an item is an id. rustdoc writes constants as text."""
            match value:
                case bool():
                    return value
                case int():
                    return ids.get(value, f"{crate} {value}")
                case list():
                    return [with_ids(element) for element in value]
                case dict():
                    return {name: with_ids(element) for name, element in value.items()}
                case _:
                    return value

        for item in document["index"].values():
            # Most of a file are the blanket impls of dependencies, which are no promise of ours.
            if item["crate_id"] == 0 and not item["inner"].get("impl", {}).get("blanket_impl"):
                key = with_ids(item["id"])
                self.index[key] = item | {"id": key, "inner": with_ids(item["inner"])}

    def root(self, crate: str) -> Item:
        return self.index[f"module {crate}"]

    def defines(self, key: str) -> bool:
        return key not in self.origins or self.origins[key][0] in self.crates
