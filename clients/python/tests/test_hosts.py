"""Finalizers, interpreter shutdown, greenlets and thread pools, against a server on the loopback interface."""

import asyncio
import contextlib
import gc
import http.server
import json
import os
import queue
import subprocess
import sys
import textwrap
import threading
from pathlib import Path

import anyio.to_thread
import pytest
from fakes import Daemon

import dlm_client as dlm
from dlm_client import _runner


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        method, body = self.path.rpartition("/")[2], json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if method == "Release" and "requestId" in body:
            method = "Withdraw"
        with self.server.mutex:
            status, response = self.server.daemon.serve("a", method, body)
        content = json.dumps(response).encode()
        self.server.served.put((method, body.get("key")))
        with contextlib.suppress(OSError):
            self.wfile.write(b"HTTP/1.1 %d -\r\nContent-Length: %d\r\n\r\n%s" % (status, len(content), content))


@contextlib.contextmanager
def serving(daemon, tls=None):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        server.daemon, server.mutex, server.served = daemon, threading.Lock(), queue.SimpleQueue()
        server.url = f"dlm://127.0.0.1:{server.server_port}?timeout=1m"
        server.handle_error = lambda *_: None  # a client has exited
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture
def server():
    with serving(Daemon()) as server:
        yield server


@pytest.fixture
def client(server):
    client = dlm.Client(server.url)
    yield client
    client._close(None)


def on_thread_of(client, call):
    """Make a call on the client's thread, as the collector can. Fail instead of hanging if it does not return."""

    async def work(_):
        return call()

    done = threading.Event()
    job = client._runner.submit(work)
    job.on_done = done.set
    assert job.result or done.wait(5), "the client's thread waits for itself"
    return job.result()


def in_block(client):
    with client.lock("k"):
        yield


def in_acquired_block(client):
    with client.acquire("k"):
        yield


def with_release(client):
    lock = client.acquire("k")
    try:
        yield
    finally:
        lock.release()


def with_close(client):
    with client:
        client.acquire("k")
        yield


@pytest.mark.parametrize("stream", [in_block, in_acquired_block, with_release, with_close])
def test_collector_ends_a_generator_on_the_clients_thread(server, client, stream):
    cycle = [stream(client)]
    next(cycle[0])
    cycle.append(cycle)
    gc.disable()
    try:
        del cycle
        on_thread_of(client, gc.collect)
    finally:
        gc.enable()
    while server.served.get(timeout=10) != ("Release", "k"):
        pass
    if stream is not with_close:
        client.acquire("k", wait=0).release()


@pytest.mark.parametrize(
    "call", [lambda c: c.get("k"), lambda c: next(c.list()), lambda c: c.acquire("k"), lambda c: next(in_block(c))]
)
def test_other_calls_fail_at_once_on_the_clients_thread(client, call):
    with pytest.raises(dlm.DlmError, match="finalizer"):
        on_thread_of(client, lambda: call(client))
    client.acquire("k", wait=10).release()


def test_clients_thread_runs_no_asyncio_loop(client):
    with pytest.raises(RuntimeError, match="no running event loop"):
        on_thread_of(client, asyncio.get_running_loop)


@pytest.mark.parametrize("broken", ["start_thread", "SocketLoop", "Session"])
def test_call_fails_if_the_thread_cannot_run(client, monkeypatch, broken):
    def fail(*_):
        raise RuntimeError("no resources")

    with monkeypatch.context() as patch:
        patch.setattr(_runner, broken, fail)
        pytest.raises(RuntimeError, client.acquire, "k").match("no resources")
    client.acquire("k", wait=0).release()


def run_program(url, source, first=""):
    """Run a program that has a `client`, and return its output. It must write no error."""
    program = f"{first}\nimport dlm_client\nclient = dlm_client.Client({url!r})\n{textwrap.dedent(source)}"
    env = os.environ | {"PYTHONPATH": str(Path(dlm.__file__).parents[1])}
    result = subprocess.run([sys.executable, "-c", program], env=env, capture_output=True, text=True, timeout=30)
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


SHUTDOWNS = {
    "generator": """
        def stream():
            with client.lock("k"):
                yield
        suspended = stream()
        next(suspended)
    """,
    "finalizer": """
        class Holder:
            def __del__(self):
                self.lock.release()
                self.client.close()
        holder = Holder()
        holder.client, holder.lock = client, client.acquire("k")
    """,
    "first use in a finalizer": """
        class Holder:
            def __del__(self):
                with self.client.lock("k"):
                    assert self.client.get("k").holders
        holder = Holder()
        holder.client = client
    """,
    "release at exit": """
        import atexit
        atexit.register(client.acquire("k").release)
    """,
    "first use at exit": """
        import atexit
        atexit.register(lambda: client.acquire("k").release())
    """,
    "thread that outlives the main one": """
        import threading
        def work():
            threading.main_thread().join()
            client.acquire("k").release()
        threading.Thread(target=work).start()
    """,
}


@pytest.mark.parametrize("source", SHUTDOWNS.values(), ids=SHUTDOWNS)
def test_lock_is_released_while_the_interpreter_shuts_down(server, source):
    run_program(server.url.replace("127.0.0.1", "localhost"), source)
    assert (server.daemon.token, server.daemon.holders) == (1, {})


