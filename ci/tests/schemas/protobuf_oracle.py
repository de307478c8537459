"""Generates Protobuf schemas by seed, and compares what a registry makes of them with what protoc does.

It needs `protoc` with the files of `google/protobuf` (Debian: protobuf-compiler and libprotobuf-dev), and Python's
`protobuf`.
"""

import base64
import difflib
import random
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

# Each schema may import this file, so a backend registers it as a reference.
IMPORT_NAME = "shared/marks.proto"
IMPORT_TEXT = """syntax = "proto3";
package shared;
import "google/protobuf/descriptor.proto";
enum Level { LOW = 0; HIGH = 1; }
message Mark {
  string text = 1; repeated sint32 steps = 2; Mark inner = 3; map<string, int64> sizes = 4; Level level = 5;
  double ratio = 6; bytes blob = 7; oneof choice { bool on = 8; fixed64 code = 9; }
}
""" + "".join(
    f"extend google.protobuf.{kind}Options {{ Mark {kind.lower()}_mark = 50001; "
    f"repeated float {kind.lower()}_weights = 50002; }}\n"
    for kind in ["File", "Message", "Field", "Oneof", "Enum", "EnumValue", "Service", "Method", "ExtensionRange"]
)

KEYS = ["int32", "int64", "uint32", "uint64", "sint32", "sint64", "fixed32", "sfixed64", "bool", "string"]
SCALARS = [*KEYS, "fixed64", "sfixed32", "float", "double", "bytes"]
STRINGS = ['""', '"a b"', "'it\\'s'", '"gr\u00fcn \\u00e9"', '"\\"\\\\\\n\\x01"', '"/* a */" "// b"', '"{;"']
FLOATS = ["0", "1.5", "-2", "1e30", "0.1", "-1.25e-7", "16777217"]
DEFAULTS = {
    "string": STRINGS,
    "bytes": [*STRINGS, '"\\377\\0"'],
    "bool": ["true", "false"],
    "float": [*FLOATS, "inf", "-inf", "nan"],
    "double": [*FLOATS, "-inf", "1e308"],
    "int64": ["-9223372036854775808", "0x10"],
    "uint64": ["18446744073709551615"],
    "sint32": ["-5", "017"],
}
STANDARD_OPTIONS = {
    "file": ['java_package = "a.b"', "optimize_for = SPEED", "java_multiple_files = false", 'go_package = "x/y;z"'],
    "method": ["idempotency_level = IDEMPOTENT", "deprecated = true"],
    "oneof": [],
    "extensionrange": [],
}
# Each is a mistake within a message. LABEL stands for what a plain field needs.
MISTAKES = [
    "LABEL int32 x = 900; LABEL int32 y = 900;",
    "LABEL int32 x = 900; LABEL int32 x = 901;",
    "LABEL Missing x = 900;",
    "LABEL int32 x = 0;",
    "LABEL int32 x = 19000;",
    "LABEL int32 x = 536870912;",
    "LABEL int32 x = 900",
    "reserved 900 to 910; LABEL int32 x = 905;",
    'reserved "x"; LABEL int32 x = 900;',
    "reserved 900 to 910, 910;",
    "map<float, int32> x = 900;",
    "repeated map<int32, int32> x = 900;",
    "map<int32, int32> x = 900; message XEntry {}",
    "oneof x {}",
    "oneof x { repeated int32 y = 900; }",
    "enum X {}",
    "enum X { A = 0; B = 0; }",
    "enum X { option allow_alias = true; A = 0; }",
    "enum X { A = 0; } enum Y { A = 0; }",
    "enum X { A = 0; reserved -1 to 1; }",
    "repeated string x = 900 [packed = true];",
    "LABEL int32 x = 900 [missing = 1];",
    "LABEL int32 x = 900 [deprecated = 1];",
    "LABEL int32 x = 900 [deprecated = true, deprecated = true];",
    'LABEL int32 x = 900 [default = "a"];',
    "LABEL shared.Level x = 900 [default = NONE];",
    "LABEL int32 x = 900 [(shared.field_mark) = { missing: 1 }];",
    "LABEL int32 x = 900 [(shared.field_mark) = { on: true code: 1 }];",
    "LABEL int32 x = 900 [(shared.field_mark).steps = 1.5];",
    "LABEL int32 x = 900 [(shared.field_mark).missing = 1];",
    "extend shared.Mark { LABEL int32 x = 900; }",
    "message shared {} LABEL shared.Mark x = 900;",
    # It has no labels, because in proto2 protoc would accept it and Python would not.
    "int32 x_y = 900; int32 xY = 901;",
]
# These are valid in proto2 only.
MISTAKES += [
    "required int32 x = 900;",
    "extensions 900 to 910;",
    "enum X { A = 1; }",
    "LABEL int32 x = 900 [default = 1];",
]


@dataclass(frozen=True)
class Registered:
    served: str
    serialized: str


