"""URLs, variables and token files."""

import os
import traceback

import pytest

import dlm_client as dlm
from dlm_client._config import load

SECRET = "S3CRET"


@pytest.mark.parametrize(
    ("url", "hosts", "path"),
    [
        ("dlm://a,b:1,[::1]/", [("a", 7420), ("b", 1), ("::1", 7420)], ""),
        ("\ufeff 'DLM://a:, b'\r\n", [("a", 7420), ("b", 7420)], ""),
        ("\u201cdlm://a/x//y/../dlm/?timeout=1m\u201d", [("a", 7420)], "/x/dlm"),
        ("dlms://_dlm._tcp.locks.test?insecure=1", [("_dlm._tcp.locks.test", 0)], ""),
        ("dlm://b\u00fccher.test/a%20b", [("xn--bcher-kva.test", 7420)], "/a%20b"),
    ],
)
def test_urls(url, hosts, path):
    config = load(url)
    assert ([(e.host, e.port) for e in config.endpoints], config.path) == (hosts, path)


@pytest.mark.parametrize(
    ("url", "message"),
    [
        (None, "DLM_BACKEND"),
        ("a:7420", "dlm://"),
        ("redis://:S3CRET@a", "dlm://"),
        ("dlm://", "a host is missing"),
        ("dlm://a,", "a host is missing"),
        ("dlm://a:0", "port"),
        ("dlm://a:65536", "port"),
        ("dlm://a:S3CRET", "port"),
        ("dlm://::1", "IPV6"),
        ("dlm://_dlm._tcp.locks.test:1", "SRV name"),
        ("dlm://S3CRET@a", "no user names"),
        ("dlm://:1/S3CRET@a", "an @ after the host"),
        ("dlm://:S3CRET@a?token=x", "twice"),
        ("dlm://a?token=S3CRET&token_file=x", "twice"),
        ("dlm://a?token=S3CRET&token=x", "more than once"),
        ("dlm://a?token=S3CRET#x", "%23"),
        ("dlm://a?token=S3CRET%", "%25"),
        ("dlm://a?token=S3CRET%0Ab", "printable ASCII"),
        ("dlm://a&token=S3CRET", "before the first parameter"),
        ("dlm://a?timeout=1s?token=S3CRET", "before the first parameter"),
        ("dlm://a?S3CRET", "unknown parameter"),
        ("dlm://a?tokn=S3CRET", "unknown parameter tokn"),
        ("dlm://a/dlm,b/dlm", "write the path once"),
        ("dlm://a?timeout=1ms", "between 100ms and 1m"),
        ("dlm://a?timeout=5", "a duration"),
        ("dlm://a?ca=x", "dlms://"),
        ("dlm://a?token_file=S3CRET", "token_file: No such file"),
        ("dlm://a?token_file=/missing/a.token", "/missing/a.token"),
        ("dlm://a?token_file=$DLM_UNSET/a", "not set"),
        ("dlms://a?insecure=yes", "true or false"),
        ("dlms://a?insecure=true&ca=x", "cannot be combined"),
        ("dlms://a?cert=x", "together"),
        ("dlms://a?ca=-----BEGIN+S3CRET", "parameter ca"),
    ],
)
def test_refused_urls(url, message):
    with pytest.raises(dlm.InvalidError, match=message) as caught:
        dlm.Client(url)
    assert SECRET not in "".join(traceback.format_exception(caught.value))


def test_precedence(monkeypatch, tmp_path):
    (tmp_path / "url").write_text("dlm://file\n")
    (tmp_path / "token").write_text("file")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("DLM_BACKEND_FILE", "~/url")
    monkeypatch.setenv("DLM_AUTH_TOKEN_FILE", "${HOME}/token")
    for expected in ("file", "variable"):
        assert (load(None).endpoints[0].host, load(None).token()) == (expected, expected)
        monkeypatch.setenv("DLM_BACKEND", "dlm://variable")
        monkeypatch.setenv("DLM_AUTH_TOKEN", "variable")
    urls = ("dlm://:a%2Fb@h", "dlm://h?token=c", "dlm://h?token=", "dlm://h?token_file=~/token")
    assert [load(url).token() for url in urls] == ["a/b", "c", "", "file"]


@pytest.mark.parametrize(
    ("text", "seconds"), [("90", 90), (" 1.5\r", 1.5), ("1h30m", 5400), ("500ms", 0.5), ("", None)]
)
def test_default_ttl_and_wait(monkeypatch, text, seconds):
    monkeypatch.setenv("DLM_TTL", text)
    monkeypatch.setenv("DLM_WAIT", text)
    claim = dlm.Client("dlm://a")._claim("k", None, None, False, 1, "")
    assert (claim.ttl, claim.wait) == (seconds or 30, seconds or float("inf"))


@pytest.mark.parametrize("text", ["0", "-1s", "1,5", "soon", "nan"])
def test_invalid_default(monkeypatch, text):
    monkeypatch.setenv("DLM_WAIT", text)
    with pytest.raises(dlm.InvalidError, match="DLM_WAIT"):
        load("dlm://a")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("text", ["\ufeffS3CRET", "\ufeff\n S3CRET\u00a0\r\n\r\n"])
def test_token_file_forms(tmp_path, text, encoding):
    (tmp_path / "t").write_bytes(text.encode(encoding))
    config = load(f"dlm://a?token_file={tmp_path}/t")
    assert (config.token(), SECRET in repr(config)) == (SECRET, False)


@pytest.mark.parametrize(
    "content",
    [b"", b"S3CRET\nb", b"S3CRET\0", b"S3CRET\xff", b"S3CRET b", pytest.param(b"S3CRET" * 11000, id="large"), None],
)
def test_invalid_token_file_is_refused_at_first_and_ignored_later(monkeypatch, tmp_path, content):
    path = tmp_path / "t"
    path.write_text("old")
    monkeypatch.chdir(tmp_path)
    token = load("dlm://a?token_file=t").token
    monkeypatch.chdir("/")
    path.unlink() if content is None else path.write_bytes(content)
    assert token() == "old"
    with pytest.raises(dlm.InvalidError, match="token_file") as caught:
        load(f"dlm://a?token_file={path}")
    assert SECRET not in str(caught.value)
    path.write_text("new\n")
    assert token() == "new"


def test_pipe_is_read_once():
    read, write = os.pipe()
    os.write(write, b"piped\n")
    os.close(write)
    token = load(f"dlm://a?token_file=/dev/fd/{read}").token
    os.close(read)
    assert (token(), token()) == ("piped", "piped")
