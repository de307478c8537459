"""An operator's year by the commands of docs/production.md, which begins on the last release.

An application writes and reads all the time. No step may lose a record, log an error, raise a false
alert or leave a directory behind.
"""

import contextlib
import json
import re
import ssl
import threading
from pathlib import Path

import binaries
import pytest
import writers
import yaml
from brokers import ROOT
from clusters import wait_until
from confluent_kafka import Consumer, TopicPartition
from quiet_life import (
    SETTLE_SECONDS_MAX,
    AlertWatch,
    check_no_error_lines,
    check_no_leftover_directories,
    wait_until_none,
)

from .machines import PAGE, Site

UPGRADE_PAGE = (ROOT / "docs/upgrade.md").read_text()
# The other partitions of the topic stay idle.
PARTITIONS = range(3)
# These options only make the year shorter.
SITE_OPTIONS = """
offsets.topic.num.partitions=5
log.segment.delete.delay.ms=1000
group.initial.rebalance.delay.ms=0
"""


class Shop:
    """The application of the page: a producer for each busy partition, and a member of a group."""

    def __init__(self, site):
        self.site = site
        self.login = dict(line.split("=", 1) for line in (site.directory / "shop.conf").read_text().splitlines())
        self.address = self.login["bootstrap.servers"]
        self.writers = []
        self.consumed = {partition: {} for partition in PARTITIONS}

    def start(self):
        config = self.login | {"reconnect.backoff.max.ms": 5000, "log_level": 0}
        self.consumer = Consumer(config | {"group.id": "billing", "auto.offset.reset": "earliest", "auto.commit.interval.ms": 3000, "fetch.wait.max.ms": 2000})
        self.consumer.subscribe(["orders"])
        self.stopping = threading.Event()
        self.reader = threading.Thread(target=self.consume, daemon=True)

        name = f"writer{len(self.writers)}"
        self.running = [writers.Writer(self, "orders", name, partition, 1, reconnect_backoff_max_ms=5000, **self.login) for partition in PARTITIONS]
        self.writers += self.running
        for thread in (self.reader, *self.running):
            thread.start()

    def consume(self):
        # The thread waits outside of the client, which lets in only one caller at a time.
        while not self.stopping.wait(0.2):
            for record in self.consumer.consume(1000, 0):
                if not record.error():
                    self.consumed[record.partition()][record.offset()] = record.value()

    def take_new_password(self):
        path = self.site.directory / "shop.conf"
        self.login["sasl.password"] = (self.site.directory / "shop.password").read_text().strip()
        path.write_text("".join(f"{key}={value}\n" for key, value in self.login.items()))

        for client in (self.consumer, *(writer.producer for writer in self.running)):
            client.set_sasl_credentials("shop", self.login["sasl.password"])

    def sent(self):
        return [sum(writer.sent for writer in self.writers if writer.partition == partition) for partition in PARTITIONS]

    def committed(self):
        return [place.offset for place in self.consumer.committed([TopicPartition("orders", partition) for partition in PARTITIONS], SETTLE_SECONDS_MAX)]

    def check_progress(self):
        """A record that is sent from now on reaches the consumer, in each partition."""
        sent = self.sent()
        settle(lambda: [f"orders-{partition}" for partition in PARTITIONS if len(self.consumed[partition]) <= sent[partition]], "the application stalls")

    def finish(self):
        for writer in self.running:
            writer.finish()
        wait_until(lambda: self.committed() == self.sent(), SETTLE_SECONDS_MAX)
        self.close()

        writers.check(self, "orders", self.writers, **self.login, **{"group.id": "billing"})
        for writer in self.writers:
            assert writer.acknowledged.items() <= self.consumed[writer.partition].items()

    def close(self):
        for writer in self.running:
            writer.stopping.set()
        self.stopping.set()
        self.reader.join()
        self.consumer.close()


