"""Reads from rustdoc's JSON what a crate promises to the programs that use it."""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from workspace import Item, Workspace

# What src/lib.rs promises of hidden modules. A type brings its fields, variants and traits, but no methods.
HIDDEN_BUT_PROMISED = {
    "ottla::log::Log",
    "ottla::log::Log::end",
    "ottla::log::Log::last_stable_offset",
    "ottla::log::Log::open",
    "ottla::log::Log::read",
    "ottla::log::Log::start",
    "ottla::log::LogConfig",
    "ottla::log::partition_metadata::PARTITION_METADATA_FILE",
    "ottla::log::partition_metadata::parse",
    "ottla::log::read::FileSlice",
    "ottla::log::read::ReadPlan::resolve",
    "ottla::log::read::ReadRequest",
    "ottla::log::recovery::CheckpointState",
    "ottla::log::recovery::RecoveryReport",
    "ottla::server::ListenError",
    "ottla::server::node::Ready",
    "ottla::server::node::RunError",
    "ottla::server::node::run",
}

# The keys that make the signature of each kind of item. Its members are promises of their own.
SIGNATURES = {
    "assoc_const": ["type"],
    "assoc_type": ["generics", "bounds", "type"],
    "constant": ["type"],
    "enum": ["generics"],
    "function": ["generics", "sig", "header"],
    "macro": [],
    "module": [],
    "static": ["type", "is_mutable"],
    "struct": ["generics"],
    "trait": ["generics", "bounds", "is_unsafe"],
    "type_alias": ["generics", "type"],
    "variant": ["discriminant"],
}

# No program on a stable toolchain can name these.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}


class Fields(NamedTuple):
    """The public fields of a struct or a variant."""

    shape: str
    ids: list[str | None]
    has_private: bool


def kind_of(item: Item) -> str:
    return next(iter(item["inner"]))


def body_of(item: Item) -> Any:
    return item["inner"][kind_of(item)]


def is_hidden(item: Item) -> bool:
    return {"other": "#[doc(hidden)]"} in item["attrs"]


