"""librdkafka's own load generator."""

import re
import subprocess

import librdkafka_source
from brokers import ROOT

BUILD = ROOT / "target/bench/librdkafka"
PROGRAM = BUILD / "examples/rdkafka_performance"


def build():
    librdkafka_source.build(BUILD, PROGRAM)


def start(broker, mode, topic, *arguments):
    command = [PROGRAM, mode, "-b", broker.address, "-t", topic, "-q", *map(str, arguments)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def finish(process, timeout=600):
    """Messages and milliseconds of the generator's last summary line."""
    out, err = process.communicate(timeout=timeout)
    found = re.findall(r"^% (\d+) messages (?:produced|\().*? in (\d+)ms", out, re.MULTILINE)
    # Now and then it does not count its last message as produced, and exits with 1 although all were delivered.
    wanted = process.args[process.args.index("-c") + 1] if "-c" in process.args else None
    if (process.returncode and f" {wanted} delivered" not in out) or not found:
        raise RuntimeError(f"{process.args}: {out[-800:]}{err[-800:]}")
    failed = re.findall(r"\(offset -?\d+, (\d+) failed\)", out)
    if failed and int(failed[-1]):
        raise RuntimeError(f"{failed[-1]} messages failed: {out[-800:]}{err[-800:]}")
    messages, milliseconds = map(int, found[-1])
    return messages, max(milliseconds, 1)


def produce(broker, topic, count, size, *arguments):
    return finish(start(broker, "-P", topic, "-s", size, "-c", count, *arguments))


def consume(broker, topic, count, *arguments):
    return finish(start(broker, "-C", topic, "-c", count, "-o", "beginning", *arguments))
