"""`produce` and `consume` do not guess the options that their user may not read."""

import json
import time

from secure import GROUP, PLAIN, READ, SCRAM, TOPIC, WRITE, acl

from .conftest import ottla, unique


def logins(node, user):
    """The flags of the new user, and those of the administrator."""
    node.add_user(user, "secret")
    connection = ["-b", node.at("BOTH"), "--command-config"]
    own = node.java_properties("SCRAM-SHA-512", f"{SCRAM} username={user} password=secret")
    return [*connection, own], [*connection, node.java_properties("PLAIN", f"{PLAIN} username=admin password=admin-secret")]


def test_old_records_are_not_written_under_an_unknown_retention(one):
    name = unique("writer")
    user, _ = logins(one, name)
    one.create_topics(name)
    one.allow(acl(name, WRITE, TOPIC, name))

    def produce(age_seconds, code):
        record = {"value": "v", "timestamp_ms": int(time.time() - age_seconds) * 1000}
        return ottla("produce", name, "--input", "json", *user, stdin=json.dumps(record), code=code)

    produce(60, 0)
    assert "DescribeConfigs" in produce(86_400, 6).stderr
    one.remove_acls(name)


def test_a_share_group_with_an_unknown_option_skips_no_job(one):
    name = unique("worker")
    user, admin = logins(one, name)
    one.create_topics(name)
    one.allow(acl(name, READ, TOPIC, name), acl(name, READ, GROUP, name))
    ottla("produce", name, *admin, stdin="job\n")

    consume = ["consume", name, "-g", name, "--share", "-n", 1, *user]
    ottla(*ottla(*consume, code=6).stderr.split("`")[1].split()[1:], *user)
    assert ottla(*consume).stdout == "job\n"
    one.remove_acls(name)
