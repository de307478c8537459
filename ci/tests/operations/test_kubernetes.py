"""The Helm chart and the plain manifests. No Kubernetes runs here: their pods are processes."""

import json
import re
import subprocess
import tomllib

import brokers
import helm
import pytest
import yaml
from clusters import wait_until
from commands import get
from pods import Pods, address, of_kind

PAGE = (brokers.ROOT / "docs/kubernetes.md").read_text()
NO_ANSWER = 5


def blocks(language):
    return "".join(re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL))


@pytest.fixture
def new_pods(tmp_path):
    made = []

    def make(objects):
        made.append(Pods(tmp_path, objects))
        return made[-1]

    yield make
    for pods in made:
        pods.kill()


def ottla(pods, line, **options):
    return pods.execute(0, "ottla", *line.split(), **options)


def isr_sizes(pods):
    return {len(json.loads(line)["isr"]) for line in ottla(pods, "topic describe orders --json").splitlines()}


def plain_manifests(replicas):
    text = (brokers.ROOT / "deploy/kubernetes.yaml").read_text()
    return list(yaml.safe_load_all(text.replace("replicas: 3", f"replicas: {replicas}")))


@pytest.mark.parametrize("source", ["chart", "manifests"])
def test_four_pods_start_cold_and_survive_an_update(new_pods, source):
    pods = new_pods(helm.render({"brokers": 4}) if source == "chart" else plain_manifests(4))
    pods.start(0)
    wait_until(lambda: pods.probe(0, "livenessProbe") == 200)
    assert pods.probe(0) == 503

    pods.start(1, 2, 3)
    pods.wait_until_ready(*pods.indexes)
    ottla(pods, "topic create orders -p 4")
    ottla(pods, "produce orders", stdin="hello\n")

    for index in reversed(pods.indexes):
        pods.stop(index)
        pods.start(index)
        pods.wait_until_ready(index)

    pods.kill()
    pods.start(*pods.indexes)
    pods.wait_until_ready(*pods.indexes)
    assert ottla(pods, "consume orders -c 1") == "hello\n"
    wait_until(lambda: isr_sizes(pods) == {3})


def test_a_restarted_pod_is_not_ready_before_it_has_caught_up(new_pods):
    pods = new_pods(helm.render({}))
    pods.start(*pods.indexes)
    pods.wait_until_ready(*pods.indexes)
    ottla(pods, "topic create orders -p 1 -c follower.replication.throttled.replicas=*")
    ottla(pods, "config set --broker 2 follower.replication.throttled.rate=1")
    pods.stop(2)
    ottla(pods, "produce orders", stdin=("x" * 500_000 + "\n") * 40)

    pods.start(2)
    wait_until(lambda: get(f"http://{address(2)}:8092/readyz")[0] == 200)
    assert "not in the ISR of 1 partition" in get(f"http://{address(2)}:8092/readyz/caught-up")[1]
    assert [pods.probe(index) for index in pods.indexes] == [200, 200, 503]

    ottla(pods, "config unset --broker 2 follower.replication.throttled.rate")
    pods.wait_until_ready(2)
    wait_until(lambda: isr_sizes(pods) == {3})


@pytest.mark.parametrize("source", ["chart", "manifests"])
def test_the_hook_gives_up_only_if_dns_works_and_lacks_the_service(new_pods, source):
    pods = new_pods(helm.render({}) if source == "chart" else plain_manifests(3))
    pods.write_files(0)
    *shell, script = pods.container["lifecycle"]["preStop"]["exec"]["command"]

    def run_hook(known_names, wait, code):
        (pods.home(0) / "hosts").write_text(f"{address(0)} localhost {known_names}\n")
        pods.execute(0, *shell, re.sub(r"--wait=\S+", f"--wait={wait} --timeout=1s", script), code=code)

    run_hook("kubernetes.default.svc", "1h", code=0)
    run_hook("kubernetes.default.svc ottla-nodes.shop.svc", "5s", code=NO_ANSWER)
    run_hook("", "5s", code=NO_ANSWER)


def test_the_values_of_the_manual_make_a_secure_cluster_with_racks_and_outside_clients(new_pods, tmp_path):
    subprocess.run(["bash", "-ec", blocks("sh")], cwd=tmp_path, check=True, capture_output=True)
    password = 'a,b"c$d=]'
    pods = new_pods(helm.render(yaml.safe_load(blocks("yaml")) | {"brokers": 4}))
    pods.secrets["ottla-tls"] = {name: (tmp_path / name).read_text() for name in ("tls.crt", "tls.key", "ca.crt")}
    pods.secrets["ottla-admin"] = {"password": password}

    pods.start(1)
    assert pods.processes[1].wait(60) == 78 and "add worker-1 to racks.byNode" in pods.log(1)
    pods.zones = {1: "zone-b", 2: "zone-c", 3: "zone-a"}
    pods.start(*pods.indexes)
    pods.wait_until_ready(*pods.indexes)

    def client(server, user, secret):
        file = tmp_path / f"{user}.conf"
        login = f"sasl.mechanism=SCRAM-SHA-512\nsasl.username={user}\nsasl.password={secret}\n"
        file.write_text(f"security.protocol=SASL_SSL\nssl.ca.location={tmp_path}/ca.crt\n{login}")
        return f"-b {server} --command-config {file}"

    outsider = client("kafka-3.example.com:9095", "admin", password)
    ottla(pods, "cluster health --wait=60s")
    ottla(pods, f"produce orders {outsider}", stdin="hello\n")
    described = ottla(pods, f"cluster describe {outsider}")
    for index, zone in enumerate("abca"):
        assert re.search(rf"kafka-{index}.example.com:9095 .*zone-{zone}", described), described

    inside = "ottla.shop.svc:9092"
    assert ottla(pods, f"consume orders -c 1 {client(inside, 'admin', password)}") == "hello\n"
    ottla(pods, f"topic list {client(inside, 'admin', 'wrong')}", code=6)
    ottla(pods, "user add shop --password-stdin", stdin="secret")
    ottla(pods, f"topic create denied {client(inside, 'shop', 'secret')}", code=6)

    def over_https(path, *login):
        url = f"https://ottla-0.ottla-nodes.shop.svc:8092{path}"
        return pods.execute(0, "curl", "-sS", "--cacert", f"{tmp_path}/ca.crt", "-w", "%{http_code}", *login, url)

    account = pods.secrets["ottla-metrics"]
    scrape = over_https("/metrics", "--user", f"{account['username']}:{account['password']}")
    assert "ottla_ready 1" in scrape and scrape.endswith("200")
    assert over_https("/metrics").endswith("401") and over_https("/api/topics").endswith("401")
    ottla(pods, f"consume orders -c 1 {client(inside, 'metrics', account['password'])}", code=6)
    pods.stop(3)


