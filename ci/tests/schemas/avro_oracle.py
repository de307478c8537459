"""Generates pairs of Avro schemas, and compares a backend's texts and verdicts with those of Confluent's client."""

import copy
import hashlib
import itertools
import json
import random
import re
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

from schema_registry import java_command

from .altered_values import alters_values

# A source is {text, imports: [{name, text}]}, and a pair is {old, new}: two sources.
# An answer is {old, new, backward, forward}. Its `old` and `new` have the texts by form, and are empty for an invalid
# schema; then there are no verdicts. A backend may leave out the form "resolved".
Json = Any
Backend = Callable[[Json], Json]
Call = Callable[..., tuple[int, Json]]

PRIMITIVES = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"]
SPACES = ["shop", "shop.eu", "bank"]
LOGICAL_TYPES = ["date", "time-millis", "time-micros", "timestamp-millis", "timestamp-nanos", "uuid", "duration", "own"]
PROPERTIES = [1, -0.0, 1.5, 1e-5, 12345678.9, 2**40, True, None, 'é "q"\n\x1f', [{"y": 1, "x": 1e3}], {"z": {}, "a": 0}]
# Before version 19, Java prints some numbers with more digits than they need, such as the float 2.5e10. None is here.
VALUES: dict[str, list[Json]] = {
    "null": [None],
    "boolean": [True, False],
    "int": [0, -7, 2**31 - 1],
    "long": [3, -(2**63)],
    "float": [1, 0.1, 0.123456789012, 2e7],
    "double": [1, -0.25, 1e-9, 2**40],
    "bytes": ["", "\xff\x00a"],
    "string": ["", "näme", "😀"],
}


