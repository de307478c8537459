"""The pages in Chromium, as a person uses them."""

import json
import os
import random
import re
import subprocess
import tempfile
import threading
import time
import urllib.parse
import uuid
from pathlib import Path

import batches
import brokers
import pytest
from clusters import Cluster, ask, wait_until
from confluent_kafka import Consumer, Producer
from console_api import HTTP, Api, url_of
from playwright.sync_api import expect
from secure import READ, TOPIC, WRITE, acl

from .conftest import (
    CURRENCY,
    HOSTILE,
    OPTIONS,
    fill_queue,
    hang,
    new_topic,
    order,
    order_schema,
    ottla,
    register_orders,
    restore,
    with_store,
)

WEB = brokers.ROOT / "src/server/console/web"
AXE = WEB / "node_modules/axe-core/axe.min.js"


def visit(page, node, view):
    page.goto(f"{url_of(node)}/#/{view}")


def press(page, name):
    """The button of the open dialog, or else of the page."""
    dialog = page.locator("dialog[open]")
    (dialog if dialog.count() else page).get_by_role("button", name=name, exact=True).first.click()


def fill(page, **fields):
    dialog = page.locator("dialog")
    for label, value in fields.items():
        (dialog if dialog.count() else page).get_by_label(re.compile(f"^{label.replace('_', ' ')}(,|$)")).fill(value)


def audit(page, name):
    """No violation in either theme, on a wide screen or a narrow one, and nothing sticks out."""
    if not AXE.exists():
        subprocess.run(["npm", "ci", "--no-audit", "--no-fund"], cwd=WEB, check=True)
    page.evaluate(AXE.read_text())
    for scheme, width in (("dark", 390), ("dark", 1280), ("light", 1280)):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 800})
        if directory := os.environ.get("SCREENSHOTS"):
            page.screenshot(path=Path(directory) / f"{name}-{scheme}-{width}.png", caret="initial")
        violations = page.evaluate("axe.run({preload: false}).then(it => it.violations)")
        assert [(it["id"], it["nodes"][0]["html"], it["nodes"][0]["failureSummary"]) for it in violations] == [], name
        assert page.evaluate("document.documentElement.scrollWidth") <= width, name


@pytest.fixture(scope="module")
def shop(cluster):
    for name, partitions in (("orders", 6), ("payments", 3), ("inventory", 12)):
        new_topic(cluster, "-p", partitions, "-r", 3, name=name)
    restore(cluster, "orders", map(order, range(3000)))
    for group, count in (("billing", 2400), (HOSTILE, 10)):
        ottla(cluster, "consume", "orders", "-g", group, "-c", count)
    return cluster


def test_every_page_is_accessible_in_both_themes_and_on_a_narrow_screen(page, shop):
    hang(shop, "payments")
    member, is_done = Consumer({"bootstrap.servers": shop.address, "group.id": "shipping", "client.id": "worker"}), threading.Event()
    member.subscribe(["inventory"])
    wait_until(lambda: member.poll(0.05) is None and member.assignment())

    def load():
        while not is_done.wait(0.3):
            restore(shop, "inventory", map(order, range(100 + int(time.time() * 7) % 11 * 40)))

    threading.Thread(target=load, daemon=True).start()
    try:
        for name, view, text in (
            ("topics", "topics", "inventory"),
            ("records", "topic?name=orders&filter=value.total+>+450+%26%26+value.country+==+'DE'&columns=value.total,headers.source", "100 found"),
            ("record", "topic?name=orders&record=0:7", '"country": '),
            ("counts", "topic?name=orders&count_by=value.country", "1,200"),
            ("partitions", "topic?name=orders&tab=partitions", "End offset"),
            ("options", "topic?name=orders&tab=options", "cleanup.policy"),
            ("consumers", "topic?name=orders&tab=consumers", "billing"),
            ("broker", "broker?name=1&filter=retention", "log.retention.ms"),
            ("groups", "groups", "onerror"),
            ("group", "group?name=billing", re.compile(r"[1-9]\d min")),
            ("members", "group?name=shipping&tab=members", "worker"),
            ("brokers", "brokers", "No replica is moving"),
            ("transactions", "transactions", "ottla txn abort --hanging=payments:0 --offset 0"),
            ("acls-off", "security?tab=acls", "ACLs are off"),
            ("missing", "topic?name=absent", "no such topic"),
            ("overview", "", "peak"),
        ):
            visit(page, shop.nodes[2], view)
            expect(page.get_by_role("main")).to_contain_text(text)
            audit(page, name)
    finally:
        is_done.set()
        member.close()
    page.get_by_label("Theme").select_option("dark")
    page.reload()
    expect(page.locator("body")).to_have_css("background-color", "rgb(16, 20, 22)")


