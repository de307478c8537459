"""Lists the promises of a release that today's crates break, and the promises that they add.

Signatures must be equal, so a looser bound or a renamed type parameter counts, too. rustdoc does not tell whether the
future of an `async fn` is Send, so that is not compared.
"""

import argparse
from pathlib import Path

from promises import HIDDEN_BUT_PROMISED, Crate, Promises

# The breaks from which users gain, and for which docs/upgrade.md has the step.
ANNOUNCED = {
    "changed: exhaustive fields of ottla::protocol::messages::write_txn_markers_request::WritableTxnMarker",
}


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


def additions(released: Crate, today: Crate) -> list[str]:
    """The newly documented paths, without those inside a new module or type."""
    added = (today.documented | today.documented_fields) - (released.documented | released.documented_fields)
    return sorted(path for path in added if path.replace(".", "::").rpartition("::")[0] not in added)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("released", type=Path, help="rustdoc's JSON of the release")
    parser.add_argument("today", type=Path, help="rustdoc's JSON of this tree")
    arguments = parser.parse_args()

    released = Crate(arguments.released)
    if unknown := HIDDEN_BUT_PROMISED - released.documented:
        raise SystemExit(f"HIDDEN_BUT_PROMISED names what the release lacks: {', '.join(sorted(unknown))}")

    today = Crate(arguments.today)
    if added := additions(released, today):
        print("The next release will promise these, too. Mark as #[doc(hidden)] what only our own crates need:")
        print("\n".join(f"  {path}" for path in added))

    if found := [line for line in breaks(released, today) if line not in ANNOUNCED]:
        raise SystemExit("\n".join([*found, "Programs that use the last release may no longer compile."]))
    print(f"All {len(released.documented)} public paths of the release keep their promises, apart from the announced breaks.")


if __name__ == "__main__":
    main()
