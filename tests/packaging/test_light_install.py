"""The light build, installed from a git URL outside the checkout: what works with four packages, and what says which extra it needs."""

import json
import os
import re
import signal
import subprocess
import sys
import uuid
from contextlib import contextmanager

import pytest
from confluent_kafka import Producer
from uv import find_uv_bin

from chronik._base.place import POD_VARIABLE
from chronik._packages import CHECKOUT
from chronik.testing import Schema
from tests.packaging.build import PINNED, clean_environment
from tests.support.processes import wait_until
from tools.harness.ports import free_base

pytestmark = [pytest.mark.slow, pytest.mark.cluster, pytest.mark.timeout(900)]  # they install from the package index
FOUR = {"chronik", "cramjam", "crc32c", "msgspec"}
UV_PINNED = dict.fromkeys(("UV_CONSTRAINT", "UV_BUILD_CONSTRAINT"), PINNED["PIP_CONSTRAINT"])
(SHOP,) = re.findall(r"```python\n(# shop.py\n.*?)```", (CHECKOUT / "README.md").read_text(), re.DOTALL)
FIELDS = ("customer", "drink")
AVRO = Schema.avro({"type": "record", "name": "Order", "fields": [{"name": name, "type": "string"} for name in FIELDS]})
PROTOBUF = Schema.protobuf('syntax = "proto3"; message Order { string customer = 1; string drink = 2; }', "protobuf-value")
JSON_SCHEMA = Schema.json({"type": "object", "properties": {name: {"type": "string"} for name in FIELDS}})
COPY_AND_COUNT = """
import sys, chronik

for topic in sys.argv[1:]:
    chronik.write_topic(topic, chronik.sql(f"select customer, drink from {topic}"))
    print(chronik.sql(f"select drink, count(*) from {topic} group by 1").fetchall())
"""
TESTS = """
from shop import Order, bill, orders

def test_without_a_broker():
    assert Order("ada", "tea").drink == "tea"

def test_with_a_broker(kafka, capsys):
    orders.send(Order("ada", "tea"))
    kafka.run(bill)
    assert "billing" in capsys.readouterr().out
"""


