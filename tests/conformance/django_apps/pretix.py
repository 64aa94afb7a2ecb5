"""pretix sells tickets: a task without `acks_late` places each order, and sends another that mails it. It is configured only by its own variables."""

from contextlib import ExitStack, contextmanager

import psycopg

from tests.conformance.django_apps.deployment import Site, install
from tests.conformance.django_apps.faults import CONCURRENCY, Application, Trial
from tests.conformance.django_apps.services import mail_sink, redis_url
from tests.support.processes import ProcessCluster
from tools.harness.postgres import Postgres, find_programs

REQUIREMENT = "pretix==2026.10.2"
SETUP = """
import os
import django

os.environ["DJANGO_SETTINGS_MODULE"] = "pretix.settings"
django.setup()
from datetime import timedelta
from django.utils.timezone import now
from django_scopes import scopes_disabled
from pretix.base.models import CartPosition, Event, Item, Organizer
"""
OPEN_SHOP = """
from pretix.base.settings import GlobalSettingsObject

GlobalSettingsObject().settings.update_check_perform = False
with scopes_disabled():
    organizer = Organizer.objects.create(name="Club", slug="club")
    event = Event.objects.create(organizer=organizer, name="Concert", slug="concert", date_from=now() + timedelta(days=9), live=True)
    event.quotas.create(name="Hall", size=None).items.add(event.items.create(name="Ticket", default_price=0))
"""
SENDER = """
from pretix.base.services.orders import perform_order

@scopes_disabled()
def order(name):
    item = Item.objects.get()
    cart = CartPosition.objects.create(event=item.event, item=item, price=0, cart_id=name, expires=now() + timedelta(hours=1))
    payment = {"id": name, "provider": "free", "max_value": None, "min_value": None, "multi_use_supported": False, "info_data": {}}
    perform_order.apply_async(args=(item.event_id, [payment], [cart.id]), kwargs={"email": f"{name}@concert.test", "locale": "en"})

def pause():
    time.sleep(1.5)
"""
WORKER = ("-m", "celery", "-A", "pretix.celery_app", "worker", f"--concurrency={CONCURRENCY}", "--loglevel=info")
PLACE_ORDER = "pretix.base.services.orders.perform_order"
COUNT_HELD = "select count(*) from pg_locks where relation = 'pretixbase_orderposition'::regclass and not granted"


def check(folder):
    python = install(REQUIREMENT)
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres(find_programs(), "fsync=off"))
        redis = stack.enter_context(redis_url(folder))
        sink = stack.enter_context(mail_sink())
        cluster = stack.enter_context(ProcessCluster(folder))
        site = stack.enter_context(Site(python, folder / "site", cluster))
        site.variables |= {
            "PRETIX_CELERY_BROKER": site.url,
            "PRETIX_CELERY_BACKEND": f"{redis}/1",
            "PRETIX_CONFIG_FILE": str(site.folder / "absent.cfg"),
            "PRETIX_PRETIX_DATADIR": str(site.folder / "data"),
            "PRETIX_DATABASE_BACKEND": "postgresql",
            "PRETIX_DATABASE_HOST": "127.0.0.1",
            "PRETIX_DATABASE_PORT": str(postgres.port),
            "PRETIX_DATABASE_NAME": "postgres",
            "PRETIX_DATABASE_USER": "postgres",
            "PRETIX_MAIL_HOST": "127.0.0.1",
            "PRETIX_MAIL_PORT": str(sink.server_address[1]),
        }
        site.run("-m", "pretix", "migrate")
        site.run("-c", SETUP + OPEN_SHOP)

        @contextmanager
        def holding():
            """Only `perform_order` writes to this table, in the transaction that makes the order. A stronger lock would also stop its mail."""
            with psycopg.connect(postgres.url()) as database:
                database.execute("lock table pretixbase_orderposition in share mode")
                yield lambda: database.execute(COUNT_HELD).fetchone()[0]

        def done():
            return [to.partition("@")[0] for to, text in sink.mails if "/order/" in text]

        return Trial(Application(site, SETUP + SENDER, WORKER, "celery.checkout", done, holding, PLACE_ORDER, acks_late=False)).run()
