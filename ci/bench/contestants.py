"""Who runs: Ottla durable and relaxed, Kafka as it ships and made durable, and, where given, another build of Ottla."""

import brokers
from clusters import Cluster
from encryption import ClusterWithTls
from scenarios import Scenario
from zones import ClusterInZones

NEVER = {"log.flush.interval.messages": 2**63 - 1}
ALWAYS = {"log.flush.interval.messages": 1}


def cluster_type(scenario: Scenario) -> type[Cluster]:
    if scenario.has_tls:
        return ClusterWithTls
    return ClusterInZones if scenario.has_zones else Cluster


def contestant(kind, own_settings, **options):
    def make(directory, scenario):
        settings = own_settings | scenario.settings
        if scenario.nodes == 1 and not scenario.has_tls:
            return brokers.make(kind, directory, settings, **options)
        cluster = cluster_type(scenario)(directory, [kind] * scenario.nodes, options=settings)
        for node in cluster.nodes.values():
            vars(node).update(options)
        return cluster

    return make


def contestants(before=None):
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
    return everyone