def test_a_phone_shows_the_value_of_a_record_and_the_lag_of_a_partition(page, shop):
    page.set_viewport_size({"width": 390, "height": 800})
    for view, title in (("topic?name=orders", "Value"), ("group?name=billing", "Lag")):
        visit(page, shop.nodes[1], view)
        cell = page.locator(f'td[data-title="{title}"]').first
        expect(cell).to_contain_text(re.compile(r"\d"))

        box = cell.bounding_box()
        assert box["x"] >= 0 and box["x"] + box["width"] <= 390, view


def test_queues_tiers_and_the_backup_have_accessible_pages(page, keep, tmp_path):
    node = keep(brokers.Ottla(tempfile.mkdtemp(), with_store(tmp_path))).start()
    fill_queue(node)
    ottla(node, "topic", "create", "archive", "-c", "remote.storage.enable=true")
    ottla(node, "backup", "now")

    for name, view, text in (
        ("queues", "queues", "workers"),
        ("letters", "queue?name=workers&tab=dead+letters", "jobs-0 at 1"),
        ("tiers", "tiers", "archive"),
        ("backup", "backup", "All partitions"),
    ):
        visit(page, node, view)
        expect(page.get_by_role("main")).to_contain_text(text)
        audit(page, name)


def test_the_printed_redrive_names_its_topics_and_works(page, keep, tmp_path):
    node = keep(brokers.Ottla(tempfile.mkdtemp(), with_store(tmp_path))).start()
    fill_queue(node)
    visit(page, node, "queue?name=workers&tab=dead+letters")
    expect(page.get_by_role("main")).to_contain_text("jobs-0 at 1")

    _, *arguments = page.locator("code", has_text="redrive").inner_text().split()
    assert arguments == ["queue", "redrive", "workers", "--to=jobs"]
    assert json.loads(ottla(node, *arguments, "--json"))["sent"] == 2


def test_clients_are_shown_with_their_trouble_and_their_ids_stay_text(page, keep):
    node = keep(brokers.Ottla(tempfile.mkdtemp(), OPTIONS)).start()
    ottla(node, "topic", "create", "orders", "unused", "-c", "max.message.bytes=1000")
    ottla(node, "produce", "orders", "-X", "client.id=checkout", stdin=b"small\n")
    ottla(node, "consume", "orders", "-X", "client.id=billing", "-g", "invoices", "-c", 1)
    producer = Producer({"bootstrap.servers": node.address, "client.id": HOSTILE})
    producer.produce("orders", b"x" * 2000)
    assert producer.flush(60) == 0

    visit(page, node, "")
    page.get_by_role("link", name="Clients").click()
    refused = page.get_by_role("row", name="onerror")
    expect(refused).to_contain_text("\\u202e\\u001b")
    expect(refused).to_contain_text("Produce on Topic orders-0: MESSAGE_TOO_LARGE")
    expect(page.get_by_role("row", name="billing")).to_contain_text("Group invoices")
    expect(page.get_by_role("main")).to_contain_text("Broker 1 remembers all clients since the start")
    audit(page, "clients")

    page.get_by_role("row", name="checkout").get_by_role("link", name="orders").click()
    page.get_by_role("navigation", name="Sections").get_by_role("link", name="Clients").click()
    expect(page.get_by_role("row", name=re.compile("checkout|billing|onerror"))).to_have_count(3)

    visit(page, node, "topic?name=unused&tab=clients")
    expect(page.get_by_role("main")).to_contain_text("No client writes or reads this topic")


