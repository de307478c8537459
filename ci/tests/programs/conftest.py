import pytest

from programs.cases import write_inputs


@pytest.fixture
def folder(tmp_path):
    """The working directory of a test, with the input files."""
    work = tmp_path / "work"
    work.mkdir()
    write_inputs(work)
    return work