class Project:
    """A user's folder with the README's program and an empty virtual environment. Its commands find nothing of the checkout's environment but uv."""

    def __init__(self, folder, cache):
        self.folder = folder
        folder.mkdir(exist_ok=True)
        (folder / "shop.py").write_text(SHOP)
        (folder / "test_shop.py").write_text(TESTS)
        (folder / "uv").symlink_to(find_uv_bin())
        self.variables = clean_environment(
            **PINNED,
            **UV_PINNED,
            PATH=os.pathsep.join([str(folder / ".venv/bin"), str(folder), os.defpath]),
            UV_CACHE_DIR=str(cache),
            PIP_NO_COMPILE="0",  # pip reads this as --no-compile
            PYTHONUNBUFFERED="1",
            CHRONIKCTL_CONFIG=str(folder / "contexts.json"),
        )
        self.variables.pop(POD_VARIABLE, None)
        self.run("uv", "venv", "--python", sys.executable)

    def run(self, *command, code=0, **variables):
        done = subprocess.run(command, cwd=self.folder, env=self.variables | variables, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    @contextmanager
    def started(self, *command, **variables):
        """Yields a function that waits for a text, and returns the output so far. The command must stop cleanly."""
        log = self.folder / f"{uuid.uuid4()}.log"

        def wait_for(text):
            wait_until(text, lambda: text in log.read_text() or process.poll() is not None)
            assert text in log.read_text()
            return log.read_text()

        with log.open("w") as file, subprocess.Popen(command, cwd=self.folder, env=self.variables | variables, stdout=file, stderr=file) as process:
            try:
                yield wait_for
            finally:
                process.terminate()
                print(log.read_text())
        assert process.returncode == 0

    def packages(self):
        return {path.name.partition("-")[0] for path in self.folder.glob(".venv/lib/*/site-packages/*.dist-info")}

    def follow_advice(self, output):
        self.run("sh", "-c", re.search(r"To install it, run: (.*)", output)[1])


@pytest.fixture(scope="module")
def url(repository):
    return f"git+{repository.as_uri()}#subdirectory=client"


@pytest.fixture(scope="module")
def cache(tmp_path_factory):
    return tmp_path_factory.mktemp("cache")


@pytest.fixture
def project(tmp_path, cache):
    return Project(tmp_path, cache)


@pytest.fixture(scope="module")
def light(tmp_path_factory, cache, url):
    """No test installs anything more into it."""
    project = Project(tmp_path_factory.mktemp("light"), cache)
    project.run("uv", "pip", "install", f"chronik @ {url}")
    return project


def test_uv_installs_four_packages(light):
    assert light.packages() == FOUR
    assert "lag" in light.run("chronik", "--help")
    assert list(light.folder.glob(".venv/lib/*/site-packages/chronik/_program/gateway/console/static/index.html"))


def test_pip_installs_four_packages_and_its_advice_adds_the_server(project, url):
    project.run("uv", "pip", "install", "pip")
    project.run("pip", "install", f"chronik @ {url}")
    assert project.packages() == FOUR | {"pip"}
    project.follow_advice(project.run("chronik", "version", code=2))
    assert "Kafka protocol" in project.run("chronik", "version")
    project.run("pip", "check")


def test_pytest_runs_and_the_advice_of_the_fixture_adds_the_server(project, url):
    project.run("uv", "pip", "install", f"chronik @ {url}", "pytest")
    output = project.run("pytest", code=1)
    assert "1 passed, 1 error" in output and "pytest_plugin.py" not in output
    project.follow_advice(output)
    assert "2 passed" in project.run("pytest")


def test_a_project_of_uv_has_the_server_only_in_its_development_group(project, url):
    project.run("uv", "init", "--bare", "--name", "shop")
    project.run("uv", "add", f"chronik @ {url}")
    project.run("uv", "add", "--dev", f"chronik[server] @ {url}", "pytest")
    assert "2 passed" in project.run("uv", "run", "pytest")
    project.run("uv", "sync", "--no-dev")
    assert project.packages() == FOUR


@pytest.mark.parametrize(
    ("line", "extra", "code"),
    [
        ("chronik dev --help", "server", 2),
        ("chronik context list", "server", 2),
        ("chronik-server version", "server", 2),
        ("kraft-ctl context list", "server", 2),
        ("chronik run chronik.celery", "celery", 2),
        ("chronik run chronik.taskiq", "taskiq", 2),
        ("chronik outbox create postgresql:///shop?host={folder}", "outbox", 1),
    ],
)
def test_a_command_names_its_extra_in_one_line(light, line, extra, code):
    (message,) = light.run(*line.format(folder=light.folder).split(), code=code).splitlines()
    assert message.startswith("error: ") and f"chronik[{extra}]. To install it, run: uv pip install" in message


@pytest.mark.parametrize(
    ("call", "extra"),
    [
        ("chronik.sql('select 1')", "sql"),
        ("chronik.read_topic('orders')", "sql"),
        ("chronik.write_topic('orders', [])", "sql"),
        ("import datetime; chronik.every(datetime.timedelta(hours=1)); chronik.every('0 3 * * *')", "schedules"),
        ("import chronik.testing; chronik.testing.Cluster().start()", "server"),
        ("from chronik._kafka.security.key_stores import read_store; read_store('shop.py', '', True)", "server"),
    ],
)
def test_a_function_names_its_extra(light, shared_kafka, call, extra):
    output = light.run("python", "-c", f"import chronik; from chronik import *; {call}", code=1, **addresses(shared_kafka))
    assert f"chronik[{extra}]. To install it" in output.splitlines()[-1]
    assert "No module named" not in output


def test_the_advice_to_compile_names_the_full_build(light, project, repository):
    program = "from chronik._packages import HERE, how_to_compile; print(how_to_compile(HERE))"
    assert re.search(r"@[0-9a-f]{40}`$", light.run("python", "-c", program))
    project.run("git", "clone", repository, "clone")
    assert "cannot be compiled" in project.run("uv", "pip", "install", "clone/client", code=1, CHRONIK_COMPILED="1")
    project.run("uv", "pip", "install", "clone/client")
    assert project.run("python", "-c", program).endswith("/clone`\n")


def test_it_reads_each_compression_of_another_client(light, shared_kafka):
    codecs = ["gzip", "snappy", "lz4", "zstd"]
    shared_kafka.create_topic("light-compressed")
    for codec in codecs:
        producer = Producer({"bootstrap.servers": shared_kafka.bootstrap_servers, "compression.type": codec})
        producer.produce("light-compressed", codec * 100_000, partition=0)
        assert producer.flush() == 0
    program = "import chronik\nfor record in chronik.Topic('light-compressed', str).read(): print(record.value)"
    output = light.run("python", "-c", program, **addresses(shared_kafka))
    assert output.split() == [codec * 100_000 for codec in codecs]


def addresses(kafka):
    """Under both names of each variable, so that nothing reaches a cluster on the default ports."""
    servers = dict.fromkeys(("CHRONIK_URL", "CHRONIKCTL_BOOTSTRAP_SERVERS"), kafka.celery_url())
    return servers | dict.fromkeys(("CHRONIK_REGISTRY_URL", "CHRONIKCTL_REGISTRY"), kafka.schema_registry_url)


def test_it_handles_avro_and_keeps_protobuf_until_its_advice_is_followed(project, url, kafka):
    project.run("uv", "pip", "install", f"chronik @ {url}")
    assert project.packages() == FOUR
    kafka.produce("orders", {"customer": "ada", "drink": "tea"}, schema=AVRO)
    with project.started("chronik", "run", "shop", **addresses(kafka)) as worker:
        worker("drink='tea'")
        kafka.produce("orders", {"customer": "ada", "drink": "milk"}, schema=PROTOBUF)
        output = worker("chronik[protobuf]")
    assert "Traceback" not in output
    project.follow_advice(output)
    with project.started("chronik", "run", "shop", **addresses(kafka)) as worker:
        worker("drink='milk'")


def test_the_advice_of_sql_is_enough_for_each_format(project, url, kafka):
    project.run("uv", "pip", "install", f"chronik @ {url}")
    schemas = {"avro": AVRO, "protobuf": PROTOBUF, "json": JSON_SCHEMA}
    for topic, schema in schemas.items():
        kafka.produce(topic, {"customer": "ada", "drink": "tea"}, schema=schema)
    command = ["python", "-c", COPY_AND_COUNT, *schemas]
    project.follow_advice(project.run(*command, code=1, **addresses(kafka)))
    assert project.run(*command, **addresses(kafka)).splitlines() == ["[('tea', 2)]"] * 3


@pytest.mark.area("jobs")
@pytest.mark.chronik(tls=True, users={"ada": "secret"})
def test_it_logs_in_over_tls_and_relays_an_outbox(light, kafka):
    program = "import sqlite3, shop\nwith sqlite3.connect('outbox.db') as db: shop.orders.send(shop.Order('ada', 'tea'), using=db)"
    (light.folder / "outbox.db").touch()
    light.run("chronik", "outbox", "create", "sqlite:///outbox.db")
    light.run("python", "-c", program, CHRONIK_URL=kafka.celery_url())
    with light.started("chronik", "run", "shop", "--reload", "--outbox", "sqlite:///outbox.db", CHRONIK_URL=kafka.celery_url()) as worker:
        worker("billing Order(customer='ada', drink='tea')")


def test_the_readmes_example_runs_through_the_kill_of_a_node(light, project, url):
    project.run("uv", "pip", "install", f"chronik[server] @ {url}")
    base = free_base([10 * node + offset for node in range(3) for offset in (0, 1, 5, 6, 7)])
    servers = ",".join(f"127.0.0.1:{base + 10 * node}" for node in range(3))
    admins = ",".join(f"127.0.0.1:{base + 10 * node + 5}" for node in range(3))
    cluster = {"CHRONIK_URL": f"chronik://{servers}"}
    with project.started("chronik", "dev", "--kafka-port", str(base), "--admin-port", str(base + 5)) as dev:
        assert "chronik topic create greetings" in dev("chronik status")
        light.run("python", "shop.py", **cluster)
        with light.started("chronik", "run", "shop", **cluster) as worker:
            worker("billing Order(customer='ada', drink='espresso')")
            (partition,) = json.loads(project.run("chronik", "-a", admins, "partitions", "--topic", "orders", "--format", "json"))
            pids = re.findall(r"pid (\d+)", dev("chronik status"))
            os.kill(int(pids[partition["leader"] - 1]), signal.SIGKILL)
            light.run("python", "-c", "from shop import *\nfor n in range(20): orders.send(Order('ada', str(n)), key='ada')", **cluster)
            billed = re.findall(r"drink='(\d+)'", worker("drink='19'"))
        assert list(dict.fromkeys(billed)) == [str(number) for number in range(20)]
        wait_until("the next sample of the lag", lambda: "billing" in project.run("chronik", "-a", admins, "lag"))
        assert "SIGKILL" in dev("chronik start --config")