@pytest.mark.parametrize("imported", ["", "import dlm_client"], ids=["patched first", "imported first"])
def test_gevent(server, imported):
    source = """
        import asyncio, os, gevent

        def work(name):
            with client.lock("k"):  # a waiter that blocked the other greenlets would wait for ever
                inside.append(name)
                gevent.sleep(0.01)
                assert inside.pop() == name and not inside
        inside = []
        gevent.joinall([gevent.spawn(work, name) for name in range(3)], raise_error=True)
        assert asyncio._get_running_loop() is None  # this is what Django checks

        with client.lock("k", ttl=3) as lock:
            deadline = lock._leases[0].deadline
            while lock.held and lock._leases[0].deadline == deadline:  # renewed although no greenlet can run
                monkey.get_original("time", "sleep")(0.01)
            lock.check()

            waiter = gevent.spawn(lambda: attempt(lambda: client.acquire("k")))
            def attempt(call):
                try:
                    return call()
                except dlm_client.DlmError as error:
                    return error
            gevent.sleep(0)
            if os.fork() == 0:
                print(waiter.get(), client.acquire("own").held, flush=True)
                os._exit(0)
            os.wait()
        waiter.get().release()

        lock, released = client.acquire("k"), gevent.event.Event()
        gevent.get_hub().loop.run_callback(lambda: (lock.release(), released.set()))  # as a finalizer in the hub
        released.wait()
    """
    patch = (
        f"import warnings\nwarnings.simplefilter('ignore')\n{imported}\nfrom gevent import monkey\nmonkey.patch_all()"
    )
    output = run_program(server.url, source, patch)
    assert output == "the process forked during the call, which belongs to the parent True\n"
    assert list(server.daemon.holders) == ["own"]


GREENLETS = {
    "gevent": "import gevent as green, gevent.monkey\ngevent.monkey.patch_all()",
    "eventlet": "import warnings\nwarnings.simplefilter('ignore')\nimport eventlet as green\ngreen.monkey_patch()",
}


@pytest.mark.parametrize("patch", GREENLETS.values(), ids=GREENLETS)
def test_main_greenlet_yields_in_its_first_wait(server, patch):
    source = """
        green.spawn(client.acquire("k").release)
        client.acquire("k", wait=10).release()
    """
    run_program(server.url, source, patch)
    assert (server.daemon.token, server.daemon.holders) == (2, {})


def test_eventlets_handlers_are_used_only_by_its_thread(server):
    source = """
        import logging, sys
        handler = logging.StreamHandler(sys.stdout)
        logging.getLogger("dlm_client").addHandler(handler)

        async def warn(_):
            dlm_client._threads.warn("warned")
        with handler.lock:  # another thread that waited for this lock would never be woken
            caller = green.spawn(lambda: client._runner.submit(warn).wait())
            client.get("k")
        caller.wait()
        client.get("k")
    """
    assert run_program(server.url, source, GREENLETS["eventlet"]) == "warned\n"


AFTER_A_WARNING = {
    "call": ("job.wait()", "warned\nend\n"),
    "failed call": ("with contextlib.suppress(OSError): job.fail(OSError()) or job.wait()", "warned\nend\n"),
    "asynchronous call": ("asyncio.run(dlm_client._async._result(job))", "warned\nend\n"),
    "wait for a loss": ("lock.lost.wait(0)", "warned\nend\n"),
    "exit": ("", "end\nwarned\n"),
    "finalizer on the client's thread": ("finish(job.wait)", "end\nwarned\n"),
    "finalizer in the hub": ("green.hubs.get_hub().schedule_call_global(0, job.wait); green.sleep(0)", "end\nwarned\n"),
}


@pytest.mark.parametrize(("step", "output"), AFTER_A_WARNING.values(), ids=AFTER_A_WARNING)
def test_eventlet_logs_a_warning_although_no_caller_sleeps(server, step, output):
    source = f"""
        import asyncio, contextlib, logging, sys
        logging.getLogger("dlm_client").addHandler(logging.StreamHandler(sys.stdout))

        def finish(call):  # as when the client's thread is faster than the caller
            async def work(_):
                call()
            job = client._runner.submit(work)
            while not job.result:
                green.sleep(0.001)
            return job

        lock = client.acquire("k")
        job = finish(lambda: dlm_client._threads.warn("warned"))
        {step}
        print("end")
    """
    assert run_program(server.url, source, GREENLETS["eventlet"]) == output


def test_waiters_leave_the_holder_a_thread_of_anyios_pool(client):
    async def request():  # as FastAPI runs a synchronous dependency, and then the handler
        lock = await anyio.to_thread.run_sync(lambda: client.acquire("k", wait=30))
        await anyio.to_thread.run_sync(lock.release)

    async def main():
        limiter = anyio.to_thread.current_default_thread_limiter()
        limiter.total_tokens = 2
        await asyncio.gather(*(request() for _ in range(4)))
        return limiter.total_tokens

    assert asyncio.run(main()) == 2
