"""The cells of the fault matrix: the fewest in which each pair of values occurs."""

from dataclasses import dataclass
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
class Cell:
    fault: Fault
    place: Place
    roles: Roles
    # `min.insync.replicas` is one less.
    replicas: int

    @property
    def name(self) -> str:
        return f"{self.fault.name}.{self.place.value}.{self.roles.value}.{self.replicas}"

    @property
    def shape(self) -> Shape:
        controllers = 3 if self.place is Place.CONTROLLER else 1
        return Shape(controllers if self.roles is Roles.SEPARATE else 0, self.place.is_disk)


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


def every() -> list[Cell]:
    clusters = dict.fromkeys(CLUSTERS)
    return [Cell(fault, place, *cluster) for fault in FAULTS for place in places(fault) for cluster in clusters]
