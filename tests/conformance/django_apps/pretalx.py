"""pretalx sends a mail for each reset of a password, in a task without `acks_late`. It is configured only by its own variables."""

from contextlib import ExitStack, contextmanager

from tests.conformance.django_apps.deployment import Site, install
from tests.conformance.django_apps.faults import CONCURRENCY, Application, Trial
from tests.conformance.django_apps.services import mail_sink, redis_url
from tests.support.processes import ProcessCluster
from tools.harness.postgres import Postgres, find_programs

REQUIREMENT = "pretalx[postgres]==2026.2.1"
SETUP = """
import os
import django

os.environ["DJANGO_SETTINGS_MODULE"] = "pretalx.settings"
django.setup()
"""
NO_UPDATE_CHECK = """
from pretalx.common.models.settings import GlobalSettings

GlobalSettings().settings.update_check_enabled = False
"""
SENDER = """
from pretalx.person.domain.user import reset_password
from pretalx.person.models import User

def order(name):
    reset_password(User.objects.create(email=f"{name}@conference.test", name=name))  # pretalx drops mails to example.org

def pause():
    time.sleep(0.5)
"""
WORKER = ("-m", "celery", "-A", "pretalx.celery_app", "worker", f"--concurrency={CONCURRENCY}", "--loglevel=info")


def check(folder):
    python = install(REQUIREMENT)
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres(find_programs(), "fsync=off"))
        redis = stack.enter_context(redis_url(folder))
        sink = stack.enter_context(mail_sink())
        cluster = stack.enter_context(ProcessCluster(folder))
        site = stack.enter_context(Site(python, folder / "site", cluster))
        site.variables |= {
            "PRETALX_CELERY_BROKER": site.url,
            "PRETALX_CELERY_BACKEND": f"{redis}/1",
            "PRETALX_REDIS": f"{redis}/0",
            "PRETALX_DATA_DIR": str(site.folder / "data"),
            "PRETALX_DB_TYPE": "postgresql",
            "PRETALX_DB_HOST": "127.0.0.1",
            "PRETALX_DB_PORT": str(postgres.port),
            "PRETALX_DB_NAME": "postgres",
            "PRETALX_DB_USER": "postgres",
            "PRETALX_MAIL_HOST": "127.0.0.1",
            "PRETALX_MAIL_PORT": str(sink.server_address[1]),
            "CELERY_SKIP_CHECKS": "1",  # they want the built files of the web pages
        }
        site.run("-m", "pretalx", "migrate", "--skip-checks")
        site.run("-c", SETUP + NO_UPDATE_CHECK)

        @contextmanager
        def holding():
            sink.is_open.clear()
            yield lambda: len(sink.held)
            sink.is_open.set()

        def done():
            return [to.partition("@")[0] for to, text in sink.mails if "/reset/" in text]

        application = Application(site, SETUP + SENDER, WORKER, "celery.celery", done, holding, "pretalx.mail.send_transient", acks_late=False)
        return Trial(application).run()
