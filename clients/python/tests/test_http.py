"""Real sockets, against a server on the loopback interface."""

import contextlib
import gzip
import http.server
import os
import select
import shutil
import socket
import ssl
import threading
import time
import zlib
from types import SimpleNamespace

import dns.resolver
import pytest
from fakes import run_on

import dlm_client as dlm
from dlm_client import _config, _exchange, _loop, _poller, _runner, _session, _unpatched
from dlm_client._http import Http, Node

OK = b'HTTP/1.1 200 OK\r\nContent-Length: 11\r\n\r\n{"lock":{}}'


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        tls = isinstance(self.connection, ssl.SSLSocket)
        peer = self.connection.getpeercert()["subject"][0][0][1] if tls else None
        self.server.seen.append(
            SimpleNamespace(path=self.path, headers=self.headers, peer=peer, port=self.client_address[1])
        )
        response = self.server.responses.pop(0) if self.server.responses else OK
        self.wfile.write(response)
        self.close_connection = response != OK and b"chunked" not in response


class Server(http.server.ThreadingHTTPServer):
    context = None

    def get_request(self):
        sock, address = super().get_request()
        return self.context.wrap_socket(sock, server_side=True) if self.context else sock, address

    def handle_error(self, request, client_address):
        pass  # a client has refused the certificate


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(_session, "RETRY_TIME", 0)
    with Server(("127.0.0.1", 0), Handler) as server:
        server.seen, server.responses, server.addr = [], [], f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def server_context(certs, name):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certs / f"{name}.crt", certs / f"{name}.key")
    context.load_verify_locations(certs / f"{name}.crt")
    context.verify_mode = ssl.CERT_REQUIRED
    return context


def test_path_token_rotation_and_no_proxy(server, monkeypatch, tmp_path):
    for name in ("HTTP_PROXY", "http_proxy", "ALL_PROXY"):
        monkeypatch.setenv(name, f"http://{server.addr}")  # a proxy would be sent the whole URL
    for name in ("NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    (tmp_path / "t").write_text("old")
    with dlm.Client(f"dlm://{server.addr}/sub/?token_file={tmp_path}/t&timeout=1m") as client:
        client.get("k")
        (tmp_path / "t").write_text("new")
        client.get("k")
    path = "/sub/dlm.v1.LockService/Get"
    assert [(r.path, r.headers["Authorization"]) for r in server.seen] == [(path, "Bearer old"), (path, "Bearer new")]
    assert server.seen[0].port == server.seen[1].port


def test_closed_handshake_says_busy(monkeypatch):
    monkeypatch.setattr(_session, "RETRY_TIME", 0)

    def refuse():
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as connection:
                    connection.recv(65536)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=refuse, daemon=True).start()
        url = f"dlms://127.0.0.1:{listener.getsockname()[1]}?insecure=true&timeout=1m"
        with dlm.Client(url) as client, pytest.raises(dlm.UnavailableError, match="the node is busy"):
            client.get("k")
        listener.shutdown(socket.SHUT_RDWR)


@pytest.mark.parametrize("length", [3, 20, 200, -10])
def test_half_written_ca_bundle_is_not_used(certs, tmp_path, length):
    old, new = ((certs / f"{name}.crt").read_text() for name in ("old", "new"))
    bundle = tmp_path / "ca"
    bundle.write_text(old + new)
    source = _config.load(f"dlms://locks.test?ca={bundle}").tls
    whole = source()
    bundle.write_text(old + new[:length])
    assert source() is whole
    bundle.write_text(old)
    assert source() is not whole


def test_tls_files_are_read_again(server, certs, tmp_path):
    server.context = server_context(certs, "old")
    (tmp_path / "cas").mkdir()
    shutil.copy(certs / "old.crt", tmp_path / "cas")
    for suffix in ("crt", "key"):  # as Windows saves them
        (tmp_path / suffix).write_text((certs / f"old.{suffix}").read_text(), "utf-8-sig", newline="\r\n")
    params = f"ca={tmp_path}/cas&cert={tmp_path}/crt&key={tmp_path}/key&server_name=locks.test&timeout=1m"
    with dlm.Client(f"dlms://{server.addr}?{params}") as client:
        client.get("k")
        shutil.copy(certs / "new.crt", tmp_path / "cas")
        shutil.copy(certs / "new.crt", tmp_path / "crt")
        client.get("k")
        shutil.copy(certs / "new.key", tmp_path / "key")
        server.context = server_context(certs, "new")
        client.get("k")
    assert [request.peer for request in server.seen] == ["old", "old", "new"]


