"""The client in real servers, against the daemon at DLM_TEST_BACKEND. TestPythonServers in tests/clients runs this."""

import contextlib
import http.client
import importlib
import json
import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import dlm_client as dlm

URL = os.environ["DLM_TEST_BACKEND"]
CALLS = 24
PATIENCE = 60


@contextlib.contextmanager
def running(directory, command, descriptors=()):
    """Run a server. It must stop on SIGTERM, and log no exception."""
    path = os.pathsep.join([str(Path(dlm.__file__).parents[1]), str(Path(__file__).parent)])
    env = os.environ | {"DLM_BACKEND": URL, "PYTHONPATH": path, "HOME": str(directory)}
    with (directory / "log").open("w") as log:
        arguments = [sys.executable, "-m", *command.split()]
        server = subprocess.Popen(arguments, cwd=directory, env=env, stdout=log, stderr=log, pass_fds=descriptors)
    try:
        yield
    finally:
        server.terminate()
        try:
            server.wait(PATIENCE)
        finally:
            server.kill()
            print(output := (directory / "log").read_text())
    assert "Traceback" not in output


@contextlib.contextmanager
def serving(directory, command):
    """Run a web server on the descriptor that replaces {} in the command. Yield a function that requests a path."""

    @contextlib.contextmanager
    def request(path):
        with contextlib.closing(http.client.HTTPConnection(*listener.getsockname(), timeout=PATIENCE)) as connection:
            connection.request("GET", path)
            with connection.getresponse() as response:
                assert response.status == 200
                yield response

    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        running(directory, command.format(listener.fileno()), [listener.fileno()]),
    ):
        yield request


def get(request, path):
    with request(path) as response:
        return json.load(response)


def assert_take_turns(request, path):
    with ThreadPoolExecutor(8) as pool:
        assert len(set(pool.map(lambda _: get(request, path)["token"], range(CALLS)))) == CALLS


@pytest.mark.parametrize("preload", ["", "--preload"])
@pytest.mark.parametrize("worker", ["sync", "gthread --threads 4", "gevent"])
def test_django_under_gunicorn(tmp_path, worker, preload):
    if preload and worker == "gevent":  # Django itself needs the patch before it is imported
        (tmp_path / "gunicorn.conf.py").write_text("from gevent import monkey\nmonkey.patch_all()")
    with serving(tmp_path, f"gunicorn -b fd://{{}} -w 2 -k {worker} {preload} django_app") as request:
        assert_take_turns(request, f"/work?key={tmp_path}")
        get(request, f"/compute?key={tmp_path}")


@pytest.mark.parametrize("download", ["download", "async-download"])
def test_cancelled_download_under_fastapi(tmp_path, download):
    with serving(tmp_path, "uvicorn --fd {} fastapi_app:app") as request, dlm.Client(URL) as client:
        with request(f"/{download}?key={tmp_path}") as response:
            response.read(1)
            assert client.get(str(tmp_path)).holders
        deadline = time.monotonic() + PATIENCE
        while client.get(str(tmp_path)).holders:
            assert time.monotonic() < deadline
            get(request, "/collect")
        assert_take_turns(request, f"/work?key={tmp_path}")
        assert_take_turns(request, f"/async-work?key={tmp_path}")


@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_celery(tmp_path, monkeypatch, pool):
    monkeypatch.setenv("DLM_BACKEND", URL)
    (tmp_path / "queue").mkdir()
    app = importlib.import_module("celery_app").create(tmp_path)
    # The tasks are sent first, because the worker could read a file that is half written.
    results = [app.send_task("work", [str(tmp_path)]) for _ in range(CALLS)]
    with running(tmp_path, f"celery -A celery_app worker -P {pool} -c 4 --without-mingle --without-gossip"):
        assert len({result.get(PATIENCE, interval=0.05) for result in results}) == CALLS
