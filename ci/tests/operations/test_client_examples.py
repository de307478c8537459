"""The examples of docs/clients.md, as they stand."""

import os
import re
import shutil
import subprocess
import sys

import brokers
import kafka_jars
import pytest

# ci/tests/security/test_manual.py runs the examples with TLS.
PLAIN_PART = (brokers.ROOT / "docs/clients.md").read_text().partition("\n## TLS and logins\n")[0]
EXAMPLES = dict(re.findall(r"```(\w+)\n(.*?)```", PLAIN_PART, re.DOTALL))
FILES = {"java": "Hello.java", "python": "hello.py", "go": "hello.go", "js": "hello.js", "c": "hello.c", "rust": "hello.rs"}
CLIENTS = brokers.ROOT / "ci/tests/clients"


def run(*command, **options):
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=400, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def output_of(language, file):
    if language == "java":
        return run("java", "-cp", kafka_jars.classpath("tools"), file)
    if language == "go":
        return run("go", "run", file, cwd=CLIENTS / "go")
    if language == "js":
        if not (CLIENTS / "node/node_modules/kafkajs").exists():
            run("npm", "install", "--no-package-lock", "--no-audit", cwd=CLIENTS / "node")
        return run("node", file, env={**os.environ, "NODE_PATH": str(CLIENTS / "node/node_modules")})
    if language == "c":
        run("cc", file, "-o", file.with_suffix(""), "-lrdkafka")
        return run(file.with_suffix(""))
    if language == "rust":
        shutil.copytree(brokers.ROOT / "ci/tests/operations/rust", file.parent, dirs_exist_ok=True)
        return run("cargo", "run", "--quiet", "--locked", "--target-dir", brokers.TARGET / "ci/hello", cwd=file.parent)
    return run(sys.executable, file)


@pytest.mark.parametrize("language", FILES)
def test_an_example_writes_and_reads(new_broker, tmp_path, language):
    broker = new_broker({"group.initial.rebalance.delay.ms": 0}).start()
    file = tmp_path / FILES[language]
    file.write_text(EXAMPLES[language].replace("localhost:9092", broker.address))
    assert output_of(language, file).splitlines()[-1:] == ["hello"]