@pytest.mark.parametrize(
    ("params", "accepted"),
    [
        ("server_name=locks.test", False),
        ("server_name=locks.test&ca=new.crt", False),
        ("ca=old.crt", False),
        ("insecure=true", True),
    ],
)
def test_server_certificate_is_verified(server, certs, monkeypatch, params, accepted):
    server.context = server_context(certs, "old")
    monkeypatch.chdir(certs)
    with dlm.Client(f"dlms://{server.addr}?cert=old.crt&key=old.key&timeout=1m&{params}") as client:
        if accepted:
            client.get("k")
        else:
            with pytest.raises(dlm.UnavailableError, match="certificate verify failed"):
                client.get("k")
    assert len(server.seen) == accepted


@pytest.mark.parametrize(
    ("params", "message"),
    [("cert=old.crt&key=encrypted.key", "encrypted"), ("cert=old.crt&key=new.key", "mismatch"), ("ca=old.key", "ca")],
)
def test_unusable_tls_files(certs, monkeypatch, params, message):
    monkeypatch.chdir(certs)
    with pytest.raises(dlm.InvalidError, match=message):
        dlm.Client(f"dlms://a?{params}")


def test_srv_targets_must_have_the_domains_certificate(server, certs, monkeypatch):
    record = SimpleNamespace(target="127.0.0.1", port=server.server_port, priority=0)
    monkeypatch.setattr(dns.resolver, "resolve", lambda *_, **__: [record])
    monkeypatch.chdir(certs)
    server.context = server_context(certs, "old")
    with dlm.Client("dlms://_dlm._tcp.locks.test?ca=old.crt&cert=old.crt&key=old.key&timeout=1m") as client:
        client.get("k")
    assert server.seen[0].headers["Host"] == f"locks.test:{server.server_port}"


@pytest.mark.parametrize(("url", "sent"), [("dlm://a", [True]), ("dlms://a?insecure=true", [])])
def test_cancellation_closes_the_connection(url, sent):
    async def main(listener):
        seen, node = [], Node(*listener.getsockname(), "a")
        post = _loop.Task(Http(_config.load(url)).post(node, "M", {}, lambda: seen.append(True), False))
        while not select.select([listener], [], [], 0)[0]:
            await _loop.sleep(0.001)
        with listener.accept()[0] as sock:
            while not select.select([sock], [], [], 0)[0]:
                await _loop.sleep(0.001)
            post.cancel()
            await _loop.wait([post])
            while sock.recv(4096):
                pass
        assert seen == sent

    with socket.create_server(("127.0.0.1", 0)) as listener:
        run(main(listener))


def run(work):
    with contextlib.closing(_poller.SocketLoop(time.monotonic)) as loop:
        return run_on(loop, work)


def post_all(server, url, steps):
    """Send a request after each step, which returns whether to hurry. Return the responses or errors."""

    async def main():
        http, node, results = Http(_config.load(url)), Node("127.0.0.1", server.server_port, "a"), []
        for step in steps:
            try:
                results.append(tuple(await http.post(node, "M", {}, lambda: None, step())))
            except dlm.UnavailableError as error:
                results.append(error.not_applied)
        http.close_idle()
        return results

    return run(main())


