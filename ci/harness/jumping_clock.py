"""Lets days pass at once for a real node, so that it expires its state with the default timers."""

import ctypes
import mmap
import subprocess
import time
from pathlib import Path


class JumpingClock:
    def __init__(self, directory: Path) -> None:
        library, shared = directory / "jumping_clock.so", directory / "seconds_ahead"
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-o", library, source, "-ldl"], check=True)

        shared.write_bytes(bytes(8))
        with shared.open("r+b") as file:
            # One store of eight bytes changes it, so the node never reads half of a change.
            self.seconds_ahead = ctypes.c_int64.from_buffer(mmap.mmap(file.fileno(), 8))

        # For `Broker.launcher`.
        self.launcher = ("env", f"LD_PRELOAD={library}", f"JUMPING_CLOCK={shared}")

    def jump(self, seconds: int) -> None:
        """The node notices it when it wakes next, for example for a request."""
        self.seconds_ahead.value += seconds

    def now_ms(self) -> int:
        return int((time.time() + self.seconds_ahead.value) * 1000)
