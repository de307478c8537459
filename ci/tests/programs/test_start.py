"""docs/start.md, typed block by block into one shell."""

import os
import re
import subprocess
import time
from collections import Counter
from pathlib import Path

import pytest
from brokers import ROOT
from commands import BINARY

GUIDE = (ROOT / "docs/start.md").read_text()
STEPS = re.findall(r"```sh\n(.*?)```\n(?:```text\n(.*?)```)?", GUIDE, re.DOTALL)
PROMPT = "<the block has ended>"
STEP_SECONDS_MAX = 180

# In these namespaces the ports of the guide are free, and all its processes end with the shell.
ISOLATED = ["unshare", *(["--map-root-user"] if os.geteuid() else []), "--net", "--pid", "--kill-child", "--mount-proc"]


def records(text):
    return sorted(line for line in text.splitlines() if line.startswith("{"))


def shapes(text):
    """The lines without their ids, sizes and numbers. Ports, exit codes and the number of live brokers stay."""
    kept = r"(?:localhost|127\.0\.0\.1):\d+|exit code \d+|\d of \d broker"
    masked = re.sub(rf"({kept})|[\w-]{{22}}|[\d.]+ (?:Ki)?B|\d+", lambda found: found[1] or "#", text)
    return Counter(" ".join(line.split()) for line in masked.splitlines() if line)


@pytest.fixture
def enter(tmp_path):
    """Enters a block, and waits as a reader does: for the prompt, and for the lines that the guide shows."""
    (tmp_path / "ottla").symlink_to(Path(BINARY).resolve())
    terminal = tmp_path / "terminal"
    with terminal.open("a") as output:
        shell = subprocess.Popen(
            [*ISOLATED, "bash", "-eu", "-o", "pipefail"],
            cwd=tmp_path,
            env={"PATH": f"{tmp_path}:{os.environ['PATH']}", "HOME": str(tmp_path)},
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            text=True,
        )

    def enter_block(script, shown=""):
        start = len(terminal.read_text())
        print(f"{script}\necho '{PROMPT}'", file=shell.stdin, flush=True)

        deadline = time.monotonic() + STEP_SECONDS_MAX
        while True:
            may_go_on = shell.poll() is None and time.monotonic() < deadline
            printed = terminal.read_text()[start:]
            if PROMPT in printed and shapes(shown) <= shapes(printed):
                return printed
            assert may_go_on, f"{script}\nThe guide shows:\n{shown}\nThe shell has printed:\n{printed}"
            time.sleep(0.1)

    with shell:
        yield enter_block
        shell.kill()


def test_the_guide_leads_through_a_failover_and_a_restore(enter, tmp_path):
    assert len(STEPS) == GUIDE.count("```sh") > 0
    [console] = re.findall(r"<(http://.*?)>", GUIDE)
    [search] = [script for script, _ in STEPS if "--where" in script]
    enter("ip link set lo up")

    for script, shown in STEPS:
        assert records(enter(script, shown)) == records(shown), script

        if script == search:
            found = enter(f"curl -fsS '{console}/api/export?topic=orders&filter=tea&format=jsonl'")
            assert sorted(re.findall(r"order-\d", found)) == ["order-1", "order-4"]

    assert enter("jobs -pr").strip() == PROMPT
    assert not list(tmp_path.glob("ottla-tour*"))