@pytest.mark.parametrize(
    ("response", "result", "connections"),
    [
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{\r\n1\r\n}\r\n0\r\n\r\n", (200, b"{}", ""), 1),
        (b"HTTP/1.0 429 No\r\nRetry-After: 7\r\n\r\nslow", (429, b"slow", "7"), 2),
        (b"HTTP/1.1 103 Hint\r\n\r\nHTTP/1.1 204 OK\r\nConnection: close\r\n\r\n", (204, b"", ""), 2),
        (b"HTTP/1.1 200 OK\nTRANSFER-ENCODING:chunked\n\n2;a=b\r\n{}\r\n0\r\nT: x\r\n\r\n", (200, b"{}", ""), 1),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{}\r\n0\r\n\r\n", False, 2),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n{}", False, 2),
        (b"HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n{}", False, 2),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n{}", False, 2),
        (OK + OK, (200, b'{"lock":{}}', ""), 2),  # the second must not pass for the next response
        pytest.param(b"HTTP/1.1 200 OK\r\n" + b"A: b\r\n" * 50_000, False, 2, id="endless header"),
        (OK[:-1], False, 2),
        (b"SSH-2.0\r\n\r\n", False, 2),
        (b"", False, 2),
    ],
)
def test_forms_of_responses(server, response, result, connections):
    server.responses.append(response)
    assert post_all(server, "dlm://a", [bool, bool]) == [result, (200, b'{"lock":{}}', "")]
    assert len({request.port for request in server.seen}) == connections


def test_holder_keeps_its_last_connection(server):
    async def main():
        http, node = Http(_config.load("dlm://a")), Node("127.0.0.1", server.server_port, "a")

        def post(method):
            return http.post(node, f"LockService/{method}", {}, bool, False)

        await post("Acquire")
        server.verify_request = lambda *_: False  # it closes each new connection
        await post("Acquire")
        http.holds_locks = lambda: True
        with pytest.raises(dlm.UnavailableError):
            await post("Acquire")
        await post("Extend")
        await post("Release")
        http.close_idle()

    run(main())
    assert len({request.port for request in server.seen}) == 1


def encoded(coding, content):
    head = b"HTTP/1.0 200 OK\r\nContent-Encoding: %s\r\nContent-Length: %d\r\n\r\n"
    return head % (coding, len(content)) + content


BODY = b'{"lock":{}}'
ZIPPED = gzip.compress(BODY)
VALID_FORMS = {
    "gzip": encoded(b"gzip", ZIPPED),
    "x-gzip": encoded(b"X-GZip", ZIPPED),
    "gzip in two members": encoded(b"gzip", gzip.compress(BODY[:4]) + gzip.compress(BODY[4:])),
    "gzip in chunks": b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nTransfer-Encoding: chunked\r\n\r\n"
    + b"%x\r\n%s\r\n0\r\n\r\n" % (len(ZIPPED), ZIPPED),
    "gzip until the close": b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\n\r\n" + ZIPPED,
    "gzip twice": encoded(b"gzip\r\nContent-Encoding: gzip", gzip.compress(ZIPPED)),
    "deflate": encoded(b"deflate", zlib.compress(BODY)),
    "raw deflate": encoded(b"deflate", zlib.compress(BODY, wbits=-15)),
    "two codings": encoded(b"deflate, gzip", gzip.compress(zlib.compress(BODY))),
    "list of lengths": OK.replace(b"11", b"11, 11"),
    "repeated length": OK.replace(b"11", b"11\r\nContent-Length: 11"),
    "folded header": OK.replace(b"OK", b"OK\r\nVia: a,\r\n\tb"),
    "folded length": OK.replace(b" 11", b"\r\n 11"),
    "long header": OK.replace(b"OK", b"OK\r\nSet-Cookie: " + b"a" * 30_000),
    "Latin-1": OK.replace(b"OK", b"\xe4\r\nServer: \xfc"),
    "HTTP/1.2": OK.replace(b"1.1", b"1.2"),
    "no reason": OK.replace(b" OK", b""),
    "bare line feeds": OK.replace(b"\r", b""),
    "100 Continue": b"HTTP/1.1 100 Continue\r\n\r\n" + OK,
}


@pytest.mark.parametrize("response", VALID_FORMS.values(), ids=VALID_FORMS)
def test_valid_response_of_a_proxy_is_read(server, response):
    server.responses.append(response)
    assert post_all(server, "dlm://a", [bool]) == [(200, BODY, "")]
    headers = server.seen[0].headers
    assert (headers["User-Agent"], headers["Accept-Encoding"]) == ("dlm-client-python", "identity")