def mentioned_ids(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        if "id" in value:
            yield value["id"]
        yield from mentioned_ids(list(value.values()))
    elif isinstance(value, list):
        for element in value:
            yield from mentioned_ids(element)


def fields_of(item: Item) -> Fields:
    match body_of(item)["kind"]:
        case {"tuple": ids}:
            return Fields("tuple", ids, has_private=None in ids)
        case {"plain": named} | {"struct": named}:
            return Fields("named", named["fields"], has_private=named["has_stripped_fields"])
        case _:
            return Fields("unit", [], has_private=False)


class Crate:
    """The public items by their paths. The files beside its own describe the crates that it re-exports."""

    def __init__(self, file: Path) -> None:
        self.workspace = Workspace(file.parent)
        self.index = self.workspace.index
        # A module and a function may share a path, as may the methods of several impls.
        self.by_path: dict[str, list[Item]] = defaultdict(list)
        self.impl_of: dict[str, Item] = {}
        self.documented: set[str] = set()
        self.documented_fields: set[str] = set()

        # rustdoc lists with a type or a trait only the impls of its own crate.
        self.trait_impls: dict[str, list[Item]] = defaultdict(list)
        for item in self.index.values():
            if kind_of(item) == "impl" and (impl := body_of(item))["trait"]:
                for key in set(mentioned_ids([impl["trait"], impl["for"]])):
                    self.trait_impls[key].append(impl)

        self.visit(file.stem, self.workspace.root(file.stem), is_shown=True)

    def items(self, ids: Iterable[str | None]) -> list[Item]:
        return [self.index[key] for key in ids if key is not None and key in self.index]

    def visit(self, path: str, item: Item, *, is_shown: bool) -> None:
        is_shown = is_shown and not is_hidden(item)
        self.by_path[path].append(item)
        if is_shown or path in HIDDEN_BUT_PROMISED:
            self.documented.add(path)
        if is_shown and kind_of(item) == "struct":
            self.documented_fields.update(f"{path}.{field['name']}" for field in self.shown_fields(item))

        body = body_of(item)
        if kind_of(item) in ("module", "trait"):
            for member in self.items(body["items"]):
                self.visit_member(path, member, is_shown=is_shown)
        elif kind_of(item) in ("struct", "enum"):
            for impl in map(body_of, self.items(body["impls"])):
                for member in self.items([] if impl["trait"] else impl["items"]):
                    self.impl_of[member["id"]] = impl
                    self.visit_member(path, member, is_shown=is_shown)

    def visit_member(self, parent: str, member: Item, *, is_shown: bool) -> None:
        if kind_of(member) != "use":
            self.visit(f"{parent}::{member['name']}", member, is_shown=is_shown)
            return

        export = body_of(member)
        exported = self.index.get(export["id"])
        if exported is None or (export["is_glob"] and kind_of(exported) != "module"):
            raise SystemExit(f"cannot follow the re-export of {export['source']} in {parent}")

        is_shown = is_shown and not is_hidden(member)
        if export["is_glob"]:
            for inner in self.items(body_of(exported)["items"]):
                self.visit_member(parent, inner, is_shown=is_shown)
        else:
            self.visit(f"{parent}::{export['name']}", exported, is_shown=is_shown)

    def shown_fields(self, item: Item) -> list[Item]:
        return [field for field in self.items(fields_of(item).ids) if not is_hidden(field)]

    def required_members(self, path: str) -> set[str]:
        """What an implementation must define, if the path is that of a trait."""
        default = {"function": "has_body", "assoc_type": "type", "assoc_const": "value"}
        traits = [item for item in self.by_path.get(path, []) if kind_of(item) == "trait"]
        members = [member for trait in traits for member in self.items(body_of(trait)["items"])]
        return {member["name"] for member in members if not body_of(member)[default[kind_of(member)]]}


class Promises:
    """What holds at the given paths. Each promise has a name for the report, and a value that must stay."""

    def __init__(self, crate: Crate, paths: set[str]) -> None:
        self.crate = crate
        self.values: dict[str, set[str]] = defaultdict(set)
        # A type is known by its released path, so it may move if it leaves a re-export.
        self.names = {item["id"]: path for path in sorted(paths) for item in crate.by_path.get(path, [])}

        for path in paths:
            for item in crate.by_path.get(path, []):
                self.add_item(path, item)

    def add(self, name: str, value: Any = None) -> None:
        self.values[name].add(json.dumps(self.comparable(value), sort_keys=True))

    def add_item(self, path: str, item: Item) -> None:
        kind = kind_of(item)
        body = body_of(item)
        impl = self.crate.impl_of.get(item["id"], {})
        self.add(f"{kind} {path}", [impl.get("for"), impl.get("generics"), *(body[key] for key in SIGNATURES[kind])])

        if kind == "function" and body["header"]["is_const"]:
            self.add(f"use of {path} in constants")
        if kind in ("struct", "variant"):
            self.add_fields(path, item)
        if kind == "enum":
            self.add_variants(path, item)
        if kind in ("struct", "enum", "trait"):
            self.add_impls(path, item)
        if kind == "trait" and body["is_dyn_compatible"]:
            self.add(f"dyn {path}")

    def add_fields(self, path: str, item: Item) -> None:
        shown = self.crate.shown_fields(item)
        for field in shown:
            self.add(f"field {path}.{field['name']}", body_of(field))

        fields = fields_of(item)
        if not fields.has_private and len(shown) == len(fields.ids) and "non_exhaustive" not in item["attrs"]:
            self.add(f"exhaustive fields of {path}", [fields.shape, sorted(field["name"] for field in shown)])

    def add_variants(self, path: str, item: Item) -> None:
        variants = self.crate.items(body_of(item)["variants"])
        for variant in variants:
            self.add_item(f"{path}::{variant['name']}", variant)
        if "non_exhaustive" not in item["attrs"]:
            self.add(f"exhaustive variants of {path}", sorted(variant["name"] for variant in variants))

    def add_impls(self, path: str, item: Item) -> None:
        for impl in self.crate.trait_impls[item["id"]]:
            if impl["is_negative"]:
                continue

            head = [impl["trait"], impl["for"]]
            trait = self.name_of(impl["trait"]).split("::")[-1]
            if trait in UNSTABLE_TRAITS or any(map(self.is_internal, mentioned_ids(head))):
                continue

            # The bounds that rustdoc derives for Send and the like follow the private fields.
            bounds = None if impl["is_synthetic"] else impl["generics"]
            members = self.crate.items(impl["items"])
            types = {member["name"]: body_of(member) for member in members if kind_of(member) == "assoc_type"}
            self.add(f"impl {trait} of {path}", [head, bounds, types])

    def is_internal(self, key: str) -> bool:
        return key not in self.names and self.crate.workspace.defines(key)

    def name_of(self, reference: Item) -> str:
        key = reference["id"]
        if self.is_internal(key):
            return reference["path"].split("::")[-1]
        return self.names.get(key) or "::".join(self.crate.workspace.origins[key])

    def comparable(self, value: Any) -> Any:
        """Leaves out what no caller depends on: ids, the spelling of paths, and the names of arguments."""
        match value:
            case list():
                return [self.comparable(element) for element in value]
            case {"id": _, "args": arguments}:
                return [self.name_of(value), self.comparable(arguments)]
            case {"inputs": inputs, "output": output, "is_c_variadic": _}:
                return self.comparable([[[name == "self", type_] for name, type_ in inputs], output])
            case {"kind": {"type": {"is_synthetic": True, "bounds": bounds}}}:
                return self.comparable(bounds)
            case dict():
                # A function may become const. That it stays so is a promise of its own.
                return {key: self.comparable(element) for key, element in value.items() if key != "is_const"}
            case _:
                return value
