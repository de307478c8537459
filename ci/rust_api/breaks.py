"""Lists the promises of a release that today's crate breaks.

Signatures must be equal, so a looser bound or a renamed type parameter counts, too. rustdoc does not tell whether the
future of an `async fn` is Send, so that is not compared.
"""

import argparse
from pathlib import Path

from promises import HIDDEN_BUT_PROMISED, Crate, Promises


def breaks(released: Crate, today: Crate) -> list[str]:
    promised = Promises(released, released.documented).values
    kept = Promises(today, released.documented).values

    found = []
    for name, values in promised.items():
        if name not in kept:
            found.append(f"removed: {name}")
        elif not values <= kept[name]:
            found.append(f"changed: {name}")

    for path in released.documented:
        added = today.required_members(path) - released.required_members(path)
        found += [f"newly required: {path}::{member}" for member in added]
    return sorted(found)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("released", type=Path, help="rustdoc's JSON of the release")
    parser.add_argument("today", type=Path, help="rustdoc's JSON of this tree")
    arguments = parser.parse_args()

    released = Crate(arguments.released)
    if unknown := HIDDEN_BUT_PROMISED - released.documented:
        raise SystemExit(f"HIDDEN_BUT_PROMISED names what the release lacks: {', '.join(sorted(unknown))}")

    if found := breaks(released, Crate(arguments.today)):
        raise SystemExit("\n".join([*found, "Programs that use the last release may no longer compile."]))
    print(f"All {len(released.documented)} public paths of the release keep their promises.")


if __name__ == "__main__":
    main()