@pytest.mark.parametrize(
    ("response", "message"),
    [
        (encoded(b"gzip", gzip.compress(b" " * 1001)), "larger than"),
        (encoded(b"gzip", gzip.compress(b" " * 600) * 2), "larger than"),
        (encoded(b"deflate", zlib.compress(b" " * 1001)), "larger than"),
        (encoded(b"identity", b" " * 1001), "larger than"),
        (encoded(b"gzip", gzip.compress(b"{}")[:-1]), "incomplete"),
        (encoded(b"gzip", b"{}"), "not valid HTTP"),
        (encoded(b"br", b"{}"), "Content-Encoding 'br'"),
        (b"", "connection was closed"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unusable_response_names_its_fault(server, monkeypatch, response, message):
    monkeypatch.setattr(_exchange, "_MAX_BODY", 1000)
    server.responses.append(response)
    post = Http(_config.load("dlm://a")).post(Node("127.0.0.1", server.server_port, "a"), "M", {}, bool, False)
    with pytest.raises(dlm.UnavailableError, match=message) as caught:
        run(post)
    assert not caught.value.not_applied


@pytest.mark.parametrize(
    ("name", "port", "secure", "header"),
    [
        ("a", 80, False, "a"),
        ("a", 443, True, "a"),
        ("a", 443, False, "a:443"),
        ("a", 80, True, "a:80"),
        ("a", 8080, False, "a:8080"),
        ("::80", 80, False, "[::80]"),
    ],
)
def test_host_header_has_no_default_port(name, port, secure, header):
    assert Node("127.0.0.1", port, name).host_header(secure) == header


def test_hurried_request_reads_the_token_only_after_a_refusal(server, tmp_path):
    (tmp_path / "t").write_text("old")
    server.responses += [OK, OK, b"HTTP/1.0 401 No\r\n\r\n"]
    results = post_all(
        server, f"dlm://a?token_file={tmp_path}/t", [bool] + [lambda: (tmp_path / "t").write_text("new")] * 2
    )
    assert [status for status, _, _ in results] == [200] * 3
    assert [request.headers["Authorization"][7:] for request in server.seen] == ["old", "old", "old", "new"]


def test_busy_loop_polls_only_after_a_hundred_callbacks():
    with contextlib.closing(_poller.SocketLoop(time.monotonic)) as loop, contextlib.closing(socket.socket()) as sock:
        polls = []
        loop.watch(sock, _poller.WRITE, lambda: polls.append(passes))
        for passes in range(1, 251):  # noqa: B007
            loop.ready.append(lambda: None)
            loop.run_once()
        assert polls == [100, 200]


@pytest.mark.parametrize("poll", [True, False])
@pytest.mark.parametrize("secure", [True, False])
def test_large_request_and_response(server, certs, monkeypatch, poll, secure):
    async def main():
        http = Http(_config.load("dlms://a?insecure=true&cert=old.crt&key=old.key" if secure else "dlm://a"))
        return await http.post(Node("127.0.0.1", server.server_port, "a"), "M", {"": "x" * size}, lambda: None, False)

    size = 8 << 20  # more than a socket's buffer
    monkeypatch.chdir(certs)
    if not poll:  # as on Windows
        monkeypatch.delattr(_unpatched.select, "poll")
    server.context = server_context(certs, "old") if secure else None
    server.responses.append(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (size, b"y" * size))
    assert run(main()).content.count(b"y") == size


def test_child_shares_no_socket(server):
    with dlm.Client(f"dlm://{server.addr}?timeout=1m") as client:
        client.get("k")
        descriptors = [sock.fileno() for sock in client._runner._workers[_runner._process()].loop.sockets]
        assert len(descriptors) == 3  # the connection, and the pair that wakes the loop
        if (pid := os.fork()) == 0:
            status = 1
            try:
                for descriptor in descriptors:
                    pytest.raises(OSError, os.fstat, descriptor)
                client.get("k")
                client.close()
                status = 0
            finally:
                os._exit(status)
        assert os.waitpid(pid, 0)[1] == 0
        client.get("k")
    parent, child, parent_again = (request.port for request in server.seen)
    assert parent == parent_again != child
