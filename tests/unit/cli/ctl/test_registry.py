"""kraft-ctl's connections to a schema registry."""

import ssl
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from cli.ctl.command import Session
from cli.ctl.exits import CommandError
from tests.support.certificates import make_authority, make_certificate

pytestmark = pytest.mark.area("gateway")


class NoSubjects(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"[]")


def test_https_trusts_the_authorities_of_the_system_also_without_a_key_usage(tmp_path, monkeypatch):
    authority = make_authority(tmp_path, plain=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*make_certificate(authority, "registry"))
    with HTTPServer(("127.0.0.1", 0), NoSubjects) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, args=(0.01,)).start()
        registry = Session(registry=f"https://127.0.0.1:{server.server_port}", timeout_s=60).registry()
        try:
            with pytest.raises(CommandError, match="certificate verify failed"):
                registry.ask("GET", "subjects")
            monkeypatch.setenv("SSL_CERT_FILE", str(authority))
            assert registry.ask("GET", "subjects") == []
        finally:
            server.shutdown()
