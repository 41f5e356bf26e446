"""Reads token, CA, certificate and key files, and reads them again after a rotation."""

import os
import re
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Generic, NoReturn, TypeVar

from ._errors import InvalidError

T = TypeVar("T")

_MAX_SECRET = 64 << 10


class Reloading(Generic[T]):
    """Returns what `load` made of the last valid contents of a file. Pipes are read only once."""

    def __init__(
        self, source: str, load: Callable[[Path], T], path: str, reload: Callable[[Path], T] | None = None
    ) -> None:
        """`reload` replaces `load` once there is a valid version to keep, and can therefore be stricter."""
        self._load = reload or load
        try:
            self._path = _expand(path)
            self._once = _is_stream(self._path)
            self._value = load(self._path)
        except (OSError, ValueError) as error:
            raise InvalidError(f"unusable file in {source}{_shown(path)}: {_cause(error)}") from None

    def __call__(self) -> T:
        with suppress(OSError, ValueError):
            if not self._once and not _is_stream(self._path):
                self._value = self._load(self._path)
        return self._value


def _is_stream(path: Path) -> bool:
    """A pipe would block, and a descriptor's number can be reused for another file."""
    return not (path.is_file() or path.is_dir()) or bool(re.match(r"/dev/(stdin|fd/)|/proc/.*/fd/", str(path)))


def _expand(path: str) -> Path:
    def variable(match: re.Match[str]) -> str:
        if not (value := os.environ.get(match[1] or match[2] or "")):
            raise ValueError("the path names a variable that is not set")
        return value

    if not os.path.lexists(path):
        path = re.sub(r"\$([A-Za-z_]\w*)|\$\{([^}]*)\}", variable, os.path.expanduser(path))
    return Path(path).absolute()  # the process may change its directory


def _shown(path: str) -> str:
    """Quote a path only if it cannot be a secret that was given in its place."""
    plain = re.fullmatch(r"/[a-z0-9_./-]*|[\w./~${}-]+\.(crt|key|pem|token|txt)", path)
    return f" ({path!r})" if plain or os.path.lexists(path) else ""


def _cause(error: OSError | ValueError) -> str:
    return str(error.strerror if isinstance(error, OSError) else error)


def read_line(path: Path) -> str:
    """Read a file of one line, in UTF-8 or in UTF-16 as PowerShell writes it."""
    with path.open("rb") as file:
        data = file.read(_MAX_SECRET + 1)
    if len(data) > _MAX_SECRET:
        raise ValueError(f"it is larger than {_MAX_SECRET} bytes")
    line = data.decode("utf-16" if data[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig", "replace").strip()
    if not line:
        raise ValueError("it is empty")
    if "\0" in line:
        raise ValueError("it contains a NUL byte; save it as UTF-8")
    if re.search("[\r\n]", line):
        raise ValueError("it has several lines, must have only one")
    return line


def read_token(path: Path) -> str:
    return check_token(read_line(path))


def check_token(token: str) -> str:
    if not re.fullmatch("[!-~]*", token):
        raise InvalidError("the token must be printable ASCII without spaces")
    return token


def tls_source(ca: str, cert: str, key: str, insecure: bool) -> Callable[[], ssl.SSLContext]:
    """Return a function that gives the same context until the files have new, valid contents."""
    sources = {
        name: Reloading(f"parameter {name}", _read_pem, path, partial(_read_pem, complete=True))
        for name, path in (("ca", ca), ("cert", cert), ("key", key))
        if path
    }
    seen = {name: source() for name, source in sources.items()}
    try:
        context = _context(seen, insecure)
    except (OSError, ValueError) as error:
        raise InvalidError(f"unusable file in parameter {' or '.join(sources)}: {_cause(error)}") from None

    def current() -> ssl.SSLContext:
        nonlocal seen, context
        if (contents := {name: source() for name, source in sources.items()}) != seen:
            with suppress(OSError, ValueError):  # as when only one of certificate and key is replaced yet
                context, seen = _context(contents, insecure), contents
        return context

    return current


def _read_pem(path: Path, complete: bool = False) -> tuple[Path, str]:
    """Return the path and the PEM blocks of a file, or of all readable files in a directory.

    With `complete`, refuse a file that is cut off within a block. Skipping that block would silently lose a CA.
    """
    data = b"" if path.is_dir() else path.read_bytes()
    for entry in sorted(path.iterdir()) if path.is_dir() else []:
        with suppress(OSError):
            data += entry.read_bytes() if entry.is_file() else b""
    blocks = re.findall(r"-----BEGIN [A-Z0-9 ]+-----[\s -~]*?-----END [A-Z0-9 ]+-----", data.decode("ascii", "replace"))
    if not blocks:
        raise ValueError("it has no PEM block")
    if complete and len(re.findall(rb"-----BEGIN |^-{1,5}[A-Z]{0,5}\Z", data, re.MULTILINE)) != len(blocks):
        raise ValueError("it has an incomplete PEM block")
    return path, "\n".join(blocks)


def _context(files: dict[str, tuple[Path, str]], insecure: bool) -> ssl.SSLContext:
    def encrypted() -> NoReturn:  # OpenSSL would otherwise prompt for the password
        raise ValueError("the private key is encrypted; decrypt it, as with openssl pkey -in KEY -out NEW-KEY")

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.hostname_checks_common_name = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if "cert" in files:
        paths = files["cert"][0], files["key"][0]
        if not all(path.is_file() for path in paths):
            raise ValueError("Python's ssl module needs the certificate and the key in regular files")
        context.load_cert_chain(*paths, password=encrypted)
    if insecure:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    elif "ca" in files:
        context.load_verify_locations(cadata=files["ca"][1])
    else:
        context.load_default_certs()
    return context