class Generator:
    """Makes the schemas of one pair. Their names are full ones until `spell` writes them."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.serial = 0
        self.named: dict[str, Json] = {}

    def pair(self) -> Json:
        imported: list[Json] = []
        for _ in range(self.random.choice([0, 0, 0, 1, 2])):
            imported.append(self.definition(self.random.choice(SPACES), 2))
            # Java cannot print the use of a type that is nested in a reference.
            self.named = {schema["name"]: schema for schema in imported}
        space = self.random.choice(["", *SPACES])
        old = [*imported, self.record(space, 0) if self.chance(0.8) else self.any_type(space, 0)]

        new = copy.deepcopy(old)
        for _ in range(self.random.choice([0, 1, 1, 1, 2, 3])):
            self.evolve(new)
        return {"old": self.source(old), "new": self.source(new)}

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def fresh(self, prefix: str) -> str:
        self.serial += 1
        return f"{prefix}{self.serial}"

    def any_type(self, space: str, depth: int) -> Json:
        if self.chance(0.25):
            branches = [self.branch(space, depth + 1) for _ in range(self.random.randint(1, 3))]
            branches = ["null", *branches] if self.chance(0.6) else branches
            return list({branch_name(branch): branch for branch in reversed(branches)}.values())[::-1]
        return self.branch(space, depth)

    def branch(self, space: str, depth: int) -> Json:
        kind = self.random.choice(["plain"] * 4 + ["annotated", "use"] + ["named", "named", "container"] * (depth < 4))
        if kind == "use" and self.named:
            return self.random.choice(list(self.named))
        if kind == "named":
            return self.definition(space if self.chance(0.7) else self.random.choice([*SPACES * 3, ""]), depth)
        if kind == "container":
            word, member = self.random.choice([("array", "items"), ("map", "values")])
            return self.annotate({"type": word, member: self.any_type(space, depth + 1)})
        primitive = self.random.choice(PRIMITIVES)
        return self.annotate(self.logical({"type": primitive})) if kind == "annotated" else primitive

    def definition(self, space: str, depth: int) -> Json:
        if self.chance(0.5):
            return self.record(space, depth + 1)
        if self.chance(0.4):
            return self.declare(self.logical({"type": "fixed", "size": self.random.choice([1, 4, 12, 16])}), space)
        symbols = self.random.sample("ABCD", self.random.randint(1, 4))
        default = {"default": symbols[0]} if self.chance(0.3) else {}
        return self.declare({"type": "enum", "symbols": symbols, **default}, space)

    def declare(self, schema: Json, space: str) -> Json:
        schema["name"] = f"{space}.{self.fresh('T')}".removeprefix(".")
        if self.chance(0.2):
            schema["aliases"] = self.random.sample(["Z", "Old", "bank.Old", "shop.A"], self.random.randint(0, 3))
        self.named[schema["name"]] = schema
        return self.annotate(schema)

    def record(self, space: str, depth: int) -> Json:
        schema = self.declare({"type": "error" if self.chance(0.03) else "record"}, space)
        schema["fields"] = [self.field(space, depth) for _ in range(self.random.randint(0, 4))]
        return schema

    def field(self, space: str, depth: int) -> Json:
        field = {"name": self.fresh("f"), "type": self.any_type(space, depth)}
        if self.chance(0.4):
            try:
                field["default"] = self.value(field["type"], 0)
            except LookupError:
                pass
        if self.chance(0.1):
            field["order"] = self.random.choice(["ascending", "descending", "IGNORE"])
        if self.chance(0.1):
            field["aliases"] = [self.fresh("z"), self.fresh("a")]
        return self.annotate(field)

    def value(self, schema: Json, depth: int) -> Json:
        """Raises LookupError for a record that is unfinished, or contains itself."""
        if depth > 6:
            raise LookupError("the value has no end")
        if isinstance(schema, list):
            return self.value(schema[0], depth)
        if isinstance(schema, str):
            return self.random.choice(VALUES[schema]) if schema in VALUES else self.value(self.named[schema], depth)
        match schema["type"]:
            case "array":
                return [self.value(schema["items"], depth + 1) for _ in range(self.random.randint(0, 2))]
            case "map":
                return {key: self.value(schema["values"], depth + 1) for key in "ba"[: self.random.randint(0, 2)]}
            case "enum":
                return self.random.choice(schema["symbols"])
            case "fixed":
                return "\xe9" * int(schema["size"])
            case "record" | "error":
                given = [field for field in schema["fields"] if "default" not in field or self.chance(0.5)]
                return {field["name"]: self.value(field["type"], depth + 1) for field in reversed(given)}
        return self.value(schema["type"], depth)

    def logical(self, schema: Json) -> Json:
        if schema["type"] in ("bytes", "fixed") and self.chance(0.6):
            scale = {"scale": self.random.choice([0, 2, 5])} if self.chance(0.7) else {}
            return {**schema, "logicalType": "decimal", "precision": self.random.choice([0, 2, 9, 10]), **scale}
        return {**schema, "logicalType": self.random.choice(LOGICAL_TYPES)} if self.chance(0.7) else schema

    def annotate(self, schema: Json) -> Json:
        if self.chance(0.2):
            schema["doc"] = self.random.choice(["", "What it is.", "a\tb </c> ü"])
        for name in self.random.sample(["connect.name", "a", "Z", "owner"], self.random.choice([0, 0, 1, 3])):
            schema[name] = self.random.choice(PROPERTIES)
        return schema

    def evolve(self, schemas: list[Json]) -> None:
        """Changes one type of a schema or of its references. The result may be invalid."""
        places = [place for index in range(len(schemas)) for place in type_places(schemas, index)]
        holder, key = self.random.choice(places)
        schema = holder[key]
        is_reference = holder is schemas and key < len(schemas) - 1

        if not is_reference and self.chance(0.15):
            holder[key] = schema[-1] if isinstance(schema, list) and schema else [schema, "null"]
        elif isinstance(schema, list):
            self.evolve_list(schema, self.random.choice(PRIMITIVES))
        elif isinstance(schema, str) or schema["type"] in PRIMITIVES:
            holder[key] = self.random.choice(PRIMITIVES)
        elif "name" in schema and not is_reference and self.chance(0.3):
            old_name = schema["name"]
            schema["name"] = self.random.choice([self.fresh("shop.N"), "moved." + old_name.rpartition(".")[2]])
            schema["aliases"] = self.random.choice([[], [old_name], [old_name.rpartition(".")[2]]])
        elif "symbols" in schema:
            self.evolve_list(schema["symbols"], self.random.choice("EEEA"))
        elif "size" in schema:
            schema["size"] += 1
        elif "fields" in schema:
            self.evolve_fields(schema["fields"])

    def evolve_list(self, items: list[Json], added: Json) -> None:
        if items and self.chance(0.4):
            items.pop(self.random.randrange(len(items)))
        elif self.chance(0.2):
            self.random.shuffle(items)
        else:
            items.append(added)

    def evolve_fields(self, fields: list[Json]) -> None:
        if not fields or self.chance(0.6):
            self.evolve_list(fields, self.field("shop", 4))
            return
        field = self.random.choice(fields)
        if self.chance(0.3):
            field["default"] = self.random.choice([None, 1, "1.5", "NaN", 2**32, [], {}])
            return
        field["aliases"] = self.random.choice([[], [field["name"]], [field["name"]], [own["name"] for own in fields]])
        field["name"] = self.fresh("f")

    def source(self, schemas: list[Json]) -> Json:
        texts = [
            json.dumps(self.spell(schema, ""), indent=self.random.choice([None, 1]), ensure_ascii=self.chance(0.5))
            for schema in schemas
        ]
        imports = [{"name": schema["name"], "text": text} for schema, text in zip(schemas[:-1], texts, strict=False)]
        return {"text": self.random.choice(["", "", "/* A comment. */\r\n"]) + texts[-1], "imports": imports}

    def spell(self, schema: Json, space: str) -> Json:
        """One of the ways to write the type inside the namespace."""
        if isinstance(schema, list):
            return [self.spell(branch, space) for branch in schema]
        if isinstance(schema, str):
            own_space, _, simple = schema.rpartition(".")
            name = simple if own_space == space and self.chance(0.5) else schema
            return {"type": name} if self.chance(0.15) else name

        spelled = dict(schema)
        if "name" in schema:
            own_space, _, simple = schema["name"].rpartition(".")
            if own_space == space and self.chance(0.5):
                spelled["name"] = simple
            elif not own_space or self.chance(0.6):
                spelled.update(name=simple, namespace=own_space)
            elif self.chance(0.3):
                spelled["namespace"] = "ignored"
            space = own_space
        for member in ("items", "values"):
            if member in schema:
                spelled[member] = self.spell(schema[member], space)
        if "fields" in schema:
            fields = [{**field, "type": self.spell(field["type"], space)} for field in schema["fields"]]
            spelled["fields"] = [self.shuffled(field) for field in fields]
        return self.shuffled(spelled)

    def shuffled(self, members: Json) -> Json:
        return dict(self.random.sample(list(members.items()), len(members)))


def branch_name(schema: Json) -> str:
    return schema if isinstance(schema, str) else str(schema.get("name", schema["type"]))


def type_places(holder: Json, key: int | str) -> Iterator[tuple[Json, Any]]:
    """Where the type `holder[key]` and all types inside it are kept."""
    yield holder, key
    schema = holder[key]
    if isinstance(schema, list):
        for index in range(len(schema)):
            yield from type_places(schema, index)
    elif isinstance(schema, dict):
        for member in ("items", "values"):
            if member in schema:
                yield from type_places(schema, member)
        for field in schema.get("fields", []):
            yield from type_places(field, "type")


def logical_pairs() -> dict[str, Json]:
    """Changes among logical types, which few generated pairs have."""
    decimals = [{"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale} for precision, scale in [(9, 2), (9, 4), (12, 2)]]
    times = [{"type": "long", "logicalType": name} for name in ["timestamp-millis", "timestamp-nanos", "own"]]
    families: list[list[Json]] = [[*decimals, "bytes"], [*times, {"type": "int", "logicalType": "date"}], [{"type": "string", "logicalType": "uuid"}, "string"]]

    def source(kind: Json) -> Json:
        return {"text": json.dumps({"type": "record", "name": "R", "fields": [{"name": "a", "type": ["null", kind]}]}), "imports": []}

    return {f"{old} to {new}": {"old": source(old), "new": source(new)} for family in families for old, new in itertools.combinations(family, 2)}


def generate(seeds: range) -> dict[int, Json]:
    return {seed: Generator(seed).pair() for seed in seeds}


def java_answers(pairs: list[Json]) -> list[Json]:
    command = java_command("AvroOracle.java")
    lines = "".join(json.dumps(pair) + "\n" for pair in pairs)
    output = subprocess.run(command, input=lines.encode(), stdout=subprocess.PIPE, check=True, timeout=600).stdout
    return [json.loads(line) for line in output.splitlines()]


def differences(pairs: dict[Any, Json], answers: list[Json], backend: Backend) -> Iterator[str]:
    """Where the backend disagrees with Java's answers."""
    for (seed, pair), java in zip(pairs.items(), answers, strict=True):
        own = backend(pair)
        if any(is_refused_only_by_oracle(java[side], own[side]) for side in ("old", "new")):
            continue
        for side in ("old", "new"):
            for difference in text_differences(java[side], own[side]):
                yield f"seed {seed}, {side}: {difference}\n  of {pair[side]}"
        for verdict in ("backward", "forward"):
            expected = False if is_refused_only_by_registry(java, verdict) else java.get(verdict)
            if own.get(verdict) != expected:
                yield f"seed {seed}, {verdict}: Java {java.get(verdict)}, expected {expected}, the backend {own.get(verdict)}\n  of {pair}"


