"""Airflow's CeleryExecutor runs a workflow of two parallel tasks for each order, with `acks_late`. It is configured only by its own variables.

For several tasks at once, the scheduler sends from new processes, and allows each send one second. So the last check needs a quiet machine.
"""

import secrets
from contextlib import ExitStack, contextmanager

import httpx
import psycopg

from tests.conformance.django_apps.deployment import Site, install
from tests.conformance.django_apps.faults import CONCURRENCY, Application, Trial
from tests.support.processes import ProcessCluster
from tools.harness.ports import free_ports
from tools.harness.postgres import Postgres, find_programs

REQUIREMENT = "apache-airflow[celery,postgres]==3.4.1"
AIRFLOW = ("-m", "airflow")
WORKER = (*AIRFLOW, "celery", "worker", f"--concurrency={CONCURRENCY}", "--skip-serve-logs")
REFUSAL = "airflow.sdk.api.client.ServerResponseError"
WORKFLOW = """
import os, time
from datetime import timedelta
from pathlib import Path

from airflow.sdk import dag, task

@task(retries=1, retry_delay=timedelta(seconds=1))
def step(ti=None):
    home = Path(os.environ["AIRFLOW_HOME"])
    if (home / "hold").exists():
        (home / f"held-{ti.run_id}-{ti.task_id}").touch()
        time.sleep(3600)

@dag(schedule=None, is_paused_upon_creation=False)
def report():
    step()
    step()

report()
"""
SENDER = """
import httpx

api = httpx.Client(base_url=os.environ["AIRFLOW__API__BASE_URL"], timeout=300)
api.headers["Authorization"] = "Bearer " + api.get("/auth/token").json()["access_token"]
RUNS = "/api/v2/dags/report/dagRuns"

def order(name):
    api.post(RUNS, json={"dag_run_id": name, "logical_date": None}).raise_for_status()

def pause():
    time.sleep(2)
    while api.get(RUNS, params={"state": ["queued", "running"]}).json()["total_entries"] >= 3 and not os.path.exists("stop"):
        time.sleep(2)
"""


def check(folder):
    python = install(REQUIREMENT)
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres(find_programs(), "fsync=off"))
        database = stack.enter_context(psycopg.connect(postgres.url(), autocommit=True))
        cluster = stack.enter_context(ProcessCluster(folder))
        site = stack.enter_context(Site(python, folder / "site", cluster))
        _start(site, postgres)

        def held():
            return {path.name for path in site.folder.glob("held-*")}

        @contextmanager
        def holding():
            (site.folder / "hold").touch()
            yield lambda: len(held())
            (site.folder / "hold").unlink()

        def done():
            runs = dict(database.execute("select run_id, state from dag_run"))
            assert "failed" not in runs.values(), runs
            return [name for name, state in runs.items() if state == "success"]

        application = Application(site, SENDER, WORKER, "celery.default", done, holding, "execute_workload", acks_late=True, refusal=REFUSAL)
        verdict = Trial(application).run()
        retried = {f"held-{run}-{task}" for run, task in database.execute("select run_id, task_id from task_instance where try_number > 1")}
        troubles = "\n".join(line[:300] for line in site.log("scheduler").splitlines() if "Error" in line or "state failed" in line)
        assert retried == held(), f"only the killed worker's tasks may fail, but the difference is {retried ^ held()}:\n{troubles}"
        return verdict


def _start(site, postgres):
    """Start all but the worker."""
    (port,) = free_ports(1)
    api = f"http://127.0.0.1:{port}"
    site.variables |= {
        "AIRFLOW__CELERY__BROKER_URL": site.url,
        "AIRFLOW__CORE__EXECUTOR": "CeleryExecutor",
        "AIRFLOW_HOME": str(site.folder),
        "AIRFLOW__DATABASE__SQL_ALCHEMY_CONN": postgres.url().replace("postgresql", "postgresql+psycopg"),
        "AIRFLOW__API__BASE_URL": api,
        "AIRFLOW__API_AUTH__JWT_SECRET": secrets.token_hex(32),
        "AIRFLOW__CORE__SIMPLE_AUTH_MANAGER_ALL_ADMINS": "True",
        "AIRFLOW__CORE__LOAD_EXAMPLES": "False",
        "AIRFLOW__CELERY__SYNC_PARALLELISM": "2",
        "AIRFLOW__SCHEDULER__TASK_INSTANCE_HEARTBEAT_TIMEOUT": "60",  # then Airflow repeats a killed task; the default is five minutes
        "SCARF_ANALYTICS": "false",
    }
    (site.folder / "dags").mkdir()
    (site.folder / "dags/report.py").write_text(WORKFLOW)
    site.run(*AIRFLOW, "db", "migrate")
    site.start("api", *AIRFLOW, "api-server", "--host=127.0.0.1", f"--port={port}")
    site.run(*AIRFLOW, "dags", "reserialize")
    site.start("scheduler", *AIRFLOW, "scheduler", "--skip-serve-logs")

    def is_serving():
        try:
            return httpx.get(f"{api}/api/v2/version").is_success
        except httpx.TransportError:
            return False

    site.wait_until("Airflow's API", is_serving)