def test_one_broker_advertises_its_node_port_and_takes_options_as_yaml_has_them(new_pods):
    config = {"log.retention.ms": 604800001, "num": {"partitions": 2}, "log.cleanup.policy": ["compact", "delete"], "auto.create.topics.enable": False}
    external = {"enabled": True, "type": "NodePort", "firstNodePort": 9095, "allowPlaintext": True}
    pods = new_pods(helm.render({"brokers": 1, "controllers": 1, "config": config, "external": external}))
    pods.start(0)
    pods.wait_until_ready(0)

    assert f"{address(0)}:9095" in ottla(pods, f"cluster describe -b {address(0)}:9095")
    expected = {"log.retention.ms": "604800001", "num.partitions": "2", "log.cleanup.policy": "compact,delete", "auto.create.topics.enable": "false"}
    for key, value in expected.items():
        assert json.loads(ottla(pods, f"config get --broker 0 {key} --json"))["value"] == value
    ottla(pods, "topic create orders")
    pods.stop(0)


def test_the_registry_answers_to_the_name_of_the_service_and_to_those_of_config(new_pods):
    config = {"console.hosts": "kafka-0.example.com"}
    pods = new_pods(helm.render({"brokers": 1, "controllers": 1, "config": config, "schemaRegistry": {"enabled": True}}))
    pods.start(0)
    pods.wait_until_ready(0)

    assert {"name": "registry", "port": 8081} in of_kind(pods.objects, "Service")["ottla"]["spec"]["ports"]
    for host in ("ottla.shop.svc", "kafka-0.example.com"):
        assert "AVRO" in pods.execute(0, "curl", "-sS", f"http://{host}:8081/schemas/types")


def test_the_chart_has_the_version_of_the_source():
    version = tomllib.loads((brokers.ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    chart = yaml.safe_load((helm.CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == version


def test_large_numbers_stay_exact_in_quotes_in_lists_and_in_flags():
    config = {"quoted": str(2**63 - 1), "plain": 2**53 - 1, "listed": [604800000, "a"]}
    rendered = helm.run({"config": config}, "template", "ottla", f"--set=config.flag={2**63 - 1}").stdout
    assert {f"quoted={2**63 - 1}", f"plain={2**53 - 1}", "listed=604800000,a", f"flag={2**63 - 1}"} <= set(rendered.split())


def test_more_brokers_get_services_and_restart_no_pod_but_an_option_does():
    def template(objects):
        return of_kind(objects, "StatefulSet")["ottla"]["spec"]["template"]

    values = {"external": {"enabled": True, "type": "NodePort", "allowPlaintext": True}, "racks": {"enabled": True}}
    three = helm.render(values)
    thirty = helm.render(values | {"brokers": 30, "racks": {"enabled": True, "byNode": {"worker-29": "zone-a"}}})
    assert template(thirty) == template(three) != template(helm.render(values | {"config": {"num.partitions": 2}}))

    last = of_kind(thirty, "Service")["ottla-29-external"]["spec"]
    assert last["selector"] == {"statefulset.kubernetes.io/pod-name": "ottla-29"}
    assert last["publishNotReadyAddresses"] and last["ports"][0]["nodePort"] == 31119


@pytest.mark.parametrize(
    ("values", "cause"),
    [
        ({"clusterId": ""}, "random-uuid"),
        ({"replicas": 4}, "replicas"),
        ({"brokers": 2}, "controllers=1"),
        ({"controllers": 2}, "controllers"),
        ({"config": {"LOG_DIRS": "/tmp"}}, "the chart sets LOG_DIRS"),
        ({"config": {"num.partitions=3": ""}}, "name: value"),
        ({"config": {"num.partitions": 1, "num": {"partitions": 2}}}, "twice"),
        ({"config": {"log.flush.interval.messages": 2**63 - 1}}, "in quotes"),
        ({"config": {"log": {"retention.bytes": 2**53 + 1}}}, "in quotes"),
        ({"config": {"numbers": [1, -(2**63)]}}, "in quotes"),
        ({"security": {"enabled": True}}, "tlsSecret"),
        ({"security": {"tlsSecret": "tls"}}, "security.enabled"),
        ({"security": {"metricsSecret": "metrics"}}, "security.enabled"),
        ({"external": {"enabled": True, "host": "kafka-{id}"}}, "allowPlaintext"),
        ({"external": {"enabled": True, "host": "kafka", "allowPlaintext": True}}, "external.host"),
        ({"external": {"host": "kafka:9092"}}, "host"),
    ],
)
def test_a_mistake_in_the_values_is_named(values, cause):
    done = helm.run(values, "template", "ottla")
    assert done.returncode == 1 and cause in done.stderr, done.stderr
