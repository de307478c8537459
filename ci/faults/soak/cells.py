"""The cells of the fault matrix: the fewest in which each pair of values occurs, and some with an option at 0."""

from dataclasses import dataclass, replace
from enum import Enum

from faults import FAULTS, Fault
from testbed import Shape


class Place(Enum):
    LEADER = "leader"
    FOLLOWER = "follower"
    # The active one. On combined nodes it leads the partitions, too.
    CONTROLLER = "controller"
    # These two are disks of the leader.
    ONE_DISK = "one-disk"
    METADATA_DISK = "metadata-disk"

    @property
    def is_disk(self) -> bool:
        return self in (Place.ONE_DISK, Place.METADATA_DISK)


class Roles(Enum):
    COMBINED = "combined"
    SEPARATE = "separate"


@dataclass(frozen=True)
class Switch:
    """An option whose 0 turns a mechanism off. That must not turn off any other."""

    name: str
    option: str
    # The cells in which the mechanism acts, or one that could depend on it.
    cells: tuple[str, ...]


FROZEN_METADATA = "writes-frozen.metadata-disk.separate.2"
SWITCHES = [
    Switch("no-silence", "broker.silence.timeout.ms", (FROZEN_METADATA, "cut-one-way.leader.combined.3")),
    Switch("no-impairment", "log.dir.impaired.ms", (FROZEN_METADATA, "writes-frozen.one-disk.combined.3")),
    Switch("no-restart-wait", "controller.quorum.restart.wait.ms", ("doubled.controller.separate.3",)),
    Switch("no-scrubber", "log.scrub.interval.ms", ("corrupt.leader.combined.2",)),
    Switch("no-idle-records", "metadata.max.idle.interval.ms", (FROZEN_METADATA,)),
]


@dataclass(frozen=True)
class Cell:
    fault: Fault
    place: Place
    roles: Roles
    # `min.insync.replicas` is one less.
    replicas: int
    off: Switch | None = None

    @property
    def name(self) -> str:
        name = f"{self.fault.name}.{self.place.value}.{self.roles.value}.{self.replicas}"
        return f"{name}.{self.off.name}" if self.off else name

    @property
    def shape(self) -> Shape:
        controllers = 3 if self.place is Place.CONTROLLER else 1
        option_off = self.off.option if self.off else None
        return Shape(controllers if self.roles is Roles.SEPARATE else 0, self.place.is_disk, option_off)


# Any three in a row have both values of each kind.
CLUSTERS = [(Roles.COMBINED, 3), (Roles.SEPARATE, 3), (Roles.COMBINED, 2), (Roles.COMBINED, 3), (Roles.SEPARATE, 2)]


def places(fault: Fault) -> list[Place]:
    """A disk cannot be paused or cut off."""
    return [place for place in Place if fault.is_of_disk or not place.is_disk]


def pairwise() -> list[Cell]:
    return [
        Cell(fault, place, *CLUSTERS[(row + column) % len(CLUSTERS)])
        for row, fault in enumerate(FAULTS)
        for column, place in enumerate(places(fault))
    ]


def usual() -> list[Cell]:
    """The cells of a whole run."""
    by_name = {cell.name: cell for cell in every()}
    return pairwise() + [replace(by_name[name], off=switch) for switch in SWITCHES for name in switch.cells]


def with_each_switch(some: list[Cell]) -> list[Cell]:
    return [replace(cell, off=switch) for switch in [None, *SWITCHES] for cell in some]


def every() -> list[Cell]:
    clusters = dict.fromkeys(CLUSTERS)
    return [Cell(fault, place, *cluster) for fault in FAULTS for place in places(fault) for cluster in clusters]
