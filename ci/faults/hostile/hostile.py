"""A thousand clients that do harm, and an ordinary producer: what they may cost it, and what they may cost the broker.

A second broker, which nobody disturbs, gets the same records in turn. A slow machine is slow for both, so the verdict
compares the two. It also takes the time before the attack into account: the larger one of both is the quiet value.
"""

import argparse
import asyncio
import collections
import multiprocessing
import os
import random
import resource
import struct
import tempfile
import time

import batches
import wire
import zstandard
from brokers import Ottla
from verdicts import Timing, check_alive, check_happened

MEMORY_MIB_MAX = 512
SLOWER_MAX = 2
PRODUCE_EVERY_SECONDS = 0.01
LARGE = 95 << 20
ZEROS = bytes(1 << 20)
TOPIC = "attacked"


def request(name, version, **body):
    api = wire.APIS[name]
    return wire.request_header(api.key, version, 7, "hostile", version >= api.flexible) + wire.encode(name, version, body)


def framed(frame):
    return struct.pack(">i", len(frame)) + frame


def produce(records, topic=TOPIC, version=9):
    partition = {"index": 0, "records": records}
    return request("Produce", version, acks=-1, timeout_ms=30000, topic_data=[{"name": topic, "partition_data": [partition]}])


def fetch(count, max_wait_ms, bytes_min):
    partitions = [{"partition": n, "partition_max_bytes": 1 << 30} for n in range(count)]
    limits = {"max_wait_ms": max_wait_ms, "min_bytes": bytes_min, "max_bytes": 1 << 30, "session_epoch": -1}
    return request("Fetch", 12, replica_id=-1, topics=[{"topic": TOPIC, "partitions": partitions}], **limits)


def bomb(first_offset):
    """8 KB that become 240 MB: one record of zeros, numbered right or wrong."""
    size = 240 << 20
    inner = b"\0" + batches.varint(0) + batches.varint(first_offset) + batches.blob(None) + batches.varint(size)
    packed = zstandard.ZstdCompressor().compressobj()
    body = packed.compress(batches.varint(len(inner) + size + 1) + inner)
    for _ in range(size >> 20):
        body += packed.compress(ZEROS)
    body += packed.compress(b"\0") + packed.flush()
    return batches.batch([b""], attributes=4, body=body)


class Attack:
    """Frames that are made once, and a coroutine for each way to do harm. Each ends when the broker closes."""

    def __init__(self, seed):
        self.draw = random.Random(seed)
        self.versions = framed(request("ApiVersions", 0))
        self.bombs = [framed(produce(bomb(0))), framed(produce(bomb(7)))]
        self.waiting = framed(fetch(1000, 2**31 - 1, 1 << 30))
        self.all_records = framed(fetch(1, 0, 0))
        resources = [{"resource_type": 4, "resource_name": "0" * n + "1", "configuration_keys": None} for n in range(80)]
        self.describe = framed(request("DescribeConfigs", 4, resources=resources, include_documentation=True))
        # The last five bytes say that there is no array of names, and no synonyms.
        one = request("DescribeConfigs", 1, resources=[{"resource_type": 4, "resource_name": "1", "configuration_keys": None}])
        self.names = one[:-5]
        self.many_names = framed(self.names + struct.pack(">i", 1_000_000) + bytes(2_000_001))

    async def announces_much_and_stalls(self, reader, writer):
        writer.write(struct.pack(">i", LARGE) + bytes(self.draw.randrange(20, 300_000)))
        await reader.read()

    async def sends_4_kb_a_second(self, reader, writer):
        writer.write(struct.pack(">i", LARGE))
        while not reader.at_eof():
            writer.write(ZEROS[:4096])
            await writer.drain()
            await asyncio.sleep(1)

    async def does_not_read(self, reader, writer):
        """More than the sockets hold: records, and descriptions of everything."""
        for _ in range(50):
            writer.write(self.draw.choice([self.all_records, self.describe]))
            await writer.drain()
        await asyncio.sleep(3600)

    async def describes_90_mb(self, reader, writer):
        if self.draw.random() < 0.5:
            writer.write(self.many_names)
        else:
            writer.write(struct.pack(">i", 90 << 20) + self.names + struct.pack(">i", 45_000_000))
            for _ in range(90):
                writer.write(ZEROS)
                await writer.drain()
        await reader.read(100)
        await asyncio.sleep(1)

    async def sends_bombs(self, reader, writer):
        while not reader.at_eof():
            writer.write(self.draw.choice(self.bombs))
            await reader.read(100)
            await asyncio.sleep(1)

    async def sends_noise(self, reader, writer):
        head = struct.pack(">hhi", self.draw.randrange(80), self.draw.randrange(12), 7)
        writer.write(framed(head + self.draw.randbytes(self.draw.randrange(5000))))
        writer.write(self.draw.randbytes(100))
        await reader.read(100)
        await asyncio.sleep(self.draw.random())

    async def comes_and_goes(self, reader, writer):
        writer.write(self.versions)
        await reader.read(100)
        await asyncio.sleep(self.draw.random() / 2)

    async def was_large_once(self, reader, writer):
        """95 MB for a topic that does not exist, then a word a second."""
        head = produce(b"", topic="nowhere", version=8)[:-4] + struct.pack(">i", LARGE)
        writer.write(struct.pack(">i", len(head) + LARGE) + head)
        for _ in range(LARGE >> 20):
            writer.write(ZEROS)
            await writer.drain()
        for _ in range(60):
            writer.write(self.versions)
            await asyncio.sleep(1)

    async def waits_for_ever(self, reader, writer):
        writer.write(self.waiting)
        await reader.read()


