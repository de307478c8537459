"""Real limits on memory, as a container has them. Each is a cgroup below that of this process, of version 1 or 2."""

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from power_cuts import run


@dataclass(frozen=True)
class Cgroup:
    path: Path

    @property
    def is_version_2(self) -> bool:
        return (self.path / "cgroup.controllers").exists()

    @property
    def launcher(self) -> tuple[str, ...]:
        """A command that enters the cgroup, and then becomes the command that follows it."""
        return ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(self.path / "cgroup.procs"))

    def limit(self, size_bytes: int) -> None:
        if self.is_version_2:
            memory, swap, swap_bytes = "memory.max", "memory.swap.max", 0
        else:
            memory, swap, swap_bytes = "memory.limit_in_bytes", "memory.memsw.limit_in_bytes", size_bytes

        (self.path / memory).write_text(str(size_bytes))
        if (self.path / swap).exists():
            (self.path / swap).write_text(str(swap_bytes))

    def kills(self) -> int:
        events = self.path / ("memory.events" if self.is_version_2 else "memory.oom_control")
        return int(dict(line.split() for line in events.read_text().splitlines())["oom_kill"])

    @contextlib.contextmanager
    def child(self, name: str) -> Iterator[Cgroup]:
        path = self.path / f"bench-{os.getpid()}-{name}"
        path.mkdir()
        try:
            yield Cgroup(path)
        finally:
            path.rmdir()


def own_cgroup() -> Cgroup:
    paths: dict[str, str] = {}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        paths |= dict.fromkeys(controllers.split(","), path)

    is_version_1 = "memory" in paths
    kind = ("--types=cgroup", "--options=memory") if is_version_1 else ("--types=cgroup2",)
    target, root = run("findmnt", "--noheadings", "--first-only", "--output=TARGET,FSROOT", *kind).split()
    return Cgroup(target / Path(paths["memory" if is_version_1 else ""]).relative_to(root))


def hand_down_memory(own: Cgroup, cleanup: contextlib.ExitStack) -> None:
    """In version 2, only a cgroup without processes can give its children a controller. So this one moves down."""
    control = own.path / "cgroup.subtree_control"
    if "memory" in control.read_text().split():
        return

    leaf = cleanup.enter_context(own.child("driver"))
    (leaf.path / "cgroup.procs").write_text(str(os.getpid()))
    cleanup.callback((own.path / "cgroup.procs").write_text, str(os.getpid()))

    control.write_text("+memory")
    cleanup.callback(control.write_text, "-memory")


@contextlib.contextmanager
def limited(count: int, size_bytes: int) -> Iterator[list[Cgroup]]:
    own = own_cgroup()
    with contextlib.ExitStack() as cleanup:
        try:
            if own.is_version_2:
                hand_down_memory(own, cleanup)
            cgroups = [cleanup.enter_context(own.child(str(number))) for number in range(count)]
            for cgroup in cgroups:
                cgroup.limit(size_bytes)
        except OSError as error:
            advice = "run it as root, and with systemd under `systemd-run --scope -p Delegate=yes`"
            raise RuntimeError(f"cannot limit memory below {own.path}: {error}; {advice}") from error
        yield cgroups
