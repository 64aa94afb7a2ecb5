"""`python -m tests.conformance.applications [NAME ...]`: each recipe of docs/guides/works-with.md on three nodes, of which one is killed.

Only addresses are replaced. The checks of `upsert.py` and `many_ids.py` follow. Downloads go to `~/.cache/chronik-applications`.
The exit status is 0 if none has failed.
"""

import argparse
import sys
import traceback
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import psycopg

from tests.conformance.applications import guide, many_ids, programs, upsert
from tests.conformance.applications.traffic import Flow, Tally, table_writer, topic_writer
from tests.support.processes import ProcessCluster
from tools.harness.ports import free_ports
from tools.harness.postgres import Postgres, find_programs


def run(recipe, folder):
    installed = programs.install(recipe)
    with ExitStack() as stack:
        cluster = stack.enter_context(ProcessCluster(folder))
        addresses = {"127.0.0.1:9092": cluster.bootstrap, "127.0.0.1:8083": f"127.0.0.1:{free_ports(1)[0]}"}
        if recipe.sql:
            postgres = stack.enter_context(Postgres(find_programs(), "wal_level=logical"))
            addresses['"5432"'] = f'"{postgres.port}"'
            run_sql = stack.enter_context(psycopg.connect(postgres.url(), autocommit=True)).execute
            run_sql(recipe.sql)
            flow, topic, word = Flow(table_writer(run_sql), pause_s=0.5), "shop.public.orders", "word"
        else:
            programs.create_topics(cluster)
            flow, topic, word = Flow(topic_writer(cluster.bootstrap)), "shouts", "WORD"
        tally = stack.enter_context(closing(Tally(cluster.bootstrap, topic, word)))
        flow.step()
        application = stack.enter_context(programs.running(recipe.with_texts(addresses), installed, folder / "application"))

        def wait_for(what, words):
            application.wait_until(what, lambda: tally.has(words))

        wait_for("the records from before the start", flow.written)
        with flow.flowing():
            wait_for("records before the kill", flow.written + 30)
            victim = cluster.nodes[cluster.wait_leader(topic)]
            victim.kill()
            wait_for("records while a node is down", flow.written + 30)
            victim.start()
            victim.wait_ready()
            wait_for("records after the node's return", flow.written + 30)
        wait_for("the last records", flow.written)
        assert not cluster.surprises(), cluster.surprises()
        return tally.verdict(flow.written, recipe.exactly_once)


def checks():
    """By name: the function, which takes a folder, and the programs that this machine lacks for it."""
    recipes = guide.recipes()
    found = {name: (partial(run, recipe), programs.missing_programs(recipe)) for name, recipe in recipes.items()}
    found["debezium-upsert"] = partial(upsert.with_debezium, recipes["debezium"]), programs.missing_programs(recipes["debezium"])
    found["flink-ids"] = partial(many_ids.with_flink, recipes["flink"]), programs.missing_programs(recipes["flink"])
    found["many-ids"] = many_ids.with_light_sink, []
    return found


def outcome(check, missing):
    if missing:
        return f"SKIPPED: it needs {', '.join(missing)}"
    try:
        with TemporaryDirectory() as folder:
            return f"passed: {check(Path(folder))}"
    except Exception:  # noqa: BLE001 - printed, and the other checks still run
        traceback.print_exc()
        return "FAILED"


def main():
    known = checks()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(known))
    names = parser.parse_args().names or list(known)
    if unknown := set(names) - set(known):
        parser.error(f"there is no check {', '.join(unknown)}; choose from {', '.join(known)}")
    outcomes = []
    for name in names:
        outcomes.append(outcome(*known[name]))
        print(f"{outcomes[-1]} ({name})", flush=True)
    return 1 if "FAILED" in outcomes else 0


if __name__ == "__main__":
    sys.exit(main())