def test_a_subject_shows_its_versions_and_changes_and_checks_a_new_schema(page, cluster, tmp_path):
    main = page.get_by_role("main")
    register_orders(cluster, "invoices/eu-value")
    visit(page, cluster.nodes[2], "schemas")
    expect(main).to_contain_text("invoices/eu-value")
    audit(page, "schemas")

    page.get_by_role("link", name="invoices/eu-value").click()
    expect(main).to_contain_text(re.compile("FormatAVRO.*BACKWARD.*currency", re.DOTALL))
    audit(page, "schema")
    page.get_by_label("Version", exact=True).select_option("1")
    expect(page.locator("pre")).not_to_contain_text("currency")

    page.get_by_role("link", name="Changes").click()
    expect(page.locator("ins", has_text="currency")).to_be_visible()
    expect(page.locator("del", has_text="currency")).to_have_count(0)
    audit(page, "schema-changes")

    page.get_by_role("link", name="Check").click()
    fill(page, New_schema=order_schema({"name": "coupon", "type": "string"}))
    press(page, "Check")
    expect(page.get_by_role("alert")).to_contain_text(re.compile("Not compatible.*coupon"))
    audit(page, "schema-check")

    file = tmp_path / "order.avsc"
    file.write_text(order_schema(CURRENCY))
    page.get_by_label("File").set_input_files(file)
    expect(page.get_by_label("New schema")).to_have_value(file.read_text())
    press(page, "Check")
    expect(main).to_contain_text("The schema would be accepted")
    expect(page.get_by_role("alert")).to_have_count(0)


def test_json_is_produced_as_avro_and_shown_decoded(page, cluster):
    main = page.get_by_role("main")
    topic = new_topic(cluster)
    _, schema_id = register_orders(cluster, f"{topic}-value")
    visit(page, cluster.nodes[1], f"topic?name={topic}")
    press(page, "Produce")
    expect(page.get_by_role("dialog")).to_be_visible()
    fill(page, Value='{"item": "kettle", "total": 9007199254740993}', Encode_JSON_by_the_subject=f"{topic}-value")
    audit(page, "produce-by-schema")
    press(page, "Send")
    expect(page.get_by_role("cell", name=re.compile("kettle.*9007199254740993.*EUR"))).to_be_visible()

    page.get_by_role("link", name="0", exact=True).click()
    expect(page.get_by_role("dialog")).to_contain_text(f"Avro schema {schema_id}")
    audit(page, "decoded-record")
    page.get_by_role("link", name="9007199254740993").click()
    expect(page.get_by_label("Filter", exact=True)).to_have_value("value.total == 9007199254740993")
    expect(main).to_contain_text("Done1 found")

    press(page, "More")
    page.get_by_label("Do not decode").check()
    press(page, "Search")
    expect(main).to_contain_text("Done0 found")