class Backend(Protocol):
    def register(self, schema: str) -> Registered | str:
        """Takes text or base64, with a reference to IMPORT_NAME. A string is the reason for a refusal."""


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.is_proto3 = self.chance(0.5)
        self.label = "" if self.is_proto3 else "optional"
        self.package = self.random.choice(["", "shop", "shop.orders.v1", "shared.more"])
        self.types = [".shared.Mark", "shared.Level", "google.protobuf.Timestamp"]
        self.count = 0

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def number(self) -> int:
        self.count += 1
        return self.count

    def file(self) -> str:
        lines = [f'syntax = "proto{3 if self.is_proto3 else 2}";', "// A comment."]
        lines += [f"package {self.package};"] if self.package else []
        imports = [f'import {self.random.choice(["", "public "])}"{IMPORT_NAME}";']
        imports += [f'import "google/protobuf/{name}.proto";' for name in ["timestamp", "descriptor"]]
        lines += self.random.sample(imports, len(imports))
        lines += self.statements("file")

        scope = f".{self.package}" if self.package else ""
        for _ in range(self.random.randint(1, 3)):
            lines.append(self.enum(scope) if self.chance(0.3) else "")
            lines.append(self.message(scope, 0))
        if self.chance(0.3):
            lines.append(f"extend google.protobuf.MessageOptions {{ {self.label} string own = 50100; }}")
            lines.append(f"message Marked {{ option (own) = {self.random.choice(STRINGS)}; }}")
        if self.chance(0.3):
            lines.append(self.service())
        if self.chance(0.3):
            lines.append(f"message Odd {{ {self.random.choice(MISTAKES).replace('LABEL', self.label)} }}")
        return "\n".join(lines) + "\n"

    def message(self, scope: str, depth: int) -> str:
        name = f"M{self.number()}"
        self.types.append(f"{scope}.{name}")
        return f"message {name} {self.body(f'{scope}.{name}', depth)}"

    def body(self, scope: str, depth: int) -> str:
        members = self.statements("message")
        for _ in range(self.random.randint(0, 6 - 2 * depth)):
            members.append(self.member(scope, depth))
        if self.chance(0.2):
            members.append('reserved 700, 710 to 720; reserved "old", "older";')
        if self.chance(0.2):
            # It hides an outer name or looks like a keyword, so the printer cannot use the shortest name.
            twin = self.random.choice(["M1", "M2", "shop", "string", "optional"])
            members.append(f"message {twin} {{}} repeated {scope}.{twin} twins = 699;")
        if not self.is_proto3 and self.chance(0.3):
            members.append(f"extensions 1000 to 1999, 3000 to max{self.brackets(self.options('extensionrange'))};")
            number = 1000 + self.number()
            field = f"group X{number} = {number} {{}}" if self.chance(0.4) else f"bool x{number} = {number};"
            members.insert(self.random.randint(0, len(members)), f"extend {scope} {{ optional {field} }}")
        return "{\n" + "\n".join(members) + "\n}"

    def member(self, scope: str, depth: int) -> str:
        kind = self.random.choice(["field"] * 4 + ["map", "oneof", "message", "enum", "group"])
        number = self.number()
        if kind == "map":
            key = self.random.choice(KEYS)
            return f"map<{key}, {self.type()}> map_{number} = {number}{self.brackets(self.options('field'))};"
        if kind == "oneof":
            fields = [self.field("") for _ in range(self.random.randint(1, 3))]
            if not self.is_proto3 and self.chance(0.2):
                fields.append(f"group G{number} = {number} {{}}")
            return f"oneof choice_{number} {{ {' '.join(self.statements('oneof') + fields)} }}"
        if kind == "message":
            return self.message(scope, depth + 1)
        if kind == "enum":
            return self.enum(scope)
        if kind == "group" and not self.is_proto3:
            return f"repeated group G{number} = {number} {self.body(f'{scope}.G{number}', depth + 1)}"
        return self.field(self.random.choice(["optional", "repeated", "" if self.is_proto3 else "required"]))

    def type(self) -> str:
        return self.random.choice(SCALARS if self.chance(0.6) else self.types)

    def field(self, label: str) -> str:
        number = self.number()
        kind = self.type()
        options = self.options("field")
        if not self.is_proto3 and label != "repeated" and kind in DEFAULTS:
            options.append(f"default = {self.random.choice(DEFAULTS[kind])}")
        if label == "repeated" and kind in KEYS[:-1] and self.chance(0.5):
            options.append(f"packed = {self.random.choice(['true', 'false'])}")
        if self.chance(0.1):
            options.append(f'json_name = "{self.random.choice(["field", "other"])}{number}"')
        return f"{label} {kind} field_{number} = {number}{self.brackets(options)};"

    def enum(self, scope: str) -> str:
        name = f"E{self.number()}"
        self.types.append(f"{scope}.{name}")
        numbers = [0, *self.random.sample([0, -1, 5, 2, 2147483647], self.random.randint(0, 3))]
        members = self.statements("enum") + (["option allow_alias = true;"] if numbers.count(0) > 1 else [])
        for index, number in enumerate(numbers):
            members.append(f"{name}_V{index} = {number}{self.brackets(self.options('enumvalue'))};")
        if self.chance(0.2):
            members.append('reserved -9 to -7, 100; reserved "OLD";')
        return f"enum {name} {{ {' '.join(members)} }}"

    def service(self) -> str:
        messages = [name for name in self.types if name.rsplit(".", 1)[1].startswith("M")]
        members = self.statements("service")
        for _ in range(self.random.randint(0, 3)):
            ends = [self.random.choice(["", "stream "]) + self.random.choice(messages) for _ in range(2)]
            options = " ".join(self.statements("method"))
            members.append(f"rpc Call{self.number()}({ends[0]}) returns ({ends[1]}) {{ {options} }}")
        return f"service Desk {{ {' '.join(members)} }}"

    def options(self, kind: str) -> list[str]:
        options = [option for option in STANDARD_OPTIONS.get(kind, ["deprecated = true"]) if self.chance(0.15)]
        if self.chance(0.1):
            options.append(f"(shared.{kind}_mark) = {self.mark(0)}")
        elif self.chance(0.05):
            options += [f"(.shared.{kind}_mark).inner.level = HIGH", f"(shared.{kind}_mark).steps = -3"]
        self.random.shuffle(options)
        while self.chance(0.05):
            options.append(f"(shared.{kind}_weights) = {self.random.choice(FLOATS)}")
        return options

    def mark(self, depth: int) -> str:
        members = [
            f"text: {self.random.choice(STRINGS)}",
            "steps: [1, -2] steps: 0",
            'sizes { key: "z" value: 1 } sizes: [{ key: "a" value: 0 }]',
            f"level: {self.random.choice(['LOW', 'HIGH', '1'])}",
            f"ratio: {self.random.choice([*FLOATS, '-inf', 'nan'])}",
            'blob: "\\xff"',
            self.random.choice(["on: false", "code: 0xffffffffffffffff"]),
        ]
        members += [f"inner {self.mark(depth + 1)}"] if depth < 2 else []
        chosen = self.random.sample(members, self.random.randint(0, 4))
        return "{ " + self.random.choice([" ", ", ", "; "]).join(chosen) + " }"

    def statements(self, kind: str) -> list[str]:
        return [f"option {option};" for option in self.options(kind)]

    @staticmethod
    def brackets(options: list[str]) -> str:
        return f" [{', '.join(options)}]" if options else ""


