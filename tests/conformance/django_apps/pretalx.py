"""pretalx sends a mail for each reset of a password through Celery, while a node is killed. The mails go to a sink in this process."""

import threading
from contextlib import contextmanager
from email import message_from_bytes, policy
from socketserver import StreamRequestHandler, ThreadingTCPServer

from tests.conformance.django_apps.deployment import Site, install
from tests.processes import ProcessCluster

REQUIREMENT = "pretalx==2026.2.1"
SETTINGS = """
from pretalx.settings import *

CELERY_BROKER_TRANSPORT = "chronik.celery:Transport"
CACHES = {name: {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"} for name in CACHES}  # this test has no Redis
"""
RESET = """
import itertools, os, time
import django

django.setup()
from pretalx.person.domain.user import reset_password
from pretalx.person.models import User

for number in itertools.count():
    if os.path.exists("stop"):
        break
    user = User.objects.create(email=f"speaker{number}@conference.test", name=f"Speaker {number}")  # pretalx drops mails to example.org
    reset_password(user)
    print("reset", user.email, user.pw_reset_token)
    time.sleep(0.3)
"""


class _Session(StreamRequestHandler):
    """It speaks as much SMTP as Django needs."""

    def handle(self):
        self.wfile.write(b"220 sink\r\n")
        for line in self.rfile:
            command = line.strip().upper()
            if command == b"DATA":
                self.wfile.write(b"354 go on\r\n")
                self._receive()
            self.wfile.write(b"221 bye\r\n" if command == b"QUIT" else b"250 ok\r\n")

    def _receive(self):
        lines = []
        for line in self.rfile:
            if line == b".\r\n":
                mail = message_from_bytes(b"".join(lines), policy=policy.default)
                self.server.mails.append((mail["To"], mail.get_body(["plain"]).get_content()))
                return
            lines.append(line.removeprefix(b"."))


@contextmanager
def mail_sink():
    """Its attribute `mails` has the recipient and text of each."""
    with ThreadingTCPServer(("127.0.0.1", 0), _Session) as server:
        server.mails = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def check(folder):
    python = install(REQUIREMENT)
    with ProcessCluster(folder) as cluster, mail_sink() as sink, Site(python, folder / "site", cluster) as site:
        site.configure(SETTINGS)
        site.variables |= {
            "PRETALX_DATA_DIR": str(site.folder / "data"),
            "PRETALX_CELERY_BROKER": ";".join(f"chronik://{address}" for address in cluster.bootstrap.split(",")),
            "PRETALX_CELERY_BACKEND": "cache+memory://",
            "PRETALX_MAIL_HOST": "127.0.0.1",
            "PRETALX_MAIL_PORT": str(sink.server_address[1]),
            "CELERY_SKIP_CHECKS": "1",
        }
        site.run("-m", "pretalx", "migrate", "--skip-checks")

        def resets():
            return [line.split()[1:] for line in site.log("web").splitlines() if line.startswith("reset ")]

        def has_arrived(address, token):
            return any(to == address and token in text for to, text in sink.mails)

        site.start("web", "-c", RESET)
        site.wait_for_more("resets without a worker", lambda: len(resets()))
        assert not sink.mails, "mails are sent without a worker"
        site.start("worker", "-m", "celery", "-A", "pretalx.celery_app", "worker", "--concurrency", "2")
        site.wait_for_more("the first mails", lambda: len(sink.mails))
        site.kill_leader("celery.celery", lambda: len(sink.mails))
        site.finish("web")
        site.wait_until("each mail", lambda: all(has_arrived(*reset) for reset in resets()))
        assert not cluster.surprises(), cluster.surprises()
        return f"{len(resets())} resets of a password have their mail; {len(sink.mails) - len(resets())} came twice"
