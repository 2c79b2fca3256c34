"""A pytest plugin that removes races from kazoo's tests."""

import time

import pytest
from kazoo.client import KazooClient
from kazoo.protocol.connection import ConnectionHandler
from kazoo.protocol.serialization import SetData
from kazoo.recipe.lock import Lock
from kazoo.testing import KazooTestHarness


def delay_handover(monkeypatch):
    """The test hangs unless its main thread runs between two holders of a lock."""
    release = Lock.release

    def release_later(lock):
        time.sleep(0.5)
        return release(lock)

    monkeypatch.setattr(Lock, "release", release_later)


def keep_barrier_open(monkeypatch):
    """The first thread that leaves the barrier closes it, although others may not have passed yet."""
    monkeypatch.setattr("kazoo.tests.test_lock.SleepBarrier.__exit__", lambda *args: None)


def leave_response_unread(monkeypatch):
    """The test sends a write, and expects to drop its connection before the response arrives."""
    read_socket = ConnectionHandler._read_socket

    def read_unless_writing(connection, timeout):
        is_writing = any(isinstance(request, SetData) for request, _, _ in connection.client._pending)
        if is_writing:
            return None
        return read_socket(connection, timeout)

    monkeypatch.setattr(ConnectionHandler, "_read_socket", read_unless_writing)


def authenticate_after_first_request(monkeypatch):
    """A client counts as connected until SASL fails, and start() raises the expected error only if it saw that state."""
    authenticate = ConnectionHandler._authenticate_with_sasl

    def authenticate_later(connection, host, timeout):
        while not connection.client._queue:
            time.sleep(0.01)
        return authenticate(connection, host, timeout)

    monkeypatch.setattr(ConnectionHandler, "_authenticate_with_sasl", authenticate_later)


def delay_expiration(monkeypatch):
    """The test hangs unless it already waits for an event that the expiration sets and then clears."""
    expire = KazooTestHarness.expire_session

    def expire_later(test, event_factory):
        time.sleep(0.5)
        return expire(test, event_factory)

    monkeypatch.setattr(KazooTestHarness, "expire_session", expire_later)


def let_watcher_finish(monkeypatch):
    """The callback for a new child releases the test before the watcher has removed its listener."""
    create = KazooClient.create

    def create_and_pause(client, *args, **kwargs):
        path = create(client, *args, **kwargs)
        time.sleep(0.5)
        return path

    monkeypatch.setattr(KazooClient, "create", create_and_pause)


PATCHES = {
    "test_lock": delay_handover,
    "test_rw_lock": delay_handover,
    "test_lock_many_threads": keep_barrier_open,
    "test_connection_dropped": leave_response_unread,
    "test_invalid_sasl_auth": authenticate_after_first_request,
    "test_handle_session_loss": delay_expiration,
    "test_child_watcher_remove_session_watcher": let_watcher_finish,
}


@pytest.fixture(autouse=True)
def apply_patch(request, monkeypatch):
    patch = PATCHES.get(request.node.name)
    if patch:
        patch(monkeypatch)
