"""Today's build opens the directory and the store that each release has left after kill -9."""

import json
import tarfile

import brokers
import pytest
from commands import ottla, ottla_json

from . import formats, stored


def unpacked(number, home):
    with tarfile.open(formats.archive_of(number)) as archive:
        archive.extractall(home, filter="data")
    return json.loads((home / "contents.json").read_text())


def test_the_last_release_has_an_archive():
    assert (brokers.ROOT / "ci/last-release").read_text().strip() == formats.RELEASES[max(formats.RELEASES)]


@pytest.mark.parametrize("number", formats.RELEASES)
def test_a_directory_opens_whole_and_takes_more(keep, tmp_path, number):
    expected = unpacked(number, tmp_path)
    assert len(expected["records"]["records"]) == formats.RECORDS * len(stored.CODECS)
    store = formats.store_options(tmp_path) if number >= formats.WITH_STORE else {}

    node = keep(brokers.Ottla(tmp_path, formats.options(number) | store)).start()
    assert formats.contents(node, number) == expected

    ottla(node, "produce", "records", stdin="later\n")
    node.stop()
    assert stored.values(node.start().address, "records")[-2:] == [b"19 " * 5, b"later"]


@pytest.mark.parametrize("number", [number for number in formats.RELEASES if number >= formats.WITH_STORE])
def test_a_store_is_restored_whole(keep, tmp_path, number):
    expected = unpacked(number, tmp_path)
    source = ["--from", f"file://{tmp_path}/store"]
    node = keep(brokers.Ottla(tmp_path / "restored", formats.options(number)))

    assert ottla_json(None, "backup", "verify", *source)["ok"]
    ottla(None, "restore", *source, "--data-dir", node.data)

    assert formats.contents(node.start(), number) == expected