def test_records_are_paged_back_sorted_by_a_field_copied_produced_again_and_deleted(page, shop):
    topic = new_topic(shop)
    main = page.get_by_role("main")
    restore(shop, topic, ({**order(number), "key": {"base64": "/wA="}, "headers": [[" a=b", None]]} for number in range(150)))
    visit(page, shop.nodes[1], f"topic?name={topic}")
    press(page, "Older records")
    expect(main).to_contain_text("Done150 found")

    page.get_by_role("link", name="149", exact=True).click()
    page.get_by_role("button", name="Fold value.items", exact=True).click()
    expect(page.get_by_role("dialog")).not_to_contain_text("sku")
    page.context.grant_permissions(["clipboard-read"])
    press(page, "Copy the value")
    assert page.evaluate("navigator.clipboard.readText()") == order(149)["value"]

    press(page, "Produce again")
    press(page, "Send")
    expect(main).to_contain_text("at offset 150")
    original, copy = Api(shop.nodes[1]).search(topic=topic, start_at=149)
    assert all(original[part] == copy[part] for part in ("key", "value", "headers"))

    page.get_by_role("link", name='"id"').click()
    page.get_by_role("button", name="value.id").click()
    expect(page.get_by_role("row").nth(1)).to_contain_text('"id": 51,')

    press(page, "Delete records")
    page.get_by_label("Before").select_option("An offset")
    fill(page, Offset="140")
    press(page, "Preview")
    page.get_by_label("Type the topic's name").fill(topic)
    press(page, "Delete up to 140 records")
    expect(main).to_contain_text("Done11 found")


def test_the_list_shows_each_match_and_uses_the_width_of_the_window(page, cluster):
    def record(key="", note="", header="", padding=3000):
        value = {"id": str(uuid.uuid4()), "padding": "x" * padding, "note": note}
        return {"key": f"{uuid.uuid4()}{key}", "value": json.dumps(value), "headers": [["by", header]]}

    def search(text):
        visit(page, cluster.nodes[1], f"topic?name={topic}&from=start&filter={urllib.parse.quote(text)}")

    topic = new_topic(cluster)
    name = "Müller (<b>)"
    restore(cluster, topic, [record(note=name), record(key="-" * 99 + name), record(header=name), record(note=name, padding=20_000)])
    marks = page.locator("mark")

    search('"MÜLLER (<b>)"')
    expect(marks).to_have_text([name] * 3)
    for mark in marks.all():
        expect(mark).to_be_in_viewport(ratio=0.99)
    expect(page.get_by_role("row").last).to_contain_text("Open it to see the match")
    audit(page, "matches")

    search('text.contains("ller")')
    expect(marks).to_have_text(["ller"])
    search('value.note.startsWith("M") && key != "value.id"')
    expect(page.get_by_role("columnheader", name="value.")).to_have_text(["value.note"])
    expect(page.get_by_role("cell", name=name)).to_be_in_viewport()

    page.set_viewport_size({"width": 2400, "height": 800})
    assert page.get_by_role("table").bounding_box()["width"] > 2300


@pytest.mark.parametrize(
    ("zone", "winter", "summer"),
    [("UTC", "12:00:00.000 UTC", "12:00:00.000 UTC"), ("America/St_Johns", "08:30:00.000 -03:30", "09:30:00.000 -02:30")],
)
def test_each_time_names_its_zone(browser, cluster, zone, winter, summer):
    topic = new_topic(cluster, "-c", "retention.ms=-1")
    restore(cluster, topic, [{"value": "noon", "timestamp_ms": ms} for ms in (1735732800000, 1751371200000)])

    with browser.new_context(timezone_id=zone) as context:
        page = context.new_page()
        visit(page, cluster.nodes[1], f"topic?name={topic}&from=start")
        expect(page.locator("td:first-child")).to_have_text([f"2025-01-01 {winter}", f"2025-07-01 {summer}"])


def test_any_value_that_a_record_shows_finds_it(page, shop):
    draw = random.Random(int(os.environ.get("CI_SEED", "1")))

    def text():
        return "".join(draw.choices("aZ09 _-.,=<('\"\\/\n\t\x1b\x7füЖ日😀\u202e\u2028", k=draw.randrange(1, 6)))

    def scalar():
        return draw.choice([text(), text(), draw.uniform(-180, 180), draw.random() * 10.0 ** draw.randint(-30, 30), draw.randint(-(2**65), 2**65), None, True])

    def record(number):
        value = json.dumps({text(): scalar(), "in": [scalar(), {text(): scalar()}], "for": scalar()}, ensure_ascii=number % 2 == 0)
        key = [text(), json.dumps([scalar()]), json.dumps({text(): scalar()}), {"base64": "/wAiXA=="}][number % 4]
        return {"key": key, "value": [value, "\0\0\0\0\7" + value, text()][number % 3], "headers": [["twice", text()], ["twice", text()], [text(), text()]]}

    topic = new_topic(shop)
    api = Api(shop.nodes[1])
    restore(shop, topic, map(record, range(12)))
    for offset in range(12):
        visit(page, shop.nodes[1], f"topic?name={topic}&record=0:{offset}")
        expect(page.get_by_role("dialog", name=f"offset {offset}")).to_contain_text("twice")
        links = page.locator("a.find").evaluate_all("all => all.map(link => link.hash)")
        assert len(links) >= 6

        for link in links:
            [copied] = urllib.parse.parse_qs(link)["filter"]
            assert offset in [found["offset"] for found in api.search(topic=topic, filter=copied, decode=True)], copied


