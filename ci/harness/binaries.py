"""The programs under test. Each is named by a variable, or else built."""

import os
import subprocess
from pathlib import Path

from brokers import ROOT, TARGET

LAST_RELEASE = (ROOT / "ci/last-release").read_text().strip()

# A node would take these for options, so it must not inherit them.
GIVEN_SIMULATOR = os.environ.pop("OTTLA_SIM", None) or os.environ.get("SIMULATOR")
GIVEN_RELEASED = os.environ.pop("OTTLA_RELEASED", None)
GIVEN_OTTLA = os.environ.get("OTTLA")

OTTLA = Path(GIVEN_OTTLA or TARGET / "release/ottla").resolve()
RELEASED = Path(GIVEN_RELEASED or TARGET / f"ci/ottla-{LAST_RELEASE}").resolve()
SIMULATOR = Path(GIVEN_SIMULATOR or ROOT / os.environ.get("CARGO_TARGET_DIR", "target/sim") / "sim/ottla-sim").resolve()


class Missing(Exception):
    """A program is not there, or does not build."""


def provide(program: Path, given: str | None, build: list[str]) -> None:
    if not given and subprocess.call(build, cwd=ROOT, stdout=subprocess.DEVNULL) != 0:
        raise Missing(f"`{' '.join(build)}` failed")

    if not (program.is_file() and os.access(program, os.X_OK)):
        raise Missing(f"{program} is not an executable file")


def provide_ottla(*cargo_arguments: str) -> None:
    provide(OTTLA, GIVEN_OTTLA, ["cargo", "build", "--release", "--bin", "ottla", *cargo_arguments])


def provide_released() -> None:
    provide(RELEASED, GIVEN_RELEASED, ["ci/tests/upgrade/build-release"])


def provide_simulator() -> None:
    provide(SIMULATOR, GIVEN_SIMULATOR, ["cargo", "sim", "list"])


def given_variables() -> list[str]:
    """The assignments with which another command drives the same programs."""
    given = {"OTTLA": GIVEN_OTTLA, "OTTLA_SIM": GIVEN_SIMULATOR, "OTTLA_RELEASED": GIVEN_RELEASED}
    return [f"{name}={path}" for name, path in given.items() if path]
