"""The programs with their bugs, and how `ottla chaos` is run on them."""

import functools
import json
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import go_programs
import kafka_jars
from brokers import ROOT, TARGET
from commands import BINARY

HERE = Path(__file__).parent
ORDERS = 60
PYTHON = [sys.executable, str(HERE / "billing.py")]
COUNT_ROWS = (
    f'{sys.executable} -c "import sqlite3, sys; '
    "count = sqlite3.connect('shop.db').execute('select count(*) from invoices').fetchone()[0]; "
    f"sys.exit(None if count == {ORDERS} else f'{{count}} rows')\""
)
TOPICS = ["--input", "orders=orders.jsonl", "--output", "invoices"]
BY_CUSTOMER = ["--input=orders=customers.tsv", "-K", r"\t", "--output=invoices"]
SCHEMAS = {
    "order.avsc": json.dumps(
        {
            "type": "record",
            "name": "Order",
            "fields": [{"name": "id", "type": "string"}, {"name": "amount", "type": "int"}],
        }
    ),
    "order.proto": 'syntax = "proto3";\nmessage Order { string id = 1; int32 amount = 2; }\n',
    "invoice.proto": 'syntax = "proto3";\nmessage Invoice { string order = 1; int32 amount = 2; }\n',
}


@dataclass(frozen=True)
class Twin:
    language: str
    arguments: list[str]
    flags: list[str]
    program: str = "billing"

    def command(self, *bug: str) -> list[str]:
        return [*launcher(self.language, self.program), *self.arguments, *bug]


@dataclass(frozen=True)
class Bug:
    twin: str
    name: str
    kind: str
    # A part of the likely mistake.
    advice: str
    # A seed that finds it each time.
    seed: int


def shop_twins(language: str, login: list[str], schemas: list[str]) -> dict[str, Twin]:
    flags = {
        "routes": [*BY_CUSTOMER, "--output=review", "--dead-letters=dead", f"--reset={BINARY} topic create retries"],
        "totals": [*BY_CUSTOMER, "--expect=exactly-once", "--ignore-field=value.worker", "--reset=rm -rf state"],
        "outbox": ["--output=invoices", "--reset=rm -rf state"],
        "schemas": [*BY_CUSTOMER, *(f"--schema={schema}" for schema in schemas)],
    }
    return {
        f"{language}-{style}": Twin(language, [style], [*own, *login, "--instances=2"], "shop")
        for style, own in flags.items()
    }


def shop_bugs(language: str) -> list[Bug]:
    return [
        Bug(f"{language}-routes", "unchecked-dead", "lost", "after a delivery has failed", 7),
        Bug(f"{language}-routes", "wrong-letter", "lost", "after a delivery has failed", 8),
        Bug(f"{language}-routes", "unchecked-retries", "lost", "after a delivery has failed", 9),
        Bug(f"{language}-routes", "unchecked-review", "lost", "after a delivery has failed", 10),
        Bug(f"{language}-totals", "forgets", "wrong_value", "--ignore-field value.total", 1),
        Bug(f"{language}-totals", "never-aborts", "stalled", "Abort it", 3),
        Bug(f"{language}-outbox", "marks-first", "lost", "Mark it afterwards", 1),
        Bug(f"{language}-schemas", "ignores-failure", "lost", "after a delivery has failed", 3),
    ]


TWINS = {
    "python-at-least-once": Twin("python", ["at-least-once"], [*TOPICS, "--instances=2"]),
    "python-exactly-once": Twin("python", ["exactly-once"], [*TOPICS, "--expect=exactly-once"]),
    "python-database": Twin(
        "python", ["database"], ["--input=orders=orders.jsonl", "--reset=rm -f shop.db*", f"--check={COUNT_ROWS}"]
    ),
    "java-exactly-once": Twin("java", ["exactly-once"], [*TOPICS, "--expect=exactly-once", "--instances=2"]),
    "java-queue": Twin("java", ["queue"], TOPICS),
    "java-streams": Twin("java", ["streams"], [*TOPICS, "--expect=exactly-once", "--compare=last-value"]),
    "go-ordered": Twin("go", [], [*BY_CUSTOMER, "--ordered"]),
    "node-at-least-once": Twin("node", ["at-least-once"], TOPICS),
    "node-at-most-once": Twin("node", ["at-most-once"], [*TOPICS, "--expect=at-most-once"]),
    **shop_twins("python", [], ["orders-value=order.avsc"]),
    **shop_twins("go", ["--scram-password=secret"], ["orders-value=order.proto", "invoices-value=invoice.proto"]),
}

