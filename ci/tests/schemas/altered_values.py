"""Whether an Avro reader takes a writer's values for others. Java's check ignores that, and the registry refuses it."""

import json
import math
from dataclasses import dataclass
from typing import Any

Json = Any

PROMOTIONS = {"int": ["long", "float", "double"], "long": ["float", "double"], "float": ["double"], "string": ["bytes"], "bytes": ["string"]}
TEMPORALS = {"date": "int", "time-millis": "int", "time-micros": "long", "timestamp-millis": "long", "timestamp-nanos": "long"}


@dataclass(eq=False)
class Type:
    kind: str
    members: Json
    # The full name, if it has one.
    name: str
    # The branches of a union, the one type in an array or a map, or the types of a record's fields.
    parts: list[Type]


def alters_values(reader: str, writer: str) -> bool:
    """Both texts have their references inline, and Java's check has passed them."""
    waiting = [(parse(json.loads(reader), "", {}), parse(json.loads(writer), "", {}))]
    seen = set()
    while waiting:
        pair = waiting.pop()
        if pair in seen:
            continue
        seen.add(pair)

        own, written = pair
        if written.kind == "union":
            waiting += [(own, branch) for branch in written.parts]
        elif own.kind == "union":
            waiting.append((chosen_branch(own, written), written))
        elif own.kind == "record":
            sources = {field["name"]: part for field, part in zip(written.members["fields"], written.parts, strict=True)}
            for field, part in zip(own.members["fields"], own.parts, strict=True):
                waiting += [(part, sources[name]) for name in [field["name"], *field.get("aliases", [])] if name in sources]
        elif keeps_values(own, written):
            waiting += zip(own.parts, written.parts, strict=True)
        else:
            return True
    return False


def parse(schema: Json, space: str, named: dict[str, Type]) -> Type:
    if isinstance(schema, list):
        return Type("union", {}, "", [parse(branch, space, named) for branch in schema])
    if isinstance(schema, str):
        return named.get(full_name(schema, space)) or named.get(schema) or Type(schema, {}, "", [])

    parsed = Type(schema["type"].replace("error", "record"), schema, "", [])
    if "name" in schema:
        space = schema.get("namespace", space)
        parsed.name = full_name(schema["name"], space)
        named[parsed.name] = parsed

    inner = [schema[member] for member in ("items", "values") if member in schema]
    inner += [field["type"] for field in schema.get("fields", [])]
    parsed.parts = [parse(part, space, named) for part in inner]
    return parsed


def full_name(name: str, space: str) -> str:
    return (name if "." in name else f"{space}.{name}").removeprefix(".")


def chosen_branch(union: Type, written: Type) -> Type:
    def fits(branch: Type) -> bool:
        space, _, simple = branch.name.rpartition(".")
        aliases = [full_name(alias, space) for alias in branch.members.get("aliases", [])]
        has_name = simple == written.name.rpartition(".")[2] or written.name in aliases
        return has_name and branch.kind in [written.kind, *PROMOTIONS.get(written.kind, [])]

    return min(filter(fits, union.parts), key=lambda branch: (branch.kind, branch.name) != (written.kind, written.name))


def keeps_values(own: Type, written: Type) -> bool:
    match logical_type(own), logical_type(written):
        case "decimal", "decimal":
            is_wide_enough = own.members["precision"] >= written.members["precision"]
            return bool(is_wide_enough and own.members.get("scale", 0) == written.members.get("scale", 0))
        case None, "uuid":
            return written.kind == "string"
        case own_name, written_name:
            return own_name == written_name


def logical_type(schema: Type) -> str | None:
    """The specification ignores a logical type that is unknown, or does not suit its type."""
    name: str = schema.members.get("logicalType", "")
    size = schema.members.get("size")
    match name:
        case "decimal" if schema.kind in ("bytes", "fixed"):
            precision_max = math.inf if size is None else math.log10(2) * (8 * size - 1)
            suits = max(1, schema.members.get("scale", 0)) <= schema.members["precision"] <= precision_max
        case "uuid":
            suits = schema.kind == "string" or size == 16
        case "duration":
            suits = size == 12
        case _:
            suits = TEMPORALS.get(name) == schema.kind
    return name if suits else None
