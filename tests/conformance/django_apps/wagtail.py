"""The project of `wagtail start` indexes each published page, while its worker and a node are killed.

At the end, a transaction stays open while the worker is idle. A task that left before the commit would not find its page.
"""

from tests.conformance.django_apps.deployment import Site, install
from tests.support.processes import ProcessCluster

REQUIREMENT = "wagtail==8.1.1"
CHRONIK = ("-m", "chronik._command")
SETTINGS = """
from mysite.settings.dev import *

DATABASES["default"]["OPTIONS"] = {{"transaction_mode": "IMMEDIATE", "timeout": 120}}
TASKS = {{"default": {{"BACKEND": "chronik.django.Backend", "OPTIONS": {options}}}}}
"""
OPTIONS = {"concurrency": 1}
"""With SQLite, Wagtail looks for a page's entry and then inserts it, so two tasks of one page would collide. Retries would hide other faults."""
PUBLISH = """
import os, sys, time
import django

django.setup()
from django.db import transaction
from home.models import HomePage

while True:
    number = HomePage.objects.count()
    with transaction.atomic():
        page = HomePage(title=f"word{number}x", live=False)
        HomePage.objects.get(depth=2).add_child(instance=page)
        page.save_revision().publish()
        time.sleep(float(sys.argv[1]))
    print("published", number)
    if os.path.exists("stop"):
        break
    time.sleep(0.3)
"""
SEARCH = """
import django

django.setup()
from wagtail.models import Page

pages = Page.objects.live().filter(title__startswith="word")
print(sum(list(Page.objects.search(page.title)) == [page] for page in pages), "of", len(pages))
"""
INDEXED = "insert_or_update_object_task state=SUCCESSFUL"


def check(folder, outbox):
    python = install(REQUIREMENT)
    with ProcessCluster(folder) as cluster, Site(python, folder / "site", cluster) as site:
        site.run(python.with_name("wagtail"), "start", "mysite", ".")
        site.configure(SETTINGS.format(options=OPTIONS | {"outbox": "default" if outbox else None}))
        worker = (*CHRONIK, "run", "chronik.django")
        if outbox:
            site.variables["CHRONIK_OUTBOX_URL"] = "sqlite:///db.sqlite3"
            site.run(*CHRONIK, "outbox", "create")
            worker += ("--outbox",)
        site.run("manage.py", "migrate")

        def published():
            return site.log("editor").count("published ")

        def progress():
            return min(published(), site.log("worker").count(INDEXED) // 2)

        def has_failures():
            logs = site.log("worker") + site.log("editor")
            return "state=FAILED" in logs or "dead letter" in logs

        def wait_for_index():
            site.wait_until("each page in the index", lambda: has_failures() or site.run("-c", SEARCH).strip() == f"{published()} of {published()}")
            assert not has_failures(), "a task has failed"

        site.start("editor", "-c", PUBLISH, "0.3")
        site.wait_for_more("pages without a worker", published)
        assert site.run("-c", SEARCH).startswith("0 of "), "pages are indexed without a worker"
        site.start("worker", *worker)
        site.wait_for_more("the first indexed pages", progress)
        site.kill("worker")
        site.start("worker", *worker)
        site.wait_for_more("pages after the kill of the worker", progress)
        site.kill_leader("django.default", progress)
        site.finish("editor")
        wait_for_index()
        site.start("editor", "-c", PUBLISH, "3")
        site.finish("editor")
        wait_for_index()
        assert not cluster.surprises(), cluster.surprises()
        return f"all {published()} pages are found by their titles"