def test_the_first_minutes_by_keyboard_alone(page, keep):
    node = keep(brokers.Ottla(tempfile.mkdtemp(), HTTP)).start()
    visit(page, node, "")
    expect(page.get_by_role("main")).to_contain_text("Healthy")

    def reach(name):
        for _ in range(40):
            page.keyboard.press("Tab")
            if page.evaluate("document.activeElement.textContent") == name:
                return page.keyboard.press("Enter")
        raise AssertionError(f"the keyboard does not reach {name}")

    reach("Topics")
    expect(page.get_by_role("main")).to_contain_text("No topics yet")
    reach("New topic")
    expect(page.get_by_label("Name")).to_be_focused()
    audit(page, "new-topic")
    page.keyboard.type("greetings\n")
    expect(page.get_by_role("main")).to_contain_text("No records here yet")
    reach("Produce")
    expect(page.get_by_label("Key", exact=True)).to_be_focused()
    for text in ("me", "0", '{"big": 12345678901234567890}'):
        page.keyboard.type(text)
        page.keyboard.press("Tab")
    reach("Send")
    expect(page.get_by_role("cell", name="12345678901234567890")).to_be_visible()
    reach("0")
    expect(page.locator("pre").last).to_have_text('{\n  "big": 12345678901234567890\n}')
    page.keyboard.press("Escape")
    expect(page).to_have_url(re.compile("name=greetings$"))


def test_a_mirror_is_marked(page, shop):
    ottla(shop, "topic", "create", "copied", "-c", "mirror.source=old-cluster/AAAAAAAAAAAAAAAAAAAAAg")
    visit(page, shop.nodes[1], "topic?name=copied")
    expect(page.locator(".facts")).to_contain_text("Mirror of clusterold-cluster Read-only")
    ottla(shop, "topic", "delete", "copied", "--yes")


def test_a_topic_is_configured_tailed_and_deleted_and_records_stay_text(page, shop):
    visit(page, shop.nodes[1], "topics")
    press(page, "New topic")
    fill(page, Name="tailed", Partitions="3", Options="retention.ms=soon\nmax.message.bytes=11MiB")
    press(page, "Create")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("soon")
    fill(page, Options="max.message.bytes=11MiB")
    press(page, "Create")
    page.get_by_role("link", name="Options").click()
    page.get_by_role("row", name=re.compile("^retention.ms")).get_by_role("button").click()
    fill(page, Value="2d")
    press(page, "Save")
    press(page, "Change it")
    expect(page.get_by_role("row", name=re.compile("^retention.ms"))).to_contain_text("172800000")
    page.get_by_role("link", name="Records").click()
    page.get_by_label("Live tail").check()
    press(page, "Search")
    expect(page.get_by_role("main")).to_contain_text("Waiting for records")
    restore(shop, "tailed", [{"key": HOSTILE, "value": HOSTILE, "headers": [[HOSTILE, HOSTILE]]}, {"key": {"base64": "/wA="}, "value": "[" * 10_000_000}])
    expect(page.get_by_role("cell", name=re.compile(r"onerror.*\\u202e\\u001b"))).to_have_count(2)
    page.get_by_role("row", name=r'b"\xff\x00"').get_by_role("link").click()
    expect(page.get_by_role("dialog")).to_contain_text(re.compile("000000  ff 00.*the first 256 KiB of 9.5 MiB"))
    with page.expect_download() as download:
        page.get_by_role("link", name="Download it whole").click()
    assert len(json.loads(Path(download.value.path()).read_text())["value"]) == 10_000_000
    press(page, "Close")
    press(page, "Delete")
    fill(page, Type_its_name="tailed")
    press(page, "Delete the topic")
    page.get_by_label("Filter topics").fill("tail")
    expect(page.get_by_role("main")).to_contain_text("Nothing matches “tail”")


