"""A proxy between a client and one node, which can be slow, drop everything, or forget its connections as a NAT does."""

import socket
import threading
import time
from contextlib import suppress


class Link:
    """Forwards to `target`, after `delay_s` in each direction. `accepted` counts the connections."""

    def __init__(self, target):
        self.delay_s = 0.0
        self.is_black_hole = False
        self.accepted = 0
        self._target = target
        self._forgotten = 0
        self._server = socket.create_server(("127.0.0.1", 0))
        self._sockets = [self._server]
        self.address = self._server.getsockname()
        threading.Thread(target=self._accept, daemon=True).start()

    def forget(self):
        """Drop the data of all present connections, without closing them."""
        self._forgotten = self.accepted

    def close(self):
        for end in self._sockets:
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            end.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                near = self._server.accept()[0]
                far = socket.create_connection(self._target)
                self._sockets += [near, far]
                self.accepted += 1
                for source, sink in ((near, far), (far, near)):
                    threading.Thread(target=self._forward, args=(source, sink, self.accepted), daemon=True).start()

    def _forward(self, source, sink, number):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                time.sleep(self.delay_s)
                if not self.is_black_hole and number > self._forgotten:
                    sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)
