"""The client under tools that patch the interpreter. Each case is a program that talks to a server over TLS."""

import ssl
import textwrap
from concurrent.futures import ThreadPoolExecutor

import pytest
from fakes import Daemon, failure
from test_hosts import run_program, serving

MOCKED = [
    *(f"time.{name}" for name in ("time", "monotonic", "perf_counter", "clock_gettime", "sleep")),
    *("threading.Thread", "select.poll", "select.select", "socket.socket", "socket.getaddrinfo", "queue.SimpleQueue"),
]

# The code that starts each tool. `tick` moves its clock.
TOOLS = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
    "freezegun": "import freezegun; tick = freezegun.freeze_time('2001-01-01').start().tick",
    "time-machine": "import time_machine; tick = time_machine.travel(0, tick=False).start().shift",
    "mock": f"""
        from unittest import mock
        mocks = [mock.patch(name, return_value=0.0).start() for name in {MOCKED}]
        mock.patch("secrets.token_hex", return_value="00").start()
        mock.patch("os.urandom", bytes).start()
        def tick(seconds):
            for each in mocks:
                each.return_value += seconds
    """,
    "pytest-socket": "import pytest_socket; pytest_socket.disable_socket()",
    "responses": "import responses; responses.start()",
    "httpretty": "import httpretty; httpretty.enable(allow_net_connect=False)",
    "vcrpy": "import vcr; cassette = vcr.use_cassette('none.yaml', record_mode='none'); cassette.__enter__()",
    "pyfakefs": "from pyfakefs.fake_filesystem_unittest import Patcher; patcher = Patcher(); patcher.setUp()",
    "nest_asyncio": "import nest_asyncio; nest_asyncio.apply()",
    "uvloop": "import uvloop; uvloop.install()",
}
WITHOUT_ASYNCIO = {"mock", "pytest-socket"}  # they break asyncio itself

PRELUDE = """
import time, warnings
warnings.simplefilter("ignore")
real = {"sleep": time.sleep}  # where no tool finds it
tick = lambda seconds: None
"""

LOCKS = """
from dlm_client.testing import FakeClient

async_client = dlm_client.AsyncClient(url)
kept, cut_off = client.acquire("kept", ttl=15), client.acquire("cut off", ttl=3)
deadline = kept._leases[0].deadline

for each in FakeClient(), client:
    with each.lock("k") as lock:
        try:
            each.acquire("k", wait=0.05)
        except dlm_client.HeldError:
            print("excludes")
        tick(3600)
        assert not lock.lost.wait(0.01)
        tick(-7200)
        assert 0 < lock.remaining <= 30
"""

ASYNCIO = """
import asyncio

async def main():
    try:
        async with async_client.lock("cut off too", ttl=3):
            await asyncio.Event().wait()
    except dlm_client.LostError as error:
        assert error.reason == "expired"
asyncio.run(main())
"""

RENEWAL_AND_LOSS = """
while kept.held and kept._leases[0].deadline == deadline:
    real["sleep"](0.05)  # no greenlet runs meanwhile
kept.release()
print("renews")
assert cut_off.lost.wait()
print(cut_off._loss().reason)
"""


class CutOffDaemon(Daemon):
    def serve(self, node, method, body):
        if method == "Extend" and body.get("key", "").startswith("cut off"):
            return failure("UNAVAILABLE")
        return super().serve(node, method, body)


def run_case(certs, tool, when):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certs / "old.crt", certs / "old.key")
    with serving(CutOffDaemon(), context) as server:
        url = f"dlms://localhost:{server.server_port}?ca={certs}/old.crt&server_name=locks.test&timeout=1m"
        patch = textwrap.dedent(TOOLS[tool]) + "\n"
        before, after = (patch, "") if when == "before import" else ("", patch)
        if tool == "pyfakefs":  # a client that is created under it can read only its files
            after += f"patcher.fs.add_real_directory({str(certs)!r})\n"
        source = after + LOCKS + ("" if tool in WITHOUT_ASYNCIO else ASYNCIO) + RENEWAL_AND_LOSS
        return run_program(url, source, f"url = {url!r}{PRELUDE}{before}")


@pytest.fixture(scope="module")
def outputs(request, certs):
    """Run the selected cases side by side, because they mostly sleep."""
    cases = [item.callspec.params for item in request.session.items if "outputs" in item.fixturenames]
    with ThreadPoolExecutor(8) as pool:
        yield {(case["tool"], case["when"]): pool.submit(run_case, certs, **case) for case in cases}


@pytest.mark.parametrize(
    ("tool", "when"),
    [(tool, "after import") for tool in TOOLS] + [(tool, "before import") for tool in TOOLS if tool != "pyfakefs"],
)
def test_locks_exclude_renew_and_expire(outputs, tool, when):
    assert outputs[tool, when].result() == "excludes\nexcludes\nrenews\nexpired\n"