def is_refused_only_by_registry(java: Json, verdict: str) -> bool:
    """Whether Java accepts a change that alters values."""
    reader, writer = ("new", "old") if verdict == "backward" else ("old", "new")
    return bool(java.get(verdict)) and alters_values(java[reader]["resolved"], java[writer]["resolved"])


def is_refused_only_by_oracle(java: Json, own: Json) -> bool:
    """The oracle checks defaults, which registries need not do. It has Avro 1.11, in which a type is defined before its use."""
    is_accepted = "served" in own and "served" not in java
    return is_accepted and bool(java["has_wrong_default"] or re.search(r"Undefined name|not a defined name", java["error"]))


def text_differences(java: Json, own: Json) -> Iterator[str]:
    if ("served" in java) != ("served" in own):
        yield f"only one finds it valid: Java {java}, the backend {own}"
        return
    for form, text in own.items():
        # Java's normalisation fails for some valid schemas, and moves a type of no namespace into the enclosing one.
        if form == "normalized" and (form not in java or '"namespace":""' in java["served"]):
            continue
        if text != java[form]:
            yield f"{form}\n  Java        {java[form]}\n  the backend {text}"


class Rest:
    """A backend that is a registry, whose level is BACKWARD. `call(method, path, body)` gives a status and JSON."""

    def __init__(self, call: Call) -> None:
        self.call = call

    def __call__(self, pair: Json) -> Json:
        bodies = {side: self.body(pair[side]) for side in ("old", "new")}
        answer: Json = {side: self.texts(body) for side, body in bodies.items()}
        if answer["old"] and answer["new"]:
            answer["backward"] = self.can_read(bodies["new"], bodies["old"])
            answer["forward"] = self.can_read(bodies["old"], bodies["new"])
        return answer

    def body(self, source: Json) -> Json:
        """Registers the references. One that is invalid stays unknown, and makes its user invalid."""
        references: list[Json] = []
        for imported in source["imports"]:
            body = {"schema": imported["text"], "references": list(references)}
            self.register(subject_of(body), body, "")
            references.append({"name": imported["name"], "subject": subject_of(body), "version": 1})
        return {"schema": source["text"], "references": references}

    def texts(self, body: Json) -> Json:
        subject = subject_of(body)
        if not self.register(subject, body, ""):
            return {}
        assert self.register(f"{subject}-normalized", body, "?normalize=true"), body
        return {"served": self.text(subject), "normalized": self.text(f"{subject}-normalized")}

    def register(self, subject: str, body: Json, query: str) -> bool:
        status, answer = self.call("POST", f"/subjects/{subject}/versions{query}", body)
        assert status == 200 or answer["error_code"] == 42201, answer
        return status == 200

    def text(self, subject: str) -> str:
        status, entry = self.call("GET", f"/subjects/{subject}/versions/1")
        assert status == 200, entry
        return str(entry["schema"])

    def can_read(self, reader: Json, writer: Json) -> bool:
        status, answer = self.call("POST", f"/compatibility/subjects/{subject_of(writer)}/versions/1", reader)
        assert status == 200, answer
        return bool(answer["is_compatible"])


def subject_of(body: Json) -> str:
    """Each body has a subject of its own, in which it is version 1."""
    return "avro-" + hashlib.sha256(json.dumps(body).encode()).hexdigest()[:16]