class Year:
    """The steps, each with what the page leaves to a person and with what must hold after it."""

    def __init__(self, site, cleanup):
        self.site = site
        self.cleanup = cleanup
        self.nodes = [1, 2, 3]
        [self.job] = yaml.safe_load(re.search(r"```yaml\n(.*?)```", PAGE, re.DOTALL)[1])["scrape_configs"]

    def machines(self):
        return [self.site.machines[node] for node in self.nodes]

    def urls(self):
        [port] = {target.split(":")[1] for target in self.job["static_configs"][0]["targets"]}
        return [f"{self.job['scheme']}://{machine.host}:{port}" for machine in self.machines()]

    def replicas(self):
        return {f"{row['topic']}-{row['partition']}": row["replicas"] for row in self.site.rows("topic describe --internal")}

    def await_exit_code(self, code, line, login="security/admin.properties"):
        """Each node learns of a change at its own time."""

        def others():
            results = [self.site.try_ottla(f"{line} -b {machine.host}", login) for machine in self.machines()]
            return [done.stdout + done.stderr for done in results if done.returncode != code]

        settle(others, f"`{line}` does not exit with {code}")

    def await_health(self):
        def problems():
            done = self.site.try_ottla("cluster health")
            is_whole = done.returncode == 0 and f"{len(self.nodes)} of {len(self.nodes)} brokers" in done.stdout
            return [] if is_whole else [done.stdout + done.stderr]

        settle(problems, "the cluster is not healthy")

    def check_quiet(self):
        self.shop.check_progress()
        self.alerts.check_no_false_alerts()
        self.await_health()

        # The logs of the nodes that have left count, too.
        used = {node: machine for node, machine in self.site.machines.items() if machine.log.exists()}
        check_no_error_lines(machine.log for machine in used.values())
        check_no_leftover_directories({node: [used[node].data] for node in self.nodes}, self.replicas())

    def set_up(self):
        (self.site.directory / "site.properties").write_text(SITE_OPTIONS.lstrip())
        self.site.download(binaries.RELEASED)
        self.site.follow("Set up three nodes")

        # The first health check may pass before the third node has registered.
        self.await_health()
        self.site.run("The account for Prometheus", re.search(r"```sh\n(.*?)```", UPGRADE_PAGE, re.DOTALL)[1])

        files = self.site.directory / "security"
        tls = self.job["tls_config"]
        login = self.job["basic_auth"]
        access = {
            "tls_config": {"ca_file": str(files / tls["ca_file"])},
            "basic_auth": login | {"password_file": str(files / login["password_file"])},
        }
        self.alerts = AlertWatch(self.site.directory / "prometheus", self.urls(), access)
        self.cleanup.callback(self.alerts.stop)

        self.site.follow("Add an application")
        self.await_exit_code(0, "topic describe orders", "shop.conf")
        assert "no ACL allows it" in self.site.try_ottla("acl check --user shop --operation delete --topic orders").stdout

        self.shop = Shop(self.site)
        self.shop.start()
        self.cleanup.callback(self.shop.close)

    def upgrade(self):
        # Some editors save a file without its last newline.
        edited = self.site.directory / "security/node1/server.properties"
        edited.write_text(edited.read_text().rstrip())

        self.site.download(binaries.OTTLA)
        self.site.follow("Upgrade, or change an option")
        assert SITE_OPTIONS in (self.site.machines[1].directory / "etc/ottla/server.properties").read_text()
        assert all(Path(f"/proc/{machine.pid()}/exe").samefile(binaries.OTTLA) for machine in self.machines())

    def grow(self):
        self.site.follow("Grow to five nodes")
        self.nodes = [1, 2, 3, 4, 5]
        self.alerts.watch(self.urls())

        files = [(machine.directory / "etc/ottla/server.properties").read_text() for machine in self.machines()]
        assert len({re.search("controller.quorum.voters=.*", text)[0] for text in files}) == 1

    def balance(self):
        self.site.follow("Balance the partitions")
        assert {node for nodes in self.replicas().values() for node in nodes} == set(self.nodes)

    def change_passwords(self):
        (self.site.directory / "old.conf").write_text((self.site.directory / "shop.conf").read_text())
        self.site.follow("Change a password")
        self.shop.take_new_password()
        self.await_exit_code(6, "topic list", "old.conf")

        (self.site.directory / "security/admin.password").unlink()
        (self.site.directory / "security/admin.properties").rename(self.site.directory / "old.conf")
        self.site.follow("Reset the password of the administrator")
        self.await_exit_code(6, "topic list", "old.conf")

    def renew(self):
        self.site.follow("Renew the certificates")

        def outdated():
            files = {self.site.machines[node].host: (self.site.directory / f"security/node{node}/node.pem").read_text() for node in self.nodes}
            return [f"{host}:{port}" for host, text in files.items() for port in (9092, 8092) if ssl.get_server_certificate((host, port)) not in text]

        settle(outdated, "old certificates are shown")

    def replace_disk(self):
        self.site.follow("Replace a disk")
        self.site.machines[2].replace_disk()
        self.shop.check_progress()
        self.site.follow("Replace a disk")

    def replace_machine(self):
        dead = self.site.machines[3]
        dead.kill()
        dead.erase()
        self.alerts.wait_for(f'count(ALERTS{{alertname="OttlaNodeDown",instance="{dead.host}:8092"}})', 1, seconds=SETTLE_SECONDS_MAX)
        self.shop.check_progress()
        self.site.follow("Replace a dead machine")

    def shrink(self):
        self.nodes = [1, 2, 3]
        self.alerts.watch(self.urls())
        self.site.follow("Shrink to three nodes")

        def active():
            views = [self.site.rows(f"cluster describe -b {machine.host}")[0] for machine in self.machines()]
            return [str(row) for view in views for row in view["brokers"] if row["broker"] not in self.nodes and row["state"] != "fenced"]

        settle(active, "stopped brokers are not fenced")
        self.site.follow("Shrink to three nodes")

    def restore(self):
        """The last thing that happens before the restore is a mistake."""
        self.shop.finish()
        wait_until(self.make_point, SETTLE_SECONDS_MAX)
        self.site.rows("topic delete orders --yes")

        variables = self.site.variables
        assert re.search(rf"^ *{variables['POINT']} .*complete", self.site.follow("Restore the cluster"), re.MULTILINE)
        self.site.follow("Restore the cluster")
        for machine in self.machines():
            machine.replace_disk()

        variables["OLD_STORE"] = variables["STORE"]
        variables["STORE"] += "-restored"
        self.site.follow("Restore the cluster")
        self.await_exit_code(0, "group lag billing")
        committed = {row["partition"]: row["committed"] for row in self.site.rows("group lag billing")}
        assert [committed[partition] for partition in PARTITIONS] == self.shop.sent()

        self.shop.start()
        self.site.follow("Restore the cluster")

    def make_point(self):
        """On a busy machine a point can be partial, and the command then fails."""
        done = self.site.try_ottla("backup now --json")
        if done.returncode == 0:
            self.site.variables["POINT"] = str(json.loads(done.stdout)["point"])
        return done.returncode == 0


def settle(findings, complaint):
    wait_until_none(findings, complaint, SETTLE_SECONDS_MAX)


@pytest.fixture
def year(tmp_path):
    with contextlib.ExitStack() as cleanup:
        yield Year(cleanup.enter_context(contextlib.closing(Site(tmp_path))), cleanup)


def test_a_year_by_the_manual_loses_nothing_and_alarms_nobody(year):
    for step in (
        year.set_up,
        year.upgrade,
        year.grow,
        year.balance,
        year.change_passwords,
        year.renew,
        year.replace_disk,
        year.replace_machine,
        year.shrink,
        year.restore,
    ):
        step()
        year.check_quiet()

    year.shop.finish()
    assert not any(year.site.unused_blocks.values()), "the page has commands that no step runs"

    # The checklist names this command.
    topics = year.site.try_ottla(f"kafka-topics --bootstrap-server {year.shop.address} --describe").stdout
    assert {"orders", "__consumer_offsets"} <= set(re.findall(r"Topic: (\S+).*ReplicationFactor: 3.*min.insync.replicas=2", topics))
