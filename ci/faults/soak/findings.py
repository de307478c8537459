"""What the outcome of a cell means: the verdict on Ottla, and a row of docs/contributing/fault-cells.md."""

from cells import Cell
from trial import Outcome

CLIENTS = ("acks=all", "acks=1", "group")

TABLE_HEAD = """| Fault | Place | Cluster | Ottla: pause s | lost | health | Kafka: pause s | lost | health |
|---|---|---|---|---|---|---|---|---|"""


def losses(cell: Cell, outcome: Outcome) -> list[str]:
    return [f"{cell.name}: {lost} records with {acks} are lost" for acks, lost in outcome.lost.items() if lost]


def delays(cell: Cell, outcome: Outcome) -> list[str]:
    """What a slow machine or a short fault can cause, too."""
    stalled = set(outcome.stalled)
    if cell.fault.silences:
        # No other node can end a request that waits on a silent connection.
        stalled -= set(CLIENTS)
    if cell.fault.name == "syncs-slow" and cell.replicas == 2:
        # The last follower stays in the ISR, so each commit takes seconds.
        stalled -= {*CLIENTS, "probe"}
    if cell.off and cell.off.option == "log.dir.impaired.ms" and cell.fault.is_of_disk:
        # The operator has asked that a leader on a sick disk stays.
        stalled -= {*CLIENTS, "probe"}

    found = [f"{client} stands still" for client in sorted(stalled)]
    found += [f"the health check passes while {trouble}" for trouble in outcome.unreported]
    return [f"{cell.name}: {finding}" for finding in found]


def table_row(cell: Cell, ottla: Outcome | None, kafka: Outcome | None) -> str:
    cluster = f"{cell.roles.value}, {cell.replicas}" + (f", `{cell.off.option}=0`" if cell.off else "")
    names = [cell.fault.name, cell.place.value, cluster]
    return f"| {' | '.join([*names, *columns(ottla), *columns(kafka)])} |"


def columns(outcome: Outcome | None) -> list[str]:
    if outcome is None:
        return ["no result", "", ""]

    longest = max(CLIENTS, key=lambda client: outcome.pauses[client])
    pause = f"{outcome.pauses[longest]:.1f}"
    if longest in outcome.stalled and outcome.pauses[longest] > outcome.fault_seconds / 2:
        pause = "stalls" if "probe" in outcome.stalled else f"stalls ({outcome.pauses['probe']:.1f})"

    lost = f"{outcome.lost['acks=all']} / {outcome.lost['acks=1']}"
    return [pause, lost, "wrong" if outcome.unreported else "right"]