BUGS = [
    Bug("python-at-least-once", "auto-commit", "lost", "before the output is acknowledged", 1),
    Bug("python-at-least-once", "ignores-failure", "lost", "after a delivery has failed", 3),
    Bug("python-exactly-once", "offsets-outside", "doubled", "outside the transaction", 2),
    Bug("python-exactly-once", "no-rewind", "lost", "Seek back", 3),
    Bug("python-exactly-once", "reads-aborted", "doubled", "read_committed", 9),
    Bug("python-database", "no-key", "check_failed", "stored again", 1),
    Bug("python-database", "commits-first", "check_failed", "Store first", 2),
    Bug("java-exactly-once", "commits-first", "lost", "outside the transaction", 1),
    Bug("java-queue", "does-not-wait", "lost", "before the output is acknowledged", 1),
    Bug("java-streams", "no-transactions", "wrong_value", "state is not kept", 1),
    Bug("go-ordered", "starts-at-end", "lost", "auto.offset.reset", 8),
    Bug("go-ordered", "no-acks", "lost", "acks=all", 1),
    Bug("go-ordered", "retries-last", "reordered", "idempotence", 3),
    Bug("node-at-least-once", "no-await", "lost", "before the output is acknowledged", 1),
    Bug("node-at-most-once", "retries", "doubled", "enable.idempotence", 4),
    *shop_bugs("python"),
    *shop_bugs("go"),
    Bug("python-totals", "offsets-ahead", "lost", "the right offsets", 1),
]


@functools.cache
def launcher(language: str, program: str) -> list[str]:
    if language == "go":
        return [str(go_programs.built(program))]

    if language == "node":
        folder = ROOT / "ci/tests/clients/node"
        subprocess.run(["npm", "install", "--silent", "--no-package-lock", "--no-audit"], cwd=folder, check=True)
        return ["node", str(folder / "billing.js")]

    if language == "java":
        jars = kafka_jars.jars("programs", HERE / "pom.xml")
        classes = TARGET / "ci/billing-classes"
        subprocess.run(["javac", "-cp", jars, "-d", classes, HERE / "Billing.java"], check=True)
        quick = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-Xmx256m"]
        return ["java", *quick, "-cp", f"{classes}:{jars}", "Billing"]

    return [sys.executable, str(HERE / f"{program}.py")]


def write_inputs(folder: Path) -> None:
    orders = [json.dumps({"id": f"o{number}", "amount": number % 7 + 1}) for number in range(ORDERS)]
    (folder / "orders.jsonl").write_text("".join(f"{order}\n" for order in orders))
    (folder / "customers.tsv").write_text("".join(f"c{index % 4}\t{order}\n" for index, order in enumerate(orders)))
    for name, text in SCHEMAS.items():
        (folder / name).write_text(text)


def chaos(folder: Path, *arguments: str, code: int | None) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(
        [BINARY, "chaos", *arguments], cwd=folder, text=True, capture_output=True, timeout=3000, check=False
    )
    assert code in (None, done.returncode), f"exit code {done.returncode}\n{done.stderr}{done.stdout}"
    return done


def search(folder: Path, twin: str, *flags: str, bug: str | None = None, code: int | None) -> Any:
    """The report of `ottla chaos run`."""
    command = TWINS[twin].command(*filter(None, [bug]))
    return json.loads(chaos(folder, "run", "--json", *TWINS[twin].flags, *flags, "--", *command, code=code).stdout)


def python_example(page: str) -> str:
    [code] = re.findall(r"```python\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)
    return str(code)
