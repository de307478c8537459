"""Who runs: Ottla durable and relaxed, Kafka as it ships and made durable, and, where given, another build of Ottla and
an upper-bound broker."""

import brokers
from clusters import Cluster

NEVER = {"log.flush.interval.messages": 2**63 - 1}
ALWAYS = {"log.flush.interval.messages": 1}


class UpperBound(brokers.Broker):
    """A program `PORT DIR relaxed|durable PARTITIONS` that speaks just enough of the protocol."""

    kind = "kb"
    partitions = 4

    def __init__(self, directory, program, mode):
        super().__init__(directory)
        self.program, self.mode = program, mode
        self.data.mkdir()

    def prepare(self):
        self.port = self.port or brokers.free_port()

    def command(self):
        return [self.program, str(self.port), str(self.data), self.mode, str(self.partitions)]

    def stop(self):
        self.kill()


def contestant(kind, own_settings, **options):
    def make(directory, scenario):
        settings = own_settings | scenario.settings
        if scenario.nodes == 1:
            return brokers.make(kind, directory, settings, **options)
        cluster = Cluster(directory, [kind] * scenario.nodes, options=settings)
        for node in cluster.nodes.values():
            vars(node).update(options)
        return cluster

    return make


def contestants(kb=None, before=None):
    """By label, what makes one in a directory, for a scenario."""
    heap = "-Xms1g -Xmx1g"
    everyone = {
        "Ottla": contestant("ottla", {}),
        "Ottla relaxed": contestant("ottla", NEVER),
        "Kafka": contestant("kafka", {}, heap=heap),
        "Kafka flush=1": contestant("kafka", ALWAYS, heap=heap),
    }
    if before:
        everyone["Ottla before"] = contestant("ottla", {}, binary=before)
    if kb:
        everyone["limit durable"] = lambda directory, _: UpperBound(directory, kb, "durable")
        everyone["limit relaxed"] = lambda directory, _: UpperBound(directory, kb, "relaxed")
    return everyone
