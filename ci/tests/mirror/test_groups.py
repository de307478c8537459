"""Groups that the mirror cannot or must not copy, and what its commands say of them."""

import pytest
from commands import ottla

from . import sources, topics


def consumer_login(source, user):
    source.add_user(user, "secret")
    sources.allow(source, user, "read", "--topic", "*")
    sources.allow(source, user, "describe", "--group", "*")
    return sources.password_login("SASL_PLAINTEXT", "SCRAM-SHA-512", user, "secret")


@pytest.mark.parametrize("is_listed", [True, False], ids=["listed", "hidden"])
def test_a_group_that_the_mirror_may_not_describe_holds_the_promotion_up(source, copy, new_mirror, is_listed):
    topic = topics.create(source, topics.unique("guarded"))
    topics.write(source, topic, range(10))
    copied, forbidden = f"{topic}-copied", f"{topic}-forbidden"
    for group in (copied, forbidden):
        topics.commit(source, group, topic, 8)

    source.add_user(topic, "secret")
    sources.allow(source, topic, "read", "--topic", topic, "--group", copied)
    if is_listed:
        sources.allow(source, topic, "describe", "--cluster")
    login = sources.password_login("SASL_PLAINTEXT", "SCRAM-SHA-512", topic, "secret")
    mirror = new_mirror(source.at("SASL"), copy.address, login).start(topic)
    mirror.wait_for_round(topic)

    refusal = mirror.ask("promote", topic, "--groups", f"{topic}-*", code=2).stderr
    [loss] = [line for line in refusal.splitlines() if line.startswith("warning: data would be lost")]
    assert "the user lacks Describe" in loss

    mirror.ask("promote", topic, "--groups", copied)
    assert topics.commits(copy, copied, topic) == [(8, "")]


def test_run_names_forbidden_groups_unused_patterns_and_resets_and_copies_the_rest(source, copy, new_mirror):
    topic = topics.create(source, topics.unique("shared"))
    topics.write(source, topic, range(10))
    copied, forbidden = f"{topic}-copied", f"{topic}-forbidden"
    for group in (copied, forbidden):
        topics.commit(source, group, topic, 8)

    # With this right, the source also lists the groups that the user may not describe.
    login = consumer_login(source, topic)
    sources.allow(source, topic, "describe", "--cluster")
    ottla(source, "acl", "deny", "--user", topic, "--operation", "describe", "--group", forbidden)
    mirror = new_mirror(source.at("SASL"), copy.address, login).start(topic, "--groups", f"{topic}-*,billing-.*")
    mirror.wait_for_round(topic)
    assert topics.commits(copy, copied, topic) == [(8, "")]
    assert forbidden in mirror.wait_for_line("the user lacks Describe on them")
    mirror.wait_for_line("no group of the source matches 'billing-.*'")

    topics.commit(source, copied, topic, 3)
    assert "ottla group delete" in mirror.wait_for_line(f"where they may have been reset: {copied}")
    ottla(copy, "group", "delete", copied, "--yes")
    mirror.wait_until("the earlier offset", lambda: topics.commits(copy, copied, topic) == [(3, "")])