ROLES = {
    Attack.announces_much_and_stalls: 20,
    Attack.sends_4_kb_a_second: 20,
    Attack.does_not_read: 20,
    Attack.describes_90_mb: 2,
    Attack.sends_bombs: 3,
    Attack.sends_noise: 10,
    Attack.comes_and_goes: 10,
    Attack.was_large_once: 3,
    Attack.waits_for_ever: 12,
}


async def harm(attack, role, port, counts):
    while True:
        try:
            reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1 << 12)
            counts[role.__name__] += 1
            try:
                await role(attack, reader, writer)
            finally:
                writer.transport.abort()
        except OSError:
            pass
        await asyncio.sleep(0.2 + attack.draw.random())


async def attack_until_told(port, connections, seed, names, told):
    attack, counts = Attack(seed), collections.Counter()
    shares = sum(ROLES.values())
    chosen = {role: share for role, share in ROLES.items() if role.__name__ in names}
    roles = [role for role, share in chosen.items() for _ in range(max(1, connections * share // shares))]
    tasks = [asyncio.create_task(harm(attack, role, port, counts)) for role in roles]
    told.send(len(tasks))
    while not told.poll():
        await asyncio.sleep(0.1)
    for task in tasks:
        # A role ends only by a mistake in this program.
        if task.done():
            task.result()
        task.cancel()
    told.send(dict(counts))


def attacker(*arguments):
    os.nice(5)
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    asyncio.run(attack_until_told(*arguments))


class Producer:
    """Appends a small batch and waits until it counts."""

    def __init__(self, broker):
        self.broker, self.connection, self.taken = broker, None, []
        self.records = batches.batch([b"x" * 100])

    def create(self, topic):
        wanted = {"name": topic, "num_partitions": 1, "replication_factor": 1}
        answer = self.connect().ask("CreateTopics", 5, {"topics": [wanted], "timeout_ms": 10000})
        assert answer["topics"][0]["error_code"] == 0, answer

    def connect(self):
        self.connection = self.connection or wire.Connection(self.broker.address, timeout=60)
        return self.connection

    def append(self, topic, records=None):
        partition = {"index": 0, "records": records or self.records}
        body = {"acks": -1, "timeout_ms": 30000, "topic_data": [{"name": topic, "partition_data": [partition]}]}
        began = time.monotonic()
        answer = self.connect().ask("Produce", 9, body)
        self.taken.append(time.monotonic() - began)
        assert answer["responses"][0]["partition_responses"][0]["error_code"] == 0, answer


def percentile(taken, share):
    return sorted(taken)[int(len(taken) * share)]


def measure(producers, seconds, look=lambda: None):
    """The 99th percentile of each, in seconds."""
    for producer in producers:
        producer.taken = []
    end, next_look = time.monotonic() + seconds, 0
    while time.monotonic() < end:
        for producer in producers:
            producer.append("ordinary")
        if time.monotonic() > next_look:
            next_look = time.monotonic() + 0.5
            look()
        time.sleep(PRODUCE_EVERY_SECONDS)
    for producer in producers:
        p50, p99, worst = percentile(producer.taken, 0.5), percentile(producer.taken, 0.99), max(producer.taken)
        print(f"  {producer.name:9} {len(producer.taken):6} appends, "
              f"p50 {p50 * 1e3:.1f} ms, p99 {p99 * 1e3:.1f} ms, worst {worst * 1e3:.1f} ms", flush=True)
    return [percentile(producer.taken, 0.99) for producer in producers]


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--connections", type=int, default=1000)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    # What one turn of the scheduler may add: below it, a ratio says nothing. More on a busy machine.
    parser.add_argument("--jitter-ms", type=float, default=2, help="what the p99 may always be longer")
    names = [role.__name__ for role in ROLES]
    parser.add_argument("--roles", nargs="+", choices=names, default=names, help="only these, as many as among all")
    parser.add_argument("--forgive-timing", action="store_true", help="print a p99 that is too long, and do not fail")
    options = parser.parse_args()
    if options.seconds < 1 or options.connections < 1:
        parser.error("--seconds and --connections must be at least 1")
    print(f"{options.connections} connections for {options.seconds} s, seed {options.seed}", flush=True)
    with tempfile.TemporaryDirectory() as directory:
        brokers = [Ottla(f"{directory}/{name}") for name in ("attacked", "quiet")]
        try:
            timing = run(brokers, options)
            for broker in brokers:
                check_alive(broker)
                broker.stop()
        finally:
            for broker in brokers:
                broker.discard()
    raise SystemExit(timing.report(forgive=options.forgive_timing))


def run(brokers, options):
    producers = [Producer(broker.start()) for broker in brokers]
    for producer in producers:
        producer.name = producer.broker.directory.name
        producer.create("ordinary")
    attacked = producers[0]
    attacked.create(TOPIC)
    for _ in range(40):
        attacked.append(TOPIC, batches.batch([os.urandom(900_000)]))
    print("before:")
    quiet = max(measure(producers, max(5, options.seconds / 10)))

    ours, theirs = multiprocessing.Pipe()
    arguments = (attacked.broker.port, options.connections, options.seed, options.roles, theirs)
    process = multiprocessing.get_context("spawn").Process(target=attacker, args=arguments, daemon=True)
    process.start()
    # Or `recv` would wait for ever for a process that has died.
    theirs.close()
    print(f"under attack by {ours.recv()}:", flush=True)
    memory = []
    disturbed, control = measure(producers, options.seconds, lambda: memory.append(attacked.broker.memory_mib()))
    ours.send("enough")
    connections = ours.recv()
    for role, count in sorted(connections.items()):
        print(f"  {role.replace('_', ' ')}: {count} connections")
    process.join(10)
    process.kill()
    lines = attacked.broker.log.read_text(errors="replace").count("\n")
    print(f"  at most {max(memory):.0f} MiB in memory, {lines} lines in the log", flush=True)
    print("after:")
    measure(producers, 5)

    check_happened({f"connection that {role.replace('_', ' ')}": connections.get(role, 0) for role in options.roles})
    assert max(memory) <= MEMORY_MIB_MAX, f"{max(memory):.0f} MiB in memory, {MEMORY_MIB_MAX} allowed"

    timing = Timing()
    allowed = SLOWER_MAX * max(quiet, control) + options.jitter_ms / 1e3
    if disturbed > allowed:
        timing.late.append(f"the producer's p99 is {disturbed * 1e3:.1f} ms, {allowed * 1e3:.1f} ms allowed")
    return timing


if __name__ == "__main__":
    main()