def protoc(text: str, folder: Path) -> list[bytes] | str:
    """The descriptors of the imports and then of the text, or protoc's complaint."""
    for name, content in [(IMPORT_NAME, IMPORT_TEXT), ("default", text)]:
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(content, encoding="utf-8")
    command = ["protoc", "-I.", "--include_imports", "--descriptor_set_out=out.bin", "default"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False, timeout=60)
    if done.returncode != 0:
        return done.stderr
    files = descriptor_pb2.FileDescriptorSet.FromString((folder / "out.bin").read_bytes()).file
    return [file.SerializeToString() for file in files]


def describe(files: list[bytes]) -> str:
    """The last file as text, with its custom options. Python's pool raises an error if it does not accept a file."""
    pool = descriptor_pool.DescriptorPool()
    for serialized in files:
        pool.AddSerializedFile(serialized)
    kind = message_factory.GetMessageClass(pool.FindMessageTypeByName("google.protobuf.FileDescriptorProto"))
    file: Any = kind.FromString(files[-1])

    for service in file.service:
        for method in service.method:
            if not method.options.ListFields():
                method.ClearField("options")
    for message in file.message_type:
        put_oneofs_last(message)
    return str(file)


def put_oneofs_last(message: Any) -> None:
    """A registry serves a message's oneofs after its other fields, which changes no record."""
    message.field.sort(key=lambda field: field.HasField("oneof_index") and not field.proto3_optional)
    for nested in message.nested_type:
        put_oneofs_last(nested)


def require_equal(expected: str, actual: str, what: str) -> None:
    if expected != actual:
        lines = difflib.unified_diff(expected.splitlines(), actual.splitlines(), lineterm="")
        raise AssertionError("\n".join([what, *lines]))


def compare(seed: int, backend: Backend, folder: Path) -> bool:
    """Whether the seed's schema is valid. Raises AssertionError where the backend and protoc differ."""
    text = Generator(seed).file()
    original = protoc(text, folder)
    registered = backend.register(text)
    if isinstance(original, str):
        assert isinstance(registered, str), f"only protoc refuses: {original}\n{text}"
        return False
    assert not isinstance(registered, str), f"only the backend refuses: {registered}\n{text}"

    served = protoc(registered.served, folder)
    assert not isinstance(served, str), f"protoc refuses the served text: {served}\n{registered.served}"
    require_equal(describe(original), describe(served), "the served text has another descriptor")
    describe([*original[:-1], base64.b64decode(registered.serialized)])

    forms = {"protoc's descriptor": base64.b64encode(original[-1]).decode(), "its descriptor": registered.serialized}
    for name, schema in forms.items():
        again = backend.register(schema)
        assert not isinstance(again, str), f"the backend refuses {name}: {again}\n{text}"
        require_equal(registered.served, again.served, f"{name} gives another text")
    return True
