"""The Debian package under a real systemd."""

import shutil

from brokers import ROOT

from platforms.debian import run

CONFIG = "/etc/ottla/server.properties"
CONSUME = "ottla consume orders -e --timeout 120s"


def wait_for_unit(machine, name, pattern):
    machine.wait_for(f"systemctl show ottla --value -p {name} | grep -x '{pattern}'")


def wait_for_journal(machine, priority, text):
    machine.wait_for(f"journalctl -u ottla -o cat -p {priority}..{priority} | grep '{text}'")


def test_the_service_serves_reloads_restarts_and_explains_its_failures(machine):
    shutil.move(run(ROOT / "deploy/deb/build").strip(), machine.root / "ottla.deb")

    with machine.booted():
        machine.run("dpkg --install /ottla.deb; systemctl enable --now ottla")
        machine.run("echo hello | ottla produce orders --timeout 120s")
        wait_for_unit(machine, "StatusText", "ready")

        machine.run(f"echo message.max.bytes=2000 >>{CONFIG}; systemctl reload ottla")
        machine.wait_for("ottla config get --broker 1 message.max.bytes | grep -w 2000")

        machine.run("systemctl kill --signal KILL ottla")
        wait_for_unit(machine, "NRestarts", "1")
        wait_for_unit(machine, "ActiveState", "active")
        assert machine.run(CONSUME) == "hello"

        # An invalid file fails the reload, and the node goes on.
        machine.run(f"cp {CONFIG} /valid; echo num.partitions=many >>{CONFIG}")
        machine.run("systemctl reload ottla", code=1)
        wait_for_journal(machine, "err", "^error: .*num.partitions")
        assert machine.run(CONSUME) == "hello"
        assert machine.run("systemctl stop ottla; systemctl show ottla --value -p Result") == "success"

        # A start with that file is not repeated.
        machine.run("systemctl start ottla", code=1)
        wait_for_unit(machine, "ActiveState", "failed")
        assert machine.run("systemctl show ottla --value -p Result -p ExecMainStatus").split() == ["exit-code", "78"]

        # Only the first start may format the directory.
        machine.run(f"cp /valid {CONFIG}; mv /var/lib/ottla /volume; systemctl start ottla", code=1)
        wait_for_journal(machine, "err", "mount its volume")
        machine.run("rmdir /var/lib/ottla; mv /volume /var/lib/ottla")

        machine.run("install -d -o ottla /srv/second")
        machine.run("echo OTTLA_LOG_DIRS=/var/lib/ottla,/srv/second >/etc/default/ottla; systemctl start --no-block ottla")
        wait_for_journal(machine, "err", "/srv/second.*ReadWritePaths")

        machine.run("dpkg --purge ottla; test -d /var/lib/ottla/orders-0; ! systemctl is-active ottla")
