"""The registry agrees with protoc on generated schemas, as text and as descriptors."""

import uuid

import pytest

from .protobuf_oracle import IMPORT_NAME, IMPORT_TEXT, Registered, compare


class Rest:
    def __init__(self, registry):
        self.registry = registry
        subject = f"marks-{uuid.uuid4()}"
        status, answer = self.post(subject, IMPORT_TEXT, [])
        assert status == 200, answer
        self.references = [{"name": IMPORT_NAME, "subject": subject, "version": 1}]

    def post(self, subject, schema, references):
        body = {"schemaType": "PROTOBUF", "schema": schema, "references": references}
        return self.registry.call("POST", f"/subjects/{subject}/versions", body)

    def register(self, schema):
        status, answer = self.post(f"protobuf-{uuid.uuid4()}", schema, self.references)
        if status != 200:
            assert answer["error_code"] == 42201, answer
            return answer["message"]
        path = f"/schemas/ids/{answer['id']}"
        return Registered(served=self.read(path), serialized=self.read(f"{path}?format=serialized"))

    def read(self, path):
        status, answer = self.registry.call("GET", path)
        assert status == 200, answer
        return answer["schema"]


@pytest.mark.parametrize("first_seed", [0, 20, 40])
def test_the_registry_agrees_with_protoc(protoc, registry, tmp_path, first_seed):
    backend = Rest(registry)
    verdicts = {compare(seed, backend, tmp_path) for seed in range(first_seed, first_seed + 20)}
    assert verdicts == {True, False}, "the seeds give both valid and invalid schemas"