def test_a_search_pauses_is_cancelled_and_explains_a_mistake(page, shop):
    visit(page, shop.nodes[3], "topic?name=orders&from=start")
    expect(page.get_by_role("main")).to_contain_text(re.compile("Paused.*200 found"))
    press(page, "Continue")
    expect(page.get_by_role("main")).to_contain_text(re.compile("Paused.*400 found"))
    fill(page, Filter="value.total >")
    press(page, "Search")
    expect(page.get_by_role("alert")).to_be_visible()
    page.go_back()
    expect(page.get_by_label("Filter", exact=True)).to_have_value("")
    topic = new_topic(shop)
    ottla(shop, "produce", topic, stdin=(json.dumps(list(range(200))).encode() + b"\n") * 5000)
    visit(page, shop.nodes[3], f"topic?name={topic}&filter=value.exists(a, value.exists(b, b < 0))")
    expect(page.get_by_role("progressbar")).not_to_have_attribute("value", "0")
    press(page, "Stop")
    expect(page.get_by_role("main")).to_contain_text("Paused")
    requests = []
    page.on("request", lambda it: requests.append(it.url))
    with page.expect_response("**/api/session"):
        pass
    assert not any("search" in it for it in requests)


def test_offsets_are_reset_after_a_preview(page, shop):
    visit(page, shop.nodes[1], "groups")
    page.get_by_role("link", name="onerror").click()
    expect(page.get_by_role("main")).to_contain_text(re.compile("Lag in records[1-9]"))
    press(page, "Reset offsets")
    page.get_by_label("To", exact=True).select_option("The end")
    press(page, "Preview")
    expect(page.get_by_role("dialog")).to_contain_text("Lag after")
    audit(page, "reset")
    page.get_by_role("button", name=re.compile(r"Reset \d partition")).click()
    expect(page.get_by_role("main")).to_contain_text("Lag in records0")


def test_pages_follow_a_killed_node_and_reconnect_to_their_own(page, keep):
    cluster = keep(Cluster(tempfile.mkdtemp(), ["ottla"] * 3, options={**OPTIONS, "min.insync.replicas": 2})).start()
    own, port = cluster.nodes[1], brokers.free_port()
    own.stop()
    with open(own.directory / "server.properties", "a") as file:
        file.write(f"http.listener=127.0.0.1:{port}\n")
    cluster.start()
    new_topic(cluster, "-p", 3, "-r", 3, name="orders")
    main, tail = page.get_by_role("main"), page.context.new_page()
    visit(tail, own, "topic?name=orders&follow=on")
    expect(tail.get_by_role("main")).to_contain_text("Waiting for records")
    visit(page, own, "")
    expect(main).to_contain_text("Healthy")
    cluster.nodes[3].kill()
    expect(main).to_contain_text("Broker 3 is down. 3 partitions with a replica out of sync")
    audit(page, "sick")
    restore(cluster, "orders", map(order, range(30)))
    expect(tail.get_by_role("main")).to_contain_text("30 found")
    cluster.nodes[2].kill()
    expect(page.get_by_role("alert").first).to_contain_text("reaches no leader of the quorum")
    own.kill()
    expect(page.get_by_role("alert").first).to_contain_text("Reconnecting")
    cluster.start()
    expect(main).to_contain_text("Healthy")
    expect(page.get_by_role("alert")).to_have_count(0)
    restore(cluster, "orders", map(order, range(30)))
    expect(tail.get_by_role("main")).to_contain_text("60 found")


