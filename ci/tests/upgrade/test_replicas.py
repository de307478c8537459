"""An upgrade changes no topic. Health names those with too few replicas, and new ones get three."""

from clusters import copies, wait_for_copies
from commands import ottla, ottla_json

from . import builds


def test_the_topics_of_a_cluster_without_options_stay_as_they_are(new_cluster):
    cluster = new_cluster(options=builds.OPTIONS)
    for node in cluster.nodes.values():
        node.binary = builds.RELEASED
    first = cluster.start().nodes[1]

    before = {"once": ({1}, "1"), "twice": ({2}, "1"), "thrice": ({3}, "1")}
    builds.output(builds.RELEASED, "produce", "once", "-b", first.address, stdin="paid\n")
    for topic, factor in (("twice", 2), ("thrice", 3)):
        builds.output(builds.RELEASED, "topic", "create", topic, "-r", factor, "-b", first.address)

    for node in cluster.nodes.values():
        ottla(cluster, "cluster", "health", "--wait", "2min")
        node.stop()
        node.binary = builds.TODAY
        node.start()
    ottla(cluster, "cluster", "health", "--wait", "2min")

    ottla(cluster, "topic", "create", "new")
    wait_for_copies(first, "new", 3, 2)
    assert {topic: copies(first, topic) for topic in before} == before
    [problem] = ottla_json(cluster, "cluster", "health", code=10)["problems"]
    assert (problem["problem"], problem["count"]) == ("too_few_replicas", 1) and problem["detail"].endswith(": once")

    first.stop()
    first.binary = builds.RELEASED
    first.start()
    wait_for_copies(first, "new", 3, 2)
    builds.output(builds.RELEASED, "cluster", "health", "--wait", "2min", "-b", first.address)
