"""Reads a dlm:// URL and the DLM_* variables as the dlm command does. Errors never quote a secret."""

import math
import os
import posixpath
import re
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from ipaddress import IPv6Address
from urllib.parse import parse_qsl, quote, unquote

from . import _files
from ._errors import InvalidError

_TLS_PARAMS = ("ca", "cert", "key", "server_name", "insecure")
_PARAMS = ("token", "token_file", "timeout", "token_offset", *_TLS_PARAMS)
_MAX_TOKEN_OFFSET = 9 * 10**15
_QUOTES = ('""', "''", "``", "\u201c\u201d", "\u2018\u2019")
_BOOLEANS = dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), True)
_BOOLEANS |= dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), False)
_UNITS = {"ns": 1e-9, "us": 1e-6, "\u00b5s": 1e-6, "\u03bcs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600, "d": 86400}
_NUMBER = r"[0-9]+\.?[0-9]*|\.[0-9]+"
_DURATION_PART = f"({_NUMBER})({'|'.join(_UNITS)})"


@dataclass(frozen=True)
class Endpoint:
    """A host of the URL. An SRV name has port 0."""

    host: str
    port: int


@dataclass(frozen=True, repr=False)
class Config:
    endpoints: list[Endpoint]
    path: str
    timeout: float
    token: Callable[[], str]
    tls: Callable[[], ssl.SSLContext] | None
    server_name: str
    token_offset: int
    ttl: float
    wait: float


def load(url: str | None) -> Config:
    """Parse the URL, or the one in the environment, and read the files that it names."""
    match = re.fullmatch(r"(?is)(dlms?)://(?:([^/?#]*)@)?([^/?#]*)([^?#]*)\??([^#]*)#?(.*)", _trim(_select(url)))
    if not match:
        raise InvalidError("the URL must begin with dlm://, or with dlms:// for TLS")
    scheme, userinfo, hosts, path, query, fragment = match.groups("")
    if fragment:
        raise InvalidError("the URL contains #; write %23 instead")
    if re.search(r"[\x00-\x1f\x7f]|%(?![0-9a-fA-F]{2})", userinfo + path + query) or ";" in query:
        raise InvalidError("the URL has a control character or a stray % or ;. Write %25 for % and %3B for ;")
    if re.search(r"[&;]\w*(password|token)=", hosts + path) or re.search(r"[?, ]\w*(password|token)=", query):
        raise InvalidError("write ? before the first parameter and & between parameters")
    if path.strip("/") and "@" in path + re.sub(r"(^|&)token=[^&]*", "", query):
        raise InvalidError("the URL has an @ after the host; in a token write %2F for /, and elsewhere %40 for @")
    if re.search("[,&]", unquote(path)):
        raise InvalidError("write the path once, after all hosts, as in dlm://a,b/dlm?timeout=5s")
    endpoints = [_endpoint(host.strip()) for host in hosts.split(",")]
    params = _params(query)
    timeout = _duration("parameter timeout", params.get("timeout", "2s"))
    if not 0.1 <= timeout <= 60:
        raise InvalidError("parameter timeout must be between 100ms and 1m")
    return Config(
        endpoints=endpoints,
        path=quote(posixpath.normpath("/" + unquote(path).lstrip("/")).rstrip("/")),
        timeout=timeout,
        token=_token(userinfo, params),
        tls=_tls(scheme.lower(), params),
        server_name=params.get("server_name", ""),
        token_offset=_token_offset(params.get("token_offset", "0")),
        ttl=_default("DLM_TTL", 30),
        wait=_default("DLM_WAIT", math.inf),
    )


def in_memory() -> Config:
    """Return the defaults, for a test double."""
    return Config([Endpoint("memory", 7420)], "", 2, lambda: "", None, "", 0, 30, math.inf)


def _select(url: str | None) -> str:
    if url := url or os.environ.get("DLM_BACKEND"):
        return url
    if "DLM_BACKEND_FILE" in os.environ:
        return _files.Reloading("DLM_BACKEND_FILE", _files.read_line, os.environ["DLM_BACKEND_FILE"])()
    raise InvalidError("no URL; pass one such as dlm://127.0.0.1, or set DLM_BACKEND")


def _trim(text: str) -> str:
    """Remove the whitespace and quotes that environment files leave around a URL."""
    text = re.sub(r"^[\s\ufeff\u200b]+|[\s\ufeff\u200b]+$", "", text)
    return _trim(text[1:-1]) if text[:1] + text[1:][-1:] in _QUOTES else text


def _endpoint(text: str) -> Endpoint:
    if not text:
        raise InvalidError("a host is missing, as in dlm://localhost")
    if text.startswith("_"):
        if not re.fullmatch(r"[\w.-]+\._tcp\.[\w.-]+", text):
            raise InvalidError("an SRV name has no port, and the form _dlm._tcp.example.com")
        return Endpoint(text, 0)
    if match := re.fullmatch(r"(?:\[(.+)\]|([\w.~-]+))(?::([0-9]*))?", text):
        try:
            host = str(IPv6Address(unquote(match[1]))) if match[1] else match[2].encode("idna").decode()
            if 0 < (port := int(match[3] or 7420)) < 65536:
                return Endpoint(host, port)
        except ValueError:
            pass
    raise InvalidError("each host must be NAME, NAME:PORT or [IPV6]:PORT, with a port from 1 to 65535")


def _params(query: str) -> dict[str, str]:
    params: dict[str, str] = {}
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name not in _PARAMS:
            shown = f" {name}" if value and re.fullmatch("[a-z_]{1,16}", name) else ""
            raise InvalidError(f"unknown parameter{shown}; the parameters are {', '.join(_PARAMS)}")
        if name in params:
            raise InvalidError(f"parameter {name} is given more than once")
        params[name] = value
    return params


def _token(userinfo: str, params: dict[str, str]) -> Callable[[], str]:
    user, colon, password = userinfo.partition(":")
    if user:
        raise InvalidError("the daemon has no user names; set DLM_AUTH_TOKEN or token_file")
    if bool(colon) + ("token" in params) + ("token_file" in params) > 1:
        raise InvalidError("the token is given twice; use one of token, token_file and :TOKEN@")
    if "token_file" in params:
        return _files.Reloading("parameter token_file", _files.read_token, params["token_file"])
    token = unquote(password) if colon else params.get("token", os.environ.get("DLM_AUTH_TOKEN") or None)
    if token is None and (path := os.environ.get("DLM_AUTH_TOKEN_FILE", "").strip()):
        return _files.Reloading("DLM_AUTH_TOKEN_FILE", _files.read_token, path)
    checked = _files.check_token(token or "")
    return lambda: checked


def _tls(scheme: str, params: dict[str, str]) -> Callable[[], ssl.SSLContext] | None:
    given = [name for name in _TLS_PARAMS if params.get(name)]
    if scheme == "dlm":
        if given:
            raise InvalidError(f"parameter {given[0]} needs TLS; use dlms://")
        return None
    insecure = _BOOLEANS.get(params.get("insecure", "false"))
    if insecure is None:
        raise InvalidError("parameter insecure must be true or false")
    if insecure and "ca" in given:
        raise InvalidError("parameters insecure and ca cannot be combined")
    if ("cert" in given) != ("key" in given):
        raise InvalidError("parameters cert and key must be given together")
    return _files.tls_source(params.get("ca", ""), params.get("cert", ""), params.get("key", ""), insecure)


def _token_offset(text: str) -> int:
    if not re.fullmatch("[0-9]{1,16}", text) or int(text) > _MAX_TOKEN_OFFSET:
        raise InvalidError(f"parameter token_offset must be a whole number from 0 to {_MAX_TOKEN_OFFSET}")
    return int(text)


def _duration(source: str, text: str) -> float:
    if not re.fullmatch(rf"\+?(?:{_DURATION_PART})+", text.strip()):
        raise InvalidError(f"{source} must be a duration such as 500ms, 10s or 1h30m")
    return float(sum(float(number) * _UNITS[unit] for number, unit in re.findall(_DURATION_PART, text)))


def _default(variable: str, fallback: float) -> float:
    if not (text := os.environ.get(variable)):
        return fallback
    seconds = float(text) if re.fullmatch(_NUMBER, text.strip()) else _duration(variable, text)
    if seconds <= 0:
        raise InvalidError(f"{variable} must be above 0")
    return seconds