def test_the_overview_is_red_and_says_that_writes_fail_when_all_disks_are_full(page, keep):
    """The disk is a tmpfs that only the node sees."""
    node = keep(brokers.Ottla(tempfile.mkdtemp(), HTTP))
    node.data.mkdir()
    mount = 'mount -t tmpfs -o size=8m tmpfs "$0" && exec "$@"'
    node.launcher = ("unshare", "--map-root-user", "--mount", "sh", "-c", mount, str(node.data))
    ottla(node.start(), "topic", "create", "large")
    visit(page, node, "")
    expect(page.get_by_role("main")).to_contain_text("Healthy")

    data = [{"name": "large", "partition_data": [{"index": 0, "records": batches.batch([b"x" * 200_000])}]}]
    for _ in range(45):
        ask(node, "Produce", 9, {"acks": 1, "timeout_ms": 9000, "topic_data": data})
    expect(page.locator(".alert.bad")).to_contain_text("Writes fail, because all disks are full")


def test_an_administrator_logs_in_and_manages_access(page, secured):
    secured.allow(acl("bob", READ, TOPIC, "orders-", resource_pattern_type=4))
    visit(page, secured.nodes[1], "security")
    fill(page, User="admin", Password="wrong")
    press(page, "Log in")
    expect(page.get_by_role("alert")).to_contain_text("refused")
    audit(page, "login")
    fill(page, Password="admin-secret")
    press(page, "Log in")
    for tab, button, fields, submit, row in (
        ("Users", "Add a user, or change a password", {"User": "shop", "Password": "p"}, "Save", "shop"),
        ("ACLs", "New ACL", {"Principal": f"User:{HOSTILE}", "Name": "orders"}, "Add", "onerror"),
        ("Quotas", "Set a quota", {"User": "*", "Value": "1048576"}, "Save", "every user"),
    ):
        page.get_by_role("link", name=tab).click()
        press(page, button)
        expect(page.get_by_role("dialog")).to_be_visible()
        fill(page, **fields)
        press(page, submit)
        expect(page.get_by_role("row", name=row)).to_be_visible()
        audit(page, tab.lower())
        page.get_by_role("row", name=row).get_by_role("button").click()
        expect(page.get_by_role("dialog")).to_be_visible()
        press(page, "Delete")
        expect(page.get_by_role("row", name=row)).to_have_count(0)
    press(page, "Log out")
    expect(page.get_by_role("heading", name="Log in")).to_be_visible()


def test_a_user_is_offered_only_the_changes_that_the_acls_allow(page, secured):
    secured.allow(acl("bob", WRITE, TOPIC, "invoices"))
    visit(page, secured.nodes[1], "topic?name=invoices")
    fill(page, User="bob", Password="bob-secret")
    press(page, "Log in")

    expect(page.get_by_role("button", name="Produce")).to_be_visible()
    expect(page.get_by_role("button", name=re.compile("Delete|Add partitions"))).to_have_count(0)


def test_a_read_only_console_offers_no_change(page, keep):
    node = keep(brokers.Ottla(tempfile.mkdtemp(), {**HTTP, "console.read.only": "true"})).start()
    ottla(node, "topic", "create", *(f"t{it:02}" for it in range(60)))
    visit(page, node, "topics")
    press(page, "Name")
    expect(page.get_by_role("columnheader").first).to_have_attribute("aria-sort", "ascending")
    press(page, "Name")
    expect(page.get_by_role("row").nth(1)).to_contain_text("t59")
    page.get_by_role("link", name="Next").click()
    page.get_by_role("link", name="t00").click()
    expect(page.get_by_role("main")).to_contain_text("No records here yet")
    expect(page.get_by_role("main").get_by_role("button")).to_have_text(["More", "Search"])
