"""Sockets as macOS and Windows treat them, by stand-ins for their kernels."""

import errno
import select
import socket
from unittest.mock import MagicMock

import pytest

from cli.exits import Exit, StartError, check_port
from wal import system


def bind_fails(monkeypatch, host, number):
    """Only for exactly that address."""

    def bind(_, address):
        if address[0] == host:
            raise OSError(number, "refused")

    monkeypatch.setattr(system, "LINUX", False)
    monkeypatch.setattr(socket.socket, "bind", bind)


@pytest.mark.parametrize(("ours", "theirs"), [("127.0.0.1", "0.0.0.0"), ("0.0.0.0", "127.0.0.1")])
def test_a_port_is_in_use_if_another_program_has_an_overlapping_address(monkeypatch, ours, theirs):
    bind_fails(monkeypatch, theirs, errno.EADDRINUSE)
    with pytest.raises(StartError, match="Port 9092 already in use"):
        check_port(ours, 9092, "--kafka-port")
    bind_fails(monkeypatch, theirs, errno.EACCES)
    check_port(ours, 9092, "--kafka-port")


def test_a_port_that_windows_reserves_is_explained(monkeypatch):
    bind_fails(monkeypatch, "127.0.0.1", errno.EACCES)
    monkeypatch.setattr(system, "WINDOWS", True)
    with pytest.raises(StartError, match=r"Hyper-V .* with --kafka-port, outside the ranges of: netsh") as caught:
        check_port("127.0.0.1", 9092, "--kafka-port")
    assert caught.value.code == Exit.PORT_IN_USE


def test_macos_is_asked_for_the_end_of_a_connection_but_not_for_data(monkeypatch):
    monkeypatch.delattr(select, "POLLRDHUP")
    monkeypatch.setattr(select, "poll", MagicMock())
    system.is_closed_by_peer(7)
    select.poll().register.assert_called_once_with(7, select.POLLHUP)
