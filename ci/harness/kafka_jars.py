"""Apache Kafka from its published jars: fetched with Maven once for each recipe, then run with plain `java`."""

import functools
import hashlib
import os
import shutil
import subprocess
from pathlib import Path

RECIPE = Path(__file__).parent / "kafka"
JARS = Path(os.environ.get("KAFKA_JARS", Path.home() / ".cache" / "ottla-kafka-jars"))

TOOLS = {
    "consumer-groups": "consumer.group.ConsumerGroupCommand",
    "broker-api-versions": "BrokerApiVersionsCommand",
    "acls": "AclCommand",
    "client-metrics": "ClientMetricsCommand",
    "cluster": "ClusterTool",
    "delegation-tokens": "DelegationTokenCommand",
    "configs": "ConfigCommand",
    "console-consumer": "consumer.ConsoleConsumer",
    "console-producer": "ConsoleProducer",
    "console-share-consumer": "consumer.ConsoleShareConsumer",
    "delete-records": "DeleteRecordsCommand",
    "dump-log": "DumpLogSegments",
    "get-offsets": "GetOffsetShell",
    "groups": "GroupsCommand",
    "leader-election": "LeaderElectionCommand",
    "log-dirs": "LogDirsCommand",
    "features": "FeatureCommand",
    "metadata-quorum": "MetadataQuorumCommand",
    "producer-perf-test": "ProducerPerformance",
    "reassign-partitions": "reassign.ReassignPartitionsCommand",
    "storage": "kafka.tools.StorageTool",
    "streams-application-reset": "StreamsResetter",
    "share-groups": "consumer.group.ShareGroupCommand",
    "streams-groups": "streams.StreamsGroupCommand",
    "topics": "TopicCommand",
    "transactions": "TransactionsCommand",
}


def missing():
    """What this machine lacks to run Kafka, or None."""
    for program in ("java", "mvn"):
        if not shutil.which(program):
            return f"{program} is not installed"
    return None


def classpath(part):
    """`part` is server, tools, or an older server such as server-3.9."""
    return jars(part, RECIPE / f"{part}-pom.xml")


@functools.cache
def jars(name, recipe):
    """The classpath of everything that a Maven project needs."""
    directory = JARS / f"{name}-{hashlib.sha256(recipe.read_bytes()).hexdigest()[:12]}"
    if not (directory / ".done").exists():
        shutil.rmtree(directory, ignore_errors=True)
        subprocess.run(
            [
                "mvn",
                "-q",
                "-B",
                "-f",
                recipe,
                "dependency:copy-dependencies",
                "-DincludeScope=runtime",
                f"-DoutputDirectory={directory}",
            ],
            check=True,
        )
        (directory / ".done").touch()
    return f"{directory}/*"


@functools.cache
def quick_start():
    """Options that save two thirds of what a tool costs: its classes come from an archive, made by a first run."""
    options = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xlog:disable"]
    jars = classpath("tools")
    archive = Path(jars.removesuffix("/*") + ".jsa")
    if not archive.exists():
        # Nobody listens there: the tool gives up, and has loaded its classes.
        unfinished = archive.with_suffix(f".{os.getpid()}")
        patience = archive.with_suffix(".properties")
        patience.write_text("default.api.timeout.ms=100\nrequest.timeout.ms=100\n")
        asked = ["--list", "--bootstrap-server", "127.0.0.1:1", "--command-config", patience]
        dump = [*options, f"-XX:ArchiveClassesAtExit={unfinished}"]
        subprocess.run(["java", *dump, "-cp", jars, "org.apache.kafka.tools.TopicCommand", *asked], capture_output=True)
        unfinished.rename(archive)
    return [*options, f"-XX:SharedArchiveFile={archive}"]


def java(part, class_name, *arguments, heap="-Xmx256m", log_level="error"):
    """The command line that runs `class_name`."""
    return [
        "java",
        *heap.split(),
        *(quick_start() if part == "tools" else ["-XX:+UseG1GC"]),
        f"-Dlog.level={log_level}",
        f"-Dlog4j.configuration=file:{RECIPE}/log4j.properties"
        if part.startswith(("server-2", "server-3"))
        else f"-Dlog4j2.configurationFile={RECIPE}/log4j2.properties",
        "-cp",
        classpath(part),
        class_name,
        *map(str, arguments),
    ]


def tool_command(name, *arguments):
    class_name = TOOLS[name]
    if not class_name.startswith("kafka."):
        class_name = f"org.apache.kafka.tools.{class_name}"
    return java("tools", class_name, *arguments)


def tool(name, *arguments, stdin=None, timeout=120):
    """Runs one of Kafka's own command-line tools; returns the finished process, its output as text."""
    return subprocess.run(tool_command(name, *arguments), input=stdin, text=True, capture_output=True, timeout=timeout)
