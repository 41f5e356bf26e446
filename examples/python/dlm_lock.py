#!/usr/bin/env python3
"""A self-renewing lock on `dlm serve`, using only the standard library.

    with Lock("http://127.0.0.1:7420", "report", ttl=30) as lock:
        for row in rows:
            lock.check()
            write(row, fencing_token=lock.token)

As a script, it holds a lock for a while: dlm_lock.py URL KEY SECONDS [TTL]
"""

from __future__ import annotations

import http.client
import json
import os
import sys
import threading
import time
import urllib.error
import urllib.request

CALL_TIMEOUT = 10.0
LOST = "failed_precondition"


class LockError(Exception):
    """A call failed. The code is "aborted" if the key is held."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


class LockLost(Exception):
    """Another client may hold the key."""


def _now() -> float:
    if hasattr(time, "CLOCK_BOOTTIME"):  # keeps counting during a suspend
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


class Lock:
    """One acquisition. The `lost` event is set as soon as the lock is lost."""

    def __init__(self, url: str, key: str, ttl: float = 30, wait: float = 60, auth_token: str = "") -> None:
        self.token = 0
        self.lost = threading.Event()
        self._url, self._ttl, self._wait, self._auth_token = url.rstrip("/"), ttl, wait, auth_token
        self._identity = {"key": key}
        self._deadline = 0.0
        self._done = threading.Event()

    def __enter__(self) -> Lock:
        if self.token:
            raise RuntimeError("a Lock can be used only once")
        grant = self._lease("Acquire", self._wait + CALL_TIMEOUT, wait=f"{self._wait:.3f}s")
        self.token = int(grant["token"])
        self._identity.update(owner=grant["owner"], token=grant["token"])
        if self._remaining() < self._ttl / 2:  # the drift margin grows with the wait
            self._lease("Extend", CALL_TIMEOUT)
        self.check()
        threading.Thread(target=self._renew, daemon=True).start()
        threading.Thread(target=self._watch, daemon=True).start()
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        lost = self._is_lost()
        self._done.set()
        try:
            self._call("Release", CALL_TIMEOUT)
        except LockError as error:  # after any other failure, the lock expires
            lost = lost or error.code == LOST
        if lost and error_type is None:
            raise LockLost(self._identity["key"])

    def check(self) -> None:
        """Raise LockLost unless the lock is still held."""
        if self._is_lost():
            raise LockLost(self._identity["key"])

    def _remaining(self) -> float:
        return self._deadline - _now()

    def _is_lost(self) -> bool:
        if self._remaining() <= 0:
            self.lost.set()
        return self.lost.is_set()

    def _watch(self) -> None:
        """Report the deadline even while a renewal hangs."""
        while not self._is_lost() and not self._done.wait(min(self._remaining(), 1)):
            pass

    def _renew(self) -> None:
        while not self._done.wait(max(self._remaining() / 3, 0.01)) and not self._is_lost():
            try:
                self._lease("Extend", self._ttl / 3)
            except LockError as error:  # other failures are retried until the deadline
                if error.code == LOST and not self._done.is_set():
                    self.lost.set()

    def _lease(self, method: str, timeout: float, **fields: str) -> dict[str, str]:
        sent = _now()
        response = self._call(method, timeout, ttl=f"{self._ttl:.3f}s", **fields)
        self._deadline = sent + float(response["validFor"].rstrip("s"))
        return response

    def _call(self, method: str, timeout: float, **fields: str) -> dict[str, str]:
        body = json.dumps({**self._identity, **fields}).encode()
        request = urllib.request.Request(
            f"{self._url}/dlm.v1.LockService/{method}", body, {"Content-Type": "application/json"}
        )
        if self._auth_token:
            request.add_unredirected_header("Authorization", f"Bearer {self._auth_token}")
        try:
            try:
                with urllib.request.urlopen(request, timeout=timeout) as response:
                    return json.load(response)
            except urllib.error.HTTPError as error:
                status = json.load(error)
                raise LockError(status["code"], status["message"]) from None
        except (OSError, ValueError, KeyError, http.client.HTTPException) as error:
            raise LockError("unavailable", f"{self._url}: {error}") from error


def main(url: str, key: str, seconds: str, ttl: str = "30") -> None:
    try:
        with Lock(url, key, float(ttl), auth_token=os.environ.get("DLM_AUTH_TOKEN", "")) as lock:
            print(f"acquired with token {lock.token}", flush=True)
            if lock.lost.wait(float(seconds)):
                print("stopping work", flush=True)
        print("released")
    except LockLost:
        sys.exit(f"lost the lock on {key}")
    except LockError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    if len(sys.argv) not in (4, 5):
        sys.exit(__doc__)
    main(*sys.argv[1:])
